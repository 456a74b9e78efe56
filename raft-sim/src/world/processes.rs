//! The start and the end of a node's process.

use raft_core::engine::{Engine, EngineOptions, LogWorker, OpenError, Storage};
use raft_core::groups::GroupsError;
use raft_core::replica::{Replica, ReplicaOptions, StateMachine};
use raft_core::wal::{RecoveryError, SnapshotStore, Wal};
use raft_core::{
    Boot, ClusterId, HaltReason, Index, NodeId, Options, RestoreError, Restored, Span, Time,
};

use super::log_lane::refusing_once;
use super::log_thread::LogThread;
use super::server::{Owner, Process};
use super::snapshot_lane::SnapshotLane;
use super::state::World;
use crate::disk::MemoryDisk;
use crate::draw::seed_of_start;
use crate::events::trace::Happening;
use crate::judge::Invariant;
use crate::panics::naming;
use crate::workload::NodeContext;
use crate::workload::coverage::Fact;
use crate::workload::machine::{Machine, NOT_AS_SETTLED, Watched, place};
use crate::workload::store::MachineStore;

/// The number of unneeded log files that are kept for reuse, in every other run.
const FILES_KEPT: usize = 2;

/// The messages that nodes have forwarded before they start, in every eighth run: almost those of a whole boot.
const NUMBERS_USED: u64 = (1 << 32) - 20;

/// The files of a replica that starts.
#[expect(clippy::large_enum_variant, reason = "it exists only during a start")]
enum Contents<S: Machine> {
    OfServer(Storage<Watched<S>>),
    /// Its own log unless the host has a shared one, and its verdict.
    OfHost(Option<Wal<MemoryDisk>>, Option<Index>),
}

impl<S: Machine> World<S> {
    /// Starts a node from the contents of its disk.
    pub(crate) fn start(&mut self, at: Time, node: NodeId) -> Result<(), RecoveryError> {
        let server = self.server(node);
        let setup = &self.setup;
        assert!(server.process.is_none(), "node {node} is already running");
        let disk = server.disk.clone();
        let recover = || Wal::recover(disk.clone(), setup.wal_options);
        let (mut wal, restored) = refusing_once(&disk, setup.disk_traits, recover)?;
        if setup.seed.is_multiple_of(2) {
            wal.keep_files(FILES_KEPT);
        }
        self.start_replica(at, node, restored, Some(wal))
    }

    /// Returns the options of a new replica, with the features that this run uses.
    fn replica_options(&self, node: NodeId) -> ReplicaOptions {
        let priority = self.setup.priorities.get(place(node)).copied();
        let of_node = Options {
            holds_versions: self.server(node).program.holds_versions
                || self.setup.options.holds_versions,
            priority: priority.unwrap_or(self.setup.options.priority),
            ..self.setup.options
        };
        let skips_numbers = self.setup.seed % 8 == 5;
        ReplicaOptions {
            compare_interval: self.setup.compare_interval,
            event_bytes_max: self.event_bytes_max,
            snapshot_distance_factor: self.setup.snapshot_distance_factor,
            // A panic is a violation, which the run reports with its cause.
            contains_panics: false,
            defers_calls: self.setup.slow_calls > Span(0),
            applies_from_memory: true,
            recording_bytes_max: self.group.recordings.bytes_max,
            skipped_numbers: if skips_numbers { NUMBERS_USED } else { 0 },
            ..of_node.into()
        }
    }

    /// Starts the replica of a store that is open, in its own log or in the shared one.
    pub(super) fn start_replica(
        &mut self,
        at: Time,
        node: NodeId,
        restored: Restored,
        wal: Option<Wal<MemoryDisk>>,
    ) -> Result<(), RecoveryError> {
        let disk = self.server(node).disk.clone();
        let mut store = SnapshotStore::open(disk.clone())?;
        let store_id = restored.identity.member.store;
        if !self.stores_verdicts {
            store.store_verdict(store_id, None)?;
        }
        let contents = match wal {
            Some(wal) if !self.is_hosted() => {
                let log = (wal, restored.clone());
                Contents::OfServer(Storage::recovered(log, disk, store.clone())?)
            }
            wal => Contents::OfHost(wal, store.stored_verdict(store_id)?),
        };
        let Some(machine) = self.begin_start(node, &restored) else {
            return Ok(());
        };
        let stored = machine.durable();
        let begun = (
            restored.boot,
            stored.map_or(Index(0), |durable| durable.applied.index),
        );
        match self.open(at, node, restored, contents, machine) {
            Ok(Some((owner, log))) => {
                let server = self.server_mut(node);
                server.halted = None;
                let mut process = Process::new(owner, log, SnapshotLane::new(store), begun);
                process.networking = server.listing.is_some().then(Box::default);
                server.process = Some(process);
                let last = self.status(node).map(|status| status.last.index);
                if let Some(process) = self.process_mut(node) {
                    process.replays_to = last;
                }
                self.drain(node);
            }
            Ok(None) => {}
            Err(OpenError::Restore(RestoreError::ProgramOutdated { agreed, known })) => {
                self.halt(node, HaltReason::ProgramOutdated { agreed, known });
            }
            Err(error) => {
                let text = format!("the recovered state contradicts itself: {error}");
                self.report(node, Invariant::DamageIsReported, text);
            }
        }
        Ok(())
    }

    /// Records a start, and returns its state machine, unless the machine's own store is invalid.
    fn begin_start(&mut self, node: NodeId, restored: &Restored) -> Option<Watched<S>> {
        self.recovered(node, restored);
        self.counts.starts += 1;
        self.note(|| Happening::up(node, restored));
        if restored.boot > Boot(1) {
            self.note(|| Happening::recovered(node, restored));
        }
        let Some(mut machine) = self.machine(node, restored) else {
            self.report(node, Invariant::StoreMatchesLog, NOT_AS_SETTLED.into());
            return None;
        };
        machine.program = self
            .server(node)
            .program
            .version
            .filter(|_| self.setup.old_version.is_none());
        machine.horizon = self.group.horizon.clone();
        machine.has_versions = self.group.has_versions;
        machine.automatic = u32::from(self.group.has_versions && self.setup.agrees_unasked);
        machine.methods = self.setup.methods;
        machine.is_hosted = true;
        Some(machine)
    }

    /// Creates the engine of a server, or the replica of a host. Returns `None` if the host refuses it.
    fn open(
        &mut self,
        at: Time,
        node: NodeId,
        mut restored: Restored,
        contents: Contents<S>,
        machine: Watched<S>,
    ) -> Result<Option<(Owner<S>, LogThread)>, OpenError> {
        let server = self.server(node);
        let disk = server.disk.clone();
        let seed = seed_of_start(server.seed.unwrap_or(self.setup.seed), self.counts.starts);
        let mut options = self.replica_options(node);
        let (wal, verdict) = match contents {
            Contents::OfHost(wal, verdict) => (wal, verdict),
            Contents::OfServer(storage) => {
                let peers = server.listing.as_ref().map(|listing| listing.peers.clone());
                let mut of_engine = EngineOptions::new(restored.identity.member.node, peers);
                of_engine.replica = options;
                if server.listing.is_none() {
                    // Steps of scenarios count the jobs, and messages need no addresses.
                    of_engine.snapshot_check_interval = Span(0);
                    of_engine.is_reachable = |_| true;
                }
                let (engine, log) = Engine::open(at, of_engine, storage, machine, seed)?;
                let owner = Owner::Process(Box::new(engine));
                return Ok(Some((owner, LogThread::new(log, &disk))));
            }
        };
        if wal.is_none() {
            // A shared log returns no entries. These were read only for the checker.
            restored.tail.clear();
        }
        options.stored_verdict = verdict;
        let replica = Replica::new(at, options, restored, machine, seed)?;
        let id = match self.host_mut(node).map(|host| host.insert(at, replica)) {
            Some(Ok(id)) => id,
            // A host refuses a store that it is deleting.
            Some(Err(GroupsError::Occupied(_))) => return Ok(None),
            Some(Err(error)) => panic!("a host accepts the replica of its own store: {error}"),
            None => panic!("node {node} starts a replica without its host"),
        };
        let log = wal.map(|wal| LogThread::new(LogWorker::of_files(wal, disk.clone()), &disk));
        Ok(Some((Owner::Host(id), log.unwrap_or_default())))
    }

    /// Creates a node's state machine, with its saved state if it keeps one. Returns `None` if its own store is invalid.
    fn machine(&mut self, node: NodeId, restored: &Restored) -> Option<Watched<S>> {
        // An operator who empties a node's store also empties that of its state machine.
        let is_emptied = restored.identity.cluster == ClusterId::NONE;
        if is_emptied || self.setup.damages_logs {
            self.server_mut(node).machine_disk = MemoryDisk::new();
        }
        let context = NodeContext {
            node,
            is_old: self.runs_old_program(node),
            disk: self.server(node).machine_disk.clone(),
        };
        let machine = naming(
            || format!("the start of node {node}"),
            || self.group.hooks.on_node(&context),
        );
        let coverage = &mut self.group.judge.machines.coverage;
        coverage.note(Fact::OldNodeStarted, context.is_old);
        if let Some(durable) = machine.durable() {
            coverage.note(Fact::ReopenedOnNode, durable.applied.index > Index(0));
            return Watched::opened(machine, durable);
        }
        if !self.setup.keeps_state || coverage.has(Fact::HasStore) {
            return Some(Watched::new(machine));
        }
        let disk = self.server(node).disk.clone();
        if is_emptied {
            MachineStore::empty(&disk, restored, self.group.hooks.fresh());
        }
        Some(
            Watched::stored(machine, disk).unwrap_or_else(|error| {
                unreachable!("a machine cannot read what it wrote: {error}")
            }),
        )
    }

    /// Records the state that a node recovered from its disk.
    pub(super) fn recovered(&mut self, node: NodeId, restored: &Restored) {
        self.settle_restored(node, restored);
        // A node with a copy of another node's disk uses the other node's identity.
        if restored.identity.member.node == node {
            self.is_now(node, restored.identity.member);
        }
        if restored.identity.cluster == ClusterId::NONE && self.group.judge.is_stranger(node) {
            // The identity that made it a member of another cluster was lost in a power failure.
            self.group.judge.replaced(restored.identity.member);
        }
        self.group.judge.started(node, restored);
    }

    /// Kills the process. Its writes stay in the page cache.
    pub(crate) fn kill(&mut self, node: NodeId) {
        let was_running = self.server(node).process.is_some();
        self.died |= was_running;
        let why = "killed";
        self.drop_process(node, why);
        // Killing a node that is down changes nothing, so the trace omits it.
        if was_running {
            self.note(|| Happening::down(node, why));
        }
    }

    /// Turns the machine's power off. The pattern determines which unsynced data is lost.
    pub(crate) fn lose_power(&mut self, node: NodeId, pattern: u64) {
        self.end(node, "lost power");
        self.server(node).disk.lose_power(pattern);
        self.server(node).machine_disk.lose_power(pattern);
    }

    /// Ends the process if it runs, and notes the cause in the trace.
    pub(super) fn end(&mut self, node: NodeId, why: &str) {
        self.drop_process(node, why);
        self.note(|| Happening::down(node, why));
    }

    /// Drops the process with all that waits for it, and tells the checker. Its recording gets `why` as the reason.
    fn drop_process(&mut self, node: NodeId, why: &str) {
        self.remember_removal(node);
        self.keep_recording(node, why);
        let server = self.server_mut(node);
        server.death = None;
        server.late.clear();
        // A process that dies runs no destructors, so their writes must not count.
        server.machine_disk = server.machine_disk.image();
        server.process = None;
        self.group.judge.ended(node);
        self.group.orders.retain(|_, (taker, ..)| *taker != node);
    }

    /// Tells the checker that a stopped node was removed as a voter, if nothing was left to write.
    fn remember_removal(&mut self, node: NodeId) {
        if self.shared_lane(node).is_some_and(|lane| !lane.is_done()) {
            return;
        }
        let server = self.server(node);
        let process = server.process.as_ref();
        let is_at_rest = |process: &&Process<S>| {
            server.death.is_none() && process.inputs == 0 && process.log.is_done()
        };
        let Some(status) = process.filter(is_at_rest).and_then(|_| self.status(node)) else {
            return;
        };
        let votes = status.configuration.is_voter(status.identity.member);
        if !votes && status.configured.index <= status.commit_index {
            let since = status.configured.index;
            self.group.judge.votes_no_more(node, since);
        }
    }
}
