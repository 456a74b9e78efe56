//! The steps that start every server, with sockets or in one process.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use mio::{Poll, Registry};
use raft_core::replica::{MachineFailure, StateMachine};
use raft_core::wal::{Disk, RecoveryError};
use raft_core::{Options, Restored, Versions};
use tracing::info;

use crate::base::inbox::Wakeup;
use crate::base::random::random;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::group::calls::CallOutlet;
use crate::runtime::main_loop::WAKER;
use crate::runtime::main_loop::io::LocalReplicas;
use crate::runtime::main_loop::shared::SharedThread;
use crate::runtime::single::Single;
use crate::server::feed::Feed;
use crate::server::ports::Counts;
use crate::storage::snapshots::{AbortableStore, SnapshotThreads, SnapshotWorkers};
use crate::types::error::StartError;

/// Capacity of the queue of results from the log thread: more than the writes and reads that a node has in flight.
pub(crate) const LOG_EVENTS_WAITING: usize = 1_024;

/// The client's side of a server.
pub(crate) struct ServerHandle<S: StateMachine> {
    pub(crate) calls: CallOutlet<S>,
    /// The thread whose servers clients can drive, if any.
    pub(crate) shared: Option<Arc<SharedThread>>,
    /// Counters of the ports for clients in other processes.
    pub(crate) counts: Arc<Counts>,
    pub(crate) feed: Arc<Feed>,
    /// Whether the server has a list of peers, so that it can get a cluster without a call.
    pub(crate) has_peer_list: Arc<AtomicBool>,
}

impl<S: StateMachine> Clone for ServerHandle<S> {
    fn clone(&self) -> Self {
        Self {
            calls: self.calls.clone(),
            shared: self.shared.clone(),
            counts: Arc::clone(&self.counts),
            feed: Arc::clone(&self.feed),
            has_peer_list: Arc::clone(&self.has_peer_list),
        }
    }
}

/// Creates a poller, its registry for sockets, and its waker.
pub(crate) fn poller() -> Result<(Poll, Registry, Arc<Wakeup>), StartError> {
    let system = StartError::system("cannot create a poller");
    let poll = Poll::new().map_err(system)?;
    let registry = poll.registry().try_clone().map_err(system)?;
    let wakeup =
        Wakeup::new(&registry, WAKER).map_err(StartError::system("cannot create a waker"))?;
    Ok((poll, registry, wakeup))
}

/// Returns the versions that the program knows.
pub(crate) fn versions(machine: &impl StateMachine) -> Result<Versions, StartError> {
    let ask = || machine.commands_version();
    let version = MachineFailure::catch("StateMachine::commands_version", ask)?;
    Ok(Versions::of_program(version))
}

type Started<S> = (Box<dyn LocalReplicas>, ServerHandle<S>, SnapshotThreads);

/// Starts the snapshot threads, and creates the replica with the handle for its clients.
pub(crate) fn start_replica<
    S: SendMachine,
    F: Front<S> + 'static,
    D: Disk + Clone + Send + 'static,
>(
    (options, restored): (Options, Restored),
    served: (S, F),
    mut store: AbortableStore<D>,
    wakeup: &Arc<Wakeup>,
    shared: Option<Arc<SharedThread>>,
) -> Result<Started<S>, StartError> {
    let seed = random()?;
    report(&restored);
    let stored = store.stored_beside(restored.identity.member.store);
    let stored = stored.map_err(RecoveryError::from)?;
    let ask = || served.0.image_context();
    store.set_image_context(MachineFailure::catch("StateMachine::image_context", ask)?);
    let (snapshots, threads) = SnapshotWorkers::start(store, wakeup)
        .map_err(StartError::system("cannot start the snapshot threads"))?;
    // Servers that share a thread could not go on during a call.
    let has_threads = shared.is_none();
    let replica = || {
        Single::new(
            (options, restored, stored),
            served,
            snapshots,
            wakeup,
            has_threads,
            seed,
        )
    };
    let replica = MachineFailure::catch("StateMachine", replica).map_err(StartError::from);
    let (replica, calls) = match replica.and_then(|replica| Ok(replica?)) {
        Ok(replica) => replica,
        Err(error) => {
            // The threads keep the data folder locked, which would fail the next start.
            for thread in threads.threads {
                drop(thread.join());
            }
            return Err(error);
        }
    };
    let handle = ServerHandle {
        calls,
        shared,
        counts: Arc::new(Counts::sharing(Arc::clone(&replica.refused_by_ports))),
        feed: Arc::default(),
        has_peer_list: Arc::default(),
    };
    Ok((Box::new(replica), handle, threads))
}

fn report(restored: &Restored) {
    let identity = restored.identity;
    info!(
        node = identity.member.node.0,
        cluster = %identity.cluster,
        store = %identity.member.store,
        boot = restored.boot.0,
        term = restored.hard_state.term.0,
        snapshot = restored.snapshot.as_ref().map(|snapshot| snapshot.id.index.0),
        last = restored.terms.last().index.0,
        "recovered"
    );
}
