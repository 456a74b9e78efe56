//! Assembly of a replica thread from its parts.

use std::sync::Arc;

use mio::{Poll, Registry};
use raft_core::replica::{Replica, StateMachine};
use raft_core::{Options, RestoreError, Restored, Span};

use crate::base::clock;
use crate::base::inbox::{self, Inbox, Outlet, Wakeup};
use crate::runtime::front::Front;
use crate::runtime::group::calls::Call;
use crate::runtime::group::snapshots::Snapshots;
use crate::runtime::group::{Hosted, ReplicaThread, State, WAKER};
use crate::runtime::host::shared::SharedThread;
use crate::runtime::resources::Resources;
use crate::server::ports::Counts;
use crate::storage::folder::recordings::MEMORY_BYTES;
use crate::storage::log::LogWriter;
use crate::storage::log::writer::LogEvent;
use crate::transport::Transport;
use crate::types::error::StartError;

/// The interval between two comparisons of the members' states, unless `Server::compare_states` sets another one.
const COMPARE_INTERVAL: Span = Span::from_millis(600_000);

/// Capacity of the queue of calls from in-process clients.
const CALLS_WAITING: usize = 8_192;

/// Creates a poller, its registry for sockets, and its waker.
pub(crate) fn poller() -> Result<(Poll, Registry, Arc<Wakeup>), StartError> {
    let poll = Poll::new().map_err(StartError::system("cannot create a poller"))?;
    let registry = poll
        .registry()
        .try_clone()
        .map_err(StartError::system("cannot create a poller"))?;
    let wakeup =
        Wakeup::new(&registry, WAKER).map_err(StartError::system("cannot create a waker"))?;
    Ok((poll, registry, wakeup))
}

/// The parts of a server other than its replica.
pub(crate) struct Around<S: StateMachine, F> {
    pub(crate) registry: Registry,
    pub(crate) wakeup: Arc<Wakeup>,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) front: F,
    pub(crate) log: Box<dyn LogWriter>,
    pub(crate) log_events: Inbox<LogEvent>,
    pub(crate) snapshots: Snapshots<S::Image>,
    pub(crate) resources: Resources,
    /// The host that clients can drive, if any.
    pub(crate) shared: Option<Arc<SharedThread>>,
}

/// The client's side of a server.
pub(crate) struct ServerHandle<S: StateMachine> {
    pub(crate) calls: Outlet<Call<S>>,
    /// The host that clients can drive, if any.
    pub(crate) shared: Option<Arc<SharedThread>>,
    /// Counters of the ports for clients in other processes.
    pub(crate) counts: Arc<Counts>,
}

impl<S: StateMachine> Clone for ServerHandle<S> {
    fn clone(&self) -> Self {
        Self {
            calls: self.calls.clone(),
            shared: self.shared.clone(),
            counts: Arc::clone(&self.counts),
        }
    }
}

impl<S: Hosted, F: Front<S>> Around<S, F> {
    /// Creates the replica and its thread's state, and the handle for clients.
    pub(crate) fn host(
        self,
        options: Options,
        restored: Restored,
        machine: S,
    ) -> Result<(ReplicaThread<S, F>, ServerHandle<S>), RestoreError> {
        let (outlet, calls) = inbox::inbox(CALLS_WAITING, &self.wakeup);
        let state = State::new(options.election_timeout, options.request_timeout);
        let mut thread = ReplicaThread {
            registry: self.registry,
            replica: Replica::new(clock::now(), options, restored, machine)?,
            transport: self.transport,
            front: self.front,
            log: self.log,
            log_events: self.log_events,
            snapshots: self.snapshots,
            resources: self.resources,
            calls,
            outlet: outlet.clone(),
            state,
        };
        thread.replica.time_calls(clock::now);
        // Servers with a host share a thread, so none could go on during a call.
        if self.shared.is_none() {
            thread.replica.defer_calls();
        }
        thread.replica.record(MEMORY_BYTES);
        thread.replica.compare_states(COMPARE_INTERVAL);
        thread.look_around();
        let handle = ServerHandle {
            calls: outlet,
            shared: self.shared,
            counts: Arc::default(),
        };
        Ok((thread, handle))
    }
}
