//! A simulated server: a disk, and a process while it runs.
//!
//! The log lane stands for the thread that owns the log in production. Both leave all decisions to a [`LogLane`].
//!
//! Invariant: the log lane syncs its writes before it starts new ones.

use std::collections::VecDeque;
use std::mem::take;

use raft_core::groups::{GroupsInput, ReplicaId};
use raft_core::replica::{Admin, Replica, Task};
use raft_core::wal::{DiskError, LaneEvent, LogLane, LogTask, Wal};
use raft_core::{
    Boot, EntryId, HaltReason, Index, LogReadOutcome, Member, ReadLog, ReadTicket, Time,
};

use super::programs::Program;
use super::shared_log::Presence;
use super::snapshot_lane::SnapshotLane;
use crate::base::disk::{MemoryDisk, SEGMENT_SUFFIX};
use crate::events::step::Death;
use crate::workload::machine::{Machine, Watched};

/// A machine with a disk.
pub(crate) struct Server<S: Machine> {
    pub(crate) member: Member,
    pub(crate) disk: MemoryDisk,
    /// The folder of the state machine's own store.
    pub(super) machine_disk: MemoryDisk,
    /// Whether the shared log of its host has its store.
    pub(super) presence: Presence,
    pub(crate) process: Option<Process<S>>,
    pub(crate) halted: Option<HaltReason>,
    pub(crate) death: Option<Death>,
    /// How often a new store was requested.
    pub(crate) changes: u32,
    pub(crate) program: Program,
    /// The seed of the node's election timeouts, if it differs from that of the options.
    pub(crate) seed: Option<u64>,
    /// The number of messages that it has sent.
    pub(crate) sent: u64,
    /// Completions for a deleted replica, which arrive once it has a successor.
    pub(super) late: Vec<GroupsInput<Watched<S>>>,
}

/// The place of a replica.
pub(super) enum Owner<S: Machine> {
    Process(Box<Replica<Watched<S>>>),
    /// The host also has the helpers for snapshots and attachments.
    Host(ReplicaId),
}

/// A running process of a server, or the part of a host's process that serves one replica.
pub(crate) struct Process<S: Machine> {
    pub(super) owner: Owner<S>,
    /// The kinds of work whose ends are scheduled, as bits.
    pub(super) scheduled: u8,
    /// Whether its lanes and its state machine hang.
    pub(crate) is_stuck: bool,
    pub(super) admin: Admin,
    /// The time of the latest input, on the clock of the node.
    pub(super) now: Time,
    /// The call of the state machine that is under way.
    pub(super) call: Option<Task<Watched<S>>>,
    /// The snapshot that the state machine restores with a later call, and the hash of its image.
    pub(super) restoring: Option<(EntryId, u64)>,
    /// The last entry whose effect came from the machine's own store or from a snapshot.
    pub(super) since: Index,
    /// The end of the backlog after the start or a restore, until the call that replays it begins.
    pub(super) replays_to: Option<Index>,
    pub(crate) boot: Boot,
    /// Its own log. With a shared one, its log lane gets no work.
    lane: Option<LogLane<MemoryDisk>>,
    /// The results of the log's work at the start, for its first step.
    early_events: Vec<LaneEvent>,
    /// Inputs since its last actions.
    pub(crate) inputs: usize,
    /// Tasks that arrived during a sync, and that the log does not know yet.
    waiting: Vec<LogTask>,
    /// Whether the log has taken tasks since its last step.
    is_writing: bool,
    pub(crate) reads: VecDeque<ReadLog>,
    pub(crate) snapshots: SnapshotLane<S>,
    /// The log failed, and does no more work.
    failed: bool,
}

/// The results of one step of the log lane.
#[derive(Debug, Default)]
pub(crate) struct LaneStep {
    pub(crate) events: Vec<LaneEvent>,
    /// Whether the writes are really durable. A lying disk may still have them in a cache.
    pub(crate) is_real: bool,
    pub(crate) read: Vec<(ReadTicket, LogReadOutcome)>,
    pub(crate) has_failed: bool,
}

/// Prepares the reserve and the next segment. A server does that step by step while its log is idle; here it takes no time.
fn prepare(lane: &mut LogLane<MemoryDisk>, events: &mut Vec<LaneEvent>) -> Result<(), DiskError> {
    let mut is_due = !lane.is_prepared() || lane.is_full();
    while is_due {
        lane.maintain(events)?;
        is_due = !lane.is_prepared() && !lane.is_delayed();
    }
    Ok(())
}

impl<S: Machine> Server<S> {
    pub(crate) fn new(member: Member, disk: MemoryDisk, version: Option<u32>) -> Self {
        let since = Time(0);
        Self {
            member,
            disk,
            machine_disk: MemoryDisk::new(),
            presence: Presence::Absent,
            process: None,
            halted: None,
            death: None,
            changes: 0,
            program: Program {
                version,
                since,
                holds_versions: false,
            },
            seed: None,
            sent: 0,
            late: Vec::new(),
        }
    }
}

impl<S: Machine> Process<S> {
    pub(super) fn new(
        owner: Owner<S>,
        admin: Admin,
        wal: Option<Wal<MemoryDisk>>,
        snapshots: SnapshotLane<S>,
        (boot, since): (Boot, Index),
    ) -> Self {
        let mut lane = wal.map(LogLane::new);
        let mut early_events = Vec::new();
        let prepared = lane.as_mut().map(|lane| prepare(lane, &mut early_events));
        Self {
            owner,
            scheduled: 0,
            is_stuck: false,
            since,
            admin,
            now: Time(0),
            call: None,
            restoring: None,
            replays_to: None,
            boot,
            lane,
            early_events,
            inputs: 0,
            waiting: Vec::new(),
            // The first step fails for the same reason, and reports it.
            is_writing: matches!(prepared, Some(Err(_))),
            reads: VecDeque::new(),
            snapshots,
            failed: false,
        }
    }

    /// Whether the log lane has work in progress.
    pub(crate) fn lane_is_busy(&self) -> bool {
        !self.failed && (self.is_writing || !self.reads.is_empty() || self.is_delayed())
    }

    /// Whether a sync is in progress.
    pub(crate) const fn is_syncing(&self) -> bool {
        self.is_writing
    }

    /// Whether the log accepts new work.
    pub(crate) fn lane_is_sound(&self) -> bool {
        !self.failed && !self.lane.as_ref().is_some_and(LogLane::is_full)
    }

    /// Whether all work of the log lane is durable.
    pub(crate) fn lane_is_done(&self) -> bool {
        self.lane_is_sound() && !self.is_writing
    }

    /// Whether the log waits for disk space.
    pub(crate) fn is_delayed(&self) -> bool {
        let lane = self.lane.as_ref();
        lane.is_some_and(|lane| lane.is_delayed() || lane.is_full())
    }

    /// Adds a task for the log lane.
    pub(crate) fn lane_push(&mut self, task: LogTask) {
        self.waiting.push(task);
        self.lane_begin();
    }

    /// Writes the waiting tasks unless a sync is in progress.
    fn lane_begin(&mut self) {
        let Some(lane) = self
            .lane
            .as_mut()
            .filter(|_| !self.failed && !self.is_writing)
        else {
            return;
        };
        for task in self.waiting.drain(..) {
            if matches!(task, LogTask::Wipe(_)) {
                // Otherwise a snapshot file that is written later would reappear.
                self.snapshots.jobs.clear();
            }
            lane.push(task);
        }
        if lane.has_work() {
            // The next step fails for the same reason, and reports it.
            let has_failed = lane.write().is_err();
            self.is_writing = has_failed || lane.has_work() || lane.is_full();
        }
    }

    /// Completes the sync in progress, does background work, answers reads, and writes the waiting tasks.
    pub(crate) fn lane_step(&mut self, disk: &MemoryDisk) -> LaneStep {
        let mut step = LaneStep::default();
        let Some(lane) = self.lane.as_mut().filter(|_| !self.failed) else {
            return step;
        };
        self.is_writing = false;
        step.events = take(&mut self.early_events);
        let mut result = lane.sync(&mut step.events);
        step.is_real = disk.is_durable(SEGMENT_SUFFIX);
        result = result.and_then(|()| prepare(lane, &mut step.events));
        if result.is_ok() {
            let reads = self.reads.drain(..);
            let outcomes = reads.map(|read| (read.ticket, lane.wal_mut().read(&read)));
            step.read.extend(outcomes);
            if self.waiting.is_empty() && !lane.has_work() {
                result = lane.wal_mut().rest();
            }
        }
        self.failed = result.is_err();
        step.has_failed = self.failed;
        self.lane_begin();
        step
    }
}
