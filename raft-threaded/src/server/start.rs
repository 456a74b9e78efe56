//! The steps that start every server, with sockets or in one process.

use std::sync::Arc;
use std::thread::JoinHandle;

use raft_core::engine::{Engine, EngineOptions, LogWorker, OpenError, Storage};
use raft_core::replica::{MachineFailure, ReplicaOptions, StateMachine};
use raft_core::wal::{Disk, DiskError, RecoveryError, SnapshotStore, Wal};
use raft_core::{Restored, Span, Versions};
use tracing::info;

use crate::address::check_not_for_listening;
use crate::client::handle::ServerHandle;
use crate::error::StartError;
use crate::os::clock;
use crate::os::random::random;
use crate::ports::Counts;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::LocalReplicas;
use crate::runtime::main_loop::shared::SharedThread;
use crate::runtime::report::incidents::MEMORY_BYTES;
use crate::runtime::single::Single;
use crate::storage::disk::abortable::AbortableDisk;
use crate::storage::snapshots::SnapshotWorkers;
use crate::threads::inbox::Wakeup;
use crate::transport::PeerTransport;

/// Returns the versions that the program knows.
pub(crate) fn versions(machine: &impl StateMachine) -> Result<Versions, StartError> {
    let ask = || machine.commands_version();
    let version = MachineFailure::catch("StateMachine::commands_version", ask)?;
    Ok(Versions::of_program(version))
}

/// The parts of a server that its start has yet to connect.
pub(crate) struct Started<S: StateMachine> {
    pub(crate) replicas: Box<dyn LocalReplicas>,
    pub(crate) handle: ServerHandle<S>,
    pub(crate) log: LogWorker,
    pub(crate) snapshot_threads: Vec<JoinHandle<()>>,
}

/// The files of a server, with its log already open.
pub(crate) struct Files<D: Disk> {
    pub(crate) log: (Wal<D>, Restored),
    /// The folder, for the thread of the log.
    pub(crate) folder: D,
    /// The folder, for the snapshot threads.
    pub(crate) snapshots: AbortableDisk<D>,
    pub(crate) store: SnapshotStore<AbortableDisk<D>>,
}

impl<D: Disk + Clone> Files<D> {
    /// Opens the snapshots beside a log.
    pub(crate) fn new(log: (Wal<D>, Restored), folder: D, snapshots: D) -> Result<Self, DiskError> {
        let snapshots = AbortableDisk::new(snapshots, Arc::default());
        let store = SnapshotStore::open(snapshots.clone())?;
        Ok(Self {
            log,
            folder,
            snapshots,
            store,
        })
    }
}

/// Creates the engine with the handle for its clients, and starts the snapshot threads. A server
/// with a `shared` thread has no data folder.
pub(crate) fn start_engine<S: SendMachine, D: Disk<File: Send> + Clone + Send + 'static>(
    replica: ReplicaOptions,
    files: Files<D>,
    (machine, front): (S, impl Front<S> + 'static),
    transport: &dyn PeerTransport,
    wakeup: &Arc<Wakeup>,
    shared: Option<Arc<SharedThread>>,
) -> Result<Started<S>, StartError> {
    let seed = random()?;
    let restored = &files.log.1;
    report(restored);
    let options = *replica.node;
    let of_engine = engine_options(replica, restored, transport, shared.is_none());
    let storage = Storage::recovered(files.log, files.folder, files.store);
    let storage = storage.map_err(RecoveryError::from)?;
    let open = || Engine::open(clock::now(), of_engine, storage, machine, seed);
    let (engine, log) = match MachineFailure::catch("StateMachine", open)? {
        Ok(opened) => opened,
        Err(OpenError::Restore(error)) => return Err(error.into()),
        Err(error) => unreachable!("the files are open, and there is no list yet: {error}"),
    };
    let (snapshots, snapshot_threads) = SnapshotWorkers::start(&files.snapshots, wakeup)
        .map_err(StartError::system("cannot start the snapshot threads"))?;
    let (single, calls) = Single::new(options, engine, front, snapshots, wakeup);
    let handle = ServerHandle {
        calls,
        shared,
        counts: Arc::new(Counts::sharing(Arc::clone(&single.refused_by_ports))),
        feed: Arc::default(),
        is_closed: Arc::clone(&single.is_closed),
    };
    Ok(Started {
        replicas: Box::new(single),
        handle,
        log,
        snapshot_threads,
    })
}

fn engine_options(
    replica: ReplicaOptions,
    restored: &Restored,
    transport: &dyn PeerTransport,
    has_own_threads: bool,
) -> EngineOptions {
    let mut options = EngineOptions::new(restored.identity.member.node, None);
    options.replica = ReplicaOptions {
        // Servers that share a thread could not go on during a call.
        defers_calls: has_own_threads,
        clock: Some(clock::now),
        recording_bytes_max: MEMORY_BYTES,
        ..replica
    };
    if !has_own_threads {
        options.snapshot_check_interval = Span(0);
    }
    options.answers_all_questions = transport.inquiry().is_some();
    options.is_reachable = match transport.parse_address("") {
        Ok(_) => |address| check_not_for_listening(address).is_ok(),
        Err(_) => |address| !address.is_empty() && check_not_for_listening(address).is_ok(),
    };
    options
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
