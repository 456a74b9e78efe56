//! The passwords and replicas behind a port.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::task::{Wake, Waker};

use crossbeam_channel::Sender;
use raft_core::GroupId;
use raft_core::remote::{Absence, Access, Backend, Roster};
use raft_core::replica::{EventLog, StateMachine, WatchRefusal};

use crate::base::inbox::Wakeup;
use crate::host::handle::HostHandle;
use crate::remote::options::ClientPort;
use crate::runtime::group::SendMachine;
use crate::server::client::futures::AsyncClient;
use crate::server::feed::Subscription;

/// The owner of a port.
pub(super) enum Owner<S: StateMachine> {
    Server(AsyncClient<S>),
    Host(HostHandle<S>),
}

pub(super) struct Replicas<S: StateMachine> {
    pub(super) options: ClientPort,
    pub(super) owner: Owner<S>,
    pub(super) followed: BTreeMap<Option<GroupId>, Followed>,
    pub(super) changes: Sender<Option<GroupId>>,
    pub(super) wakeup: Arc<Wakeup>,
}

pub(super) struct Followed {
    pub(super) subscription: Subscription,
    waker: Waker,
}

/// Tells the thread of the port that a feed has changed.
struct Changed {
    group: Option<GroupId>,
    changes: Sender<Option<GroupId>>,
    wakeup: Arc<Wakeup>,
}

impl Wake for Changed {
    fn wake(self: Arc<Self>) {
        // The port may be closed.
        let _ = self.changes.send(self.group);
        self.wakeup.notify();
    }
}

impl<S: SendMachine> Owner<S> {
    pub(super) fn client(&self, group: Option<GroupId>) -> Result<AsyncClient<S>, Absence> {
        match (self, group) {
            (Self::Server(client), _) => Ok(client.clone()),
            (Self::Host(host), Some(group)) if host.has_halted(group) => Err(Absence::Halted),
            (Self::Host(host), Some(group)) => Ok(host
                .client(group)
                .map_err(|_| Absence::NoReplica(group))?
                .to_async()),
            (Self::Host(_), None) => {
                unreachable!("the port of a host refuses clients without a group")
            }
        }
    }
}

impl<S: SendMachine> Backend for Replicas<S> {
    fn access(&self, password: &[u8]) -> Access {
        match &self.options.password {
            _ if self.options.is_admin(password) => Access::Admin,
            Some(required) if required.is(password) => Access::Client,
            Some(_) => Access::Denied,
            None => Access::Open,
        }
    }

    fn roster(&mut self, group: Option<GroupId>) -> Result<Option<Roster>, Absence> {
        let followed = match self.followed.entry(group) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let subscription = self
                    .owner
                    .client(group)?
                    .subscribe()
                    .map_err(|_| Absence::Stopping)?;
                let changed = Changed {
                    group,
                    changes: self.changes.clone(),
                    wakeup: Arc::clone(&self.wakeup),
                };
                new.insert(Followed {
                    subscription,
                    waker: Arc::new(changed).into(),
                })
            }
        };
        followed.subscription.register(&followed.waker);
        let state = followed.subscription.state();
        if !state.has_stopped || group.is_none() {
            return Ok(state.is_known().then(|| Roster::clone(&state.roster)));
        }
        drop(state);
        self.release(group);
        Err(self.owner.client(group).err().unwrap_or(Absence::Stopping))
    }

    fn release(&mut self, group: Option<GroupId>) {
        // Each welcome of a server has its roster.
        if group.is_some() {
            self.followed.remove(&group);
        }
    }

    fn with_events<T>(
        &self,
        group: Option<GroupId>,
        read: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        let followed = self.followed.get(&group).ok_or(WatchRefusal::CutOff)?;
        followed.subscription.state().log().map(read)
    }
}
