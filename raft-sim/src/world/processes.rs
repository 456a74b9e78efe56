//! The start and the end of a node's process.

use raft_core::groups::GroupsError;
use raft_core::replica::{Admin, Replica, StateMachine};
use raft_core::wal::{RecoveryError, Wal};
use raft_core::{
    Boot, ClusterId, HaltReason, Index, NodeId, Options, RestoreError, Restored, Span, Time,
};

use super::log_lane::refusing_once;
use super::server::{Owner, Process};
use super::snapshot_lane::SnapshotLane;
use super::state::World;
use crate::base::disk::MemoryDisk;
use crate::base::draw::seed_of_start;
use crate::base::panics::naming;
use crate::events::trace::Happening;
use crate::judge::Invariant;
use crate::workload::NodeContext;
use crate::workload::coverage::Fact;
use crate::workload::machine::{Machine, NOT_AS_SETTLED, Watched, place};
use crate::workload::store::MachineStore;

/// The number of unneeded log files that are kept for reuse, in every other run.
const FILES_KEPT: usize = 2;

/// The election timeouts for which an attachment waits for a leader, as in servers with the default options.
const LEADER_TIMEOUTS: u64 = 120;

/// The messages that nodes have forwarded before they start, in every eighth run: almost those of a whole boot.
const NUMBERS_USED: u64 = (1 << 32) - 20;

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

    /// Turns on the optional features of a new replica that this run uses.
    fn configure(&self, replica: &mut Replica<Watched<S>>) {
        if self.setup.slow_calls > Span(0) {
            replica.defer_calls();
        }
        if self.setup.seed % 8 == 5 {
            replica.skip_numbers(NUMBERS_USED);
        }
        if self.setup.snapshot_distance_factor > 0 {
            replica.scale_snapshot_distance(self.setup.snapshot_distance_factor);
        }
        replica.apply_from_memory();
        replica.keep_events(self.event_bytes_max);
        replica.record(self.recordings.bytes_max);
        replica.compare_states(self.setup.compare_interval);
    }

    /// Starts the replica of a store that is open, in its own log or in the shared one.
    pub(super) fn start_replica(
        &mut self,
        at: Time,
        node: NodeId,
        mut restored: Restored,
        wal: Option<Wal<MemoryDisk>>,
    ) -> Result<(), RecoveryError> {
        let disk = self.server(node).disk.clone();
        let mut snapshots = SnapshotLane::new(disk, &self.setup.options)?;
        let verdict = if self.setup.compare_interval > Span(0) {
            snapshots.stored_verdict(restored.identity.member.store)?
        } else {
            None
        };
        self.recovered(node, &restored);
        if wal.is_none() {
            // A shared log returns no entries. These were read only for the checker.
            restored.tail.clear();
        }
        self.counts.starts += 1;
        self.note(|| Happening::up(node, &restored));
        if restored.boot > Boot(1) {
            self.note(|| Happening::recovered(node, &restored));
        }
        let boot = restored.boot;
        let Some(mut machine) = self.machine(node, &restored) else {
            self.report(node, Invariant::StoreMatchesLog, NOT_AS_SETTLED.into());
            return Ok(());
        };
        machine.program = self
            .server(node)
            .program
            .version
            .filter(|_| self.setup.old_version.is_none());
        machine.horizon = self.horizon.clone();
        machine.has_versions = self.has_versions;
        machine.automatic = u32::from(self.has_versions && self.setup.agrees_unasked);
        machine.methods = self.setup.methods;
        machine.is_hosted = true;
        let priority = self.setup.priorities.get(place(node)).copied();
        let options = Options {
            holds_versions: self.server(node).program.holds_versions
                || self.setup.options.holds_versions,
            priority: priority.unwrap_or(self.setup.options.priority),
            ..self.setup.options
        };
        let timing = self.server(node).seed.unwrap_or(self.setup.seed);
        let seed = seed_of_start(timing, self.counts.starts);
        match Replica::new(at, options, restored, machine, seed) {
            Ok(mut replica) => {
                self.configure(&mut replica);
                if let Some(index) = verdict {
                    replica.recall_verdict(index);
                }
                let admin =
                    Admin::new(&options, Span(LEADER_TIMEOUTS * options.election_timeout.0));
                let stored = replica.unchecked_machine().durable();
                let begun = (
                    boot,
                    stored.map_or(Index(0), |durable| durable.applied.index),
                );
                let last = replica.status().last.index;
                let owner = match self.host_mut(node) {
                    Some(host) => host.insert(at, replica).map(Owner::Host),
                    None => Ok(Owner::Process(Box::new(replica))),
                };
                let owner = match owner {
                    Ok(owner) => owner,
                    // A host refuses a store that it is deleting.
                    Err(GroupsError::Occupied(_)) => return Ok(()),
                    Err(error) => panic!("a host accepts the replica of its own store: {error}"),
                };
                let server = self.server_mut(node);
                server.halted = None;
                let process = Process::new(owner, admin, wal, snapshots, begun);
                server.process.insert(process).replays_to = Some(last);
                self.drain(node);
            }
            Err(RestoreError::ProgramOutdated { agreed, known }) => {
                self.halt(node, HaltReason::ProgramOutdated { agreed, known });
            }
            Err(error) => {
                let text = format!("the recovered state contradicts itself: {error}");
                self.report(node, Invariant::DamageIsReported, text);
            }
        }
        Ok(())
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
            || self.setup.hooks.on_node(&context),
        );
        let coverage = &mut self.judge.machines.coverage;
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
            MachineStore::empty(&disk, restored, self.setup.hooks.fresh());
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
        if restored.identity.cluster == ClusterId::NONE && self.judge.is_stranger(node) {
            // The identity that made it a member of another cluster was lost in a power failure.
            self.judge.replaced(restored.identity.member);
        }
        self.judge.started(node, restored);
    }

    /// Kills the process. Its writes stay in the page cache.
    pub(crate) fn kill(&mut self, node: NodeId) {
        let was_running = self.server(node).process.is_some();
        self.effects.died |= was_running;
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
        self.judge.ended(node);
        self.orders.retain(|_, (taker, ..)| *taker != node);
    }

    /// Tells the checker that a stopped node was removed as a voter, if nothing was left to write.
    fn remember_removal(&mut self, node: NodeId) {
        if self.shared_lane(node).is_some_and(|lane| !lane.is_done()) {
            return;
        }
        let server = self.server(node);
        let process = server.process.as_ref();
        let is_at_rest = |process: &&Process<S>| {
            server.death.is_none() && process.inputs == 0 && process.lane_is_done()
        };
        let Some(status) = process.filter(is_at_rest).and_then(|_| self.status(node)) else {
            return;
        };
        let votes = status.configuration.is_voter(status.identity.member);
        if !votes && status.configured.index <= status.commit_index {
            let since = status.configured.index;
            self.judge.votes_no_more(node, since);
        }
    }
}
