//! The access of other threads to the replicas of a host.
//!
//! The driving thread owns all replicas. Other threads send it functions to run, called steps. Only the directory of the replicas is
//! shared, so that getting a client never waits for that thread.
//!
//! This code runs on the thread that has the handle: one of the program, of a client port or its jobs, or of the metrics. Only the
//! closures that get `replicas` and `io` run on the driving thread.

use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use raft_core::groups::ReplicaId;
use raft_core::replica::StateMachine;
use raft_core::{Boot, ClusterId, GroupId, NodeId};

use super::options::AddressForm;
use crate::client::Client;
use crate::client::feed::{Feed, Feeds};
use crate::client::handle::ServerHandle;
use crate::client::pending::Pending;
use crate::error::ClientError;
use crate::error::admin::AdminError;
use crate::mutex::lock;
use crate::ports::Counts;
use crate::runtime::group::SendMachine;
use crate::runtime::group::calls::{Addressed, CallOutlet};
use crate::runtime::group::replies::Completion;
use crate::runtime::hosted::{Callback, Directory, Replicas, Step};
use crate::runtime::main_loop::io::Io;
use crate::status::host::{GroupStatus, HostStatus};
use crate::threads::inbox::Outlet;
use crate::threads::slot::Slot;
use crate::transport::Introduction;

/// The side of a host that other threads use. Clones are cheap.
pub(crate) struct HostHandle<S: StateMachine> {
    pub(super) node: NodeId,
    /// The cluster of hosts.
    pub(crate) cluster: ClusterId,
    /// The number of this start of the host.
    pub(crate) boot: Boot,
    /// The data folder.
    pub(crate) data: Arc<Path>,
    pub(super) address_form: AddressForm,
    /// Held while the host is closed or opened, so that its folder and its memory agree.
    pub(super) closing: Arc<Mutex<()>>,
    /// Sends functions to the driving thread.
    pub(super) steps: Outlet<Step<S>>,
    /// Sends the calls of clients to their replicas.
    calls: Outlet<Addressed<S>>,
    /// Whether a planned stop has closed `calls`.
    is_closed: Arc<AtomicBool>,
    directory: Directory,
    /// Counters of the ports for clients in other processes.
    pub(crate) counts: Arc<Counts>,
    /// The thread that the feeds of events of all groups share.
    feeds: Arc<Feeds>,
}

impl<S: StateMachine> Clone for HostHandle<S> {
    fn clone(&self) -> Self {
        Self {
            node: self.node,
            cluster: self.cluster,
            boot: self.boot,
            data: Arc::clone(&self.data),
            address_form: self.address_form,
            closing: Arc::clone(&self.closing),
            steps: self.steps.clone(),
            calls: self.calls.clone(),
            is_closed: Arc::clone(&self.is_closed),
            directory: Arc::clone(&self.directory),
            feeds: Arc::clone(&self.feeds),
            counts: Arc::clone(&self.counts),
        }
    }
}

impl<S: SendMachine> HostHandle<S> {
    pub(super) fn new(
        replicas: &Replicas<S>,
        own: &Introduction,
        data: &Path,
        address_form: AddressForm,
    ) -> Self {
        Self {
            node: own.identity.member.node,
            cluster: own.identity.cluster,
            boot: own.boot,
            data: data.into(),
            address_form,
            closing: Arc::default(),
            steps: replicas.steps.outlet.clone(),
            calls: replicas.calls.outlet.clone(),
            is_closed: Arc::clone(&replicas.is_closed),
            directory: Arc::clone(&replicas.directory),
            counts: Arc::default(),
            feeds: Arc::default(),
        }
    }

    /// Returns the id of the present replica of a group.
    pub(super) fn id(&self, group: GroupId) -> Result<ReplicaId, AdminError> {
        match lock(&self.directory).get(&group) {
            Some(listed) => Ok(listed.id),
            None => Err(AdminError::NoReplica(group)),
        }
    }

    /// Returns a client of the present replica of a group. It stays bound to that replica, even if the group gets another one.
    pub(crate) fn client(&self, group: GroupId) -> Result<Client<S>, AdminError> {
        let mut directory = lock(&self.directory);
        let Some(listed) = directory.get_mut(&group) else {
            return Err(AdminError::NoReplica(group));
        };

        // All clients of a replica share one feed of its events. The first client creates it.
        let feed = listed
            .feed
            .get_or_insert_with(|| Arc::new(Feed::among(&self.feeds)));
        let feed = Arc::clone(feed).downcast().expect("clients share a feed");

        Ok(Client::new(ServerHandle {
            calls: CallOutlet {
                outlet: self.calls.clone(),
                to: listed.id,
            },
            shared: None,
            counts: Arc::clone(&self.counts),
            feed,
            is_closed: Arc::clone(&self.is_closed),
        }))
    }

    /// Returns whether this host has a replica of the group that has halted.
    pub(crate) fn has_halted(&self, group: GroupId) -> bool {
        lock(&self.directory)
            .get(&group)
            .is_some_and(|listed| listed.has_halted)
    }

    /// Runs a function on the driving thread, which passes a result to its [`Completion`] then or later. Returns the means to wait
    /// for that result.
    pub(super) fn send<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Replicas<S>, &mut Io, Completion<T>) + Send + 'static,
    ) -> Pending<T> {
        let outcome = Arc::new(Slot::new(None));
        let service = self.steps.service();

        // A callback or a state machine of this host would wait for itself. Its function is not sent, and its wait fails at once.
        let deadlock_error = || ClientError::WouldDeadlock { sent: false };
        if !service.would_deadlock() {
            let answer = Completion::pending(Arc::clone(&outcome));
            self.steps
                .send(Box::new(move |replicas, io| step(replicas, io, answer)));
        }
        Pending::new(outcome, None, service, deadlock_error)
    }

    /// Runs a function on the driving thread, and waits for its result.
    pub(super) fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Replicas<S>, &mut Io) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.send(|replicas, io, answer| answer.end(Ok(call(replicas, io))))
            .wait()
    }

    /// Runs `begin` on the driving thread, for a request that ends later with a call of its [`Callback`].
    ///
    /// Waiting gives two layers of errors: the outer one if the host has stopped or cannot be awaited, the inner one from the request.
    pub(super) fn request(
        &self,
        begin: impl FnOnce(&mut Replicas<S>, &Io, Callback) + Send + 'static,
    ) -> Pending<Result<(), AdminError>> {
        self.send(|replicas, io, answer| {
            begin(replicas, io, Box::new(|result| answer.end(Ok(result))))
        })
    }

    /// Returns the status of all replicas, or `None` once the host has stopped.
    pub(crate) fn groups(&self) -> Option<Vec<GroupStatus>> {
        let mut groups: Vec<GroupStatus> = Vec::new();
        loop {
            // Each page is a step of its own, so that a long list does not delay the groups.
            let from = match groups.last() {
                Some(last) => Bound::Excluded(last.group),
                None => Bound::Unbounded,
            };
            let page = self
                .call(move |replicas, io| replicas.page(io, from))
                .ok()?;
            if page.is_empty() {
                return Some(groups);
            }
            groups.extend(page);
        }
    }

    /// Returns the status of the host with the counts of its replicas, or `None` once it has stopped.
    pub(crate) fn status(&self) -> Option<HostStatus> {
        let groups = self.groups()?;
        let mut status = self.call(|replicas, io| replicas.status(io)).ok()?;
        // This thread does the counting, because the driving thread must not look at all replicas in one step.
        for group in &groups {
            status.count(group);
        }
        Some(status)
    }
}
