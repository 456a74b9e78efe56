//! The access of other threads to the replicas of a host.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use raft_core::groups::ReplicaId;
use raft_core::replica::StateMachine;
use raft_core::{Boot, GroupId, NodeId};

use crate::base::inbox::Outlet;
use crate::base::mutex::lock;
use crate::base::slot::Slot;
use crate::runtime::group::SendMachine;
use crate::runtime::group::calls::{Addressed, CallOutlet};
use crate::runtime::group::replies::Completion;
use crate::runtime::hosted::{Directory, Done, Replicas, Step};
use crate::runtime::main_loop::io::Io;
use crate::server::client::Client;
use crate::server::client::pending::Pending;
use crate::server::feed::{Feed, Feeds};
use crate::server::ports::Counts;
use crate::server::start::ServerHandle;
use crate::transport::Introduction;
use crate::types::error::ClientError;
use crate::types::host_error::HostError;
use crate::types::host_status::{GroupStatus, HostStatus};

/// The client's side of a host.
pub(crate) struct HostHandle<S: StateMachine> {
    pub(super) node: NodeId,
    pub(crate) boot: Boot,
    /// The data folder.
    pub(crate) data: Arc<Path>,
    pub(super) steps: Outlet<Step<S>>,
    calls: Outlet<Addressed<S>>,
    directory: Directory,
    /// Counters of the ports for clients in other processes.
    pub(crate) counts: Arc<Counts>,
    feeds: Arc<Feeds>,
}

impl<S: StateMachine> Clone for HostHandle<S> {
    fn clone(&self) -> Self {
        Self {
            node: self.node,
            boot: self.boot,
            data: Arc::clone(&self.data),
            steps: self.steps.clone(),
            calls: self.calls.clone(),
            directory: Arc::clone(&self.directory),
            feeds: Arc::clone(&self.feeds),
            counts: Arc::clone(&self.counts),
        }
    }
}

impl<S: StateMachine> HostHandle<S> {
    pub(super) fn stop(&self) {
        self.steps.send(Box::new(|_, io| io.stop(Ok(()))));
    }
}

impl<S: SendMachine> HostHandle<S> {
    pub(super) fn new(replicas: &Replicas<S>, own: &Introduction, data: &Path) -> Self {
        Self {
            node: own.identity.member.node,
            boot: own.boot,
            data: data.into(),
            steps: replicas.steps.0.clone(),
            calls: replicas.calls.0.clone(),
            directory: Arc::clone(&replicas.directory),
            counts: Arc::default(),
            feeds: Arc::default(),
        }
    }

    /// Returns the id of the present replica of a group.
    pub(super) fn id(&self, group: GroupId) -> Result<ReplicaId, HostError> {
        let id = lock(&self.directory).get(&group).map(|listed| listed.id);
        id.ok_or(HostError::NoReplica(group))
    }

    pub(crate) fn client(&self, group: GroupId) -> Result<Client<S>, HostError> {
        let mut directory = lock(&self.directory);
        let listed = directory
            .get_mut(&group)
            .ok_or(HostError::NoReplica(group))?;
        let feed = listed
            .shared
            .get_or_insert_with(|| Arc::new(Feed::among(&self.feeds)));
        let (outlet, to) = (self.calls.clone(), listed.id);
        Ok(Client::new(ServerHandle {
            calls: CallOutlet { outlet, to },
            shared: None,
            counts: Arc::clone(&self.counts),
            feed: Arc::clone(feed).downcast().expect("clients share a feed"),
        }))
    }

    pub(crate) fn has_halted(&self, group: GroupId) -> bool {
        lock(&self.directory)
            .get(&group)
            .is_some_and(|listed| listed.has_halted)
    }

    /// Runs a function on the driving thread, which completes the request then or later.
    pub(super) fn send<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Replicas<S>, &mut Io, Completion<T>) + Send + 'static,
    ) -> Pending<T> {
        let (outcome, service) = (Arc::new(Slot::new(None)), self.steps.service());
        if !service.would_deadlock() {
            let answer = Completion::pending(Arc::clone(&outcome));
            self.steps
                .send(Box::new(move |replicas, io| step(replicas, io, answer)));
        }
        Pending::new(outcome, None, service, || ClientError::WouldDeadlock {
            sent: false,
        })
    }

    /// Runs a function on the driving thread, and waits for its result.
    pub(super) fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Replicas<S>, &mut Io) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.send(|replicas, io, answer| answer.end(Ok(call(replicas, io))))
            .wait()
    }

    /// Begins a request that ends later.
    pub(super) fn request(
        &self,
        begin: impl FnOnce(&mut Replicas<S>, &Io, Done) + Send + 'static,
    ) -> Pending<Result<(), HostError>> {
        self.send(|replicas, io, answer| {
            begin(replicas, io, Box::new(|result| answer.end(Ok(result))))
        })
    }

    /// Returns the status of all replicas, or `None` once the host has stopped.
    pub(super) fn groups(&self) -> Option<Vec<GroupStatus>> {
        let mut groups: Vec<GroupStatus> = Vec::new();
        loop {
            let from = groups
                .last()
                .map_or(Bound::Unbounded, |it| Bound::Excluded(it.group));
            let page = self
                .call(move |replicas, io| replicas.page(io, from))
                .ok()?;
            if page.is_empty() {
                return Some(groups);
            }
            groups.extend(page);
        }
    }

    pub(crate) fn status(&self) -> Option<HostStatus> {
        let groups = self.groups()?;
        let mut status = self.call(|replicas, io| replicas.status(io)).ok()?;
        for group in &groups {
            status.count(group);
        }
        Some(status)
    }
}
