//! A simulated server: a disk, and a process while it runs.
//!
//! The log lane stands for the thread that owns the log in production.
//!
//! Invariant: the log lane works in order, and syncs its writes before it starts new ones.

use std::collections::VecDeque;

use raft_core::groups::{GroupsInput, ReplicaId};
use raft_core::replica::{Admin, Replica, Task};
use raft_core::wal::{DiskError, LogTask, Wal};
use raft_core::{
    Boot, EntryId, HaltReason, Index, Input, LogReadOutcome, Member, PersistId, ReadLog,
    ReadTicket, StorageId, Time,
};

use super::disk::MemoryDisk;
use super::programs::Program;
use super::shared_log::Presence;
use super::snapshot_lane::SnapshotLane;
use crate::machine::{Machine, Watched};

/// A machine with a disk.
pub(crate) struct Server<S: Machine> {
    pub(crate) member: Member,
    pub(crate) disk: MemoryDisk,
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

/// A scheduled crash of a process, with or without a power failure of its machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Death {
    /// The number of actions that the node still executes.
    pub actions: u32,
    /// The pattern of a power failure, if there is one: see [`MemoryDisk::lose_power`].
    pub power: Option<u64>,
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
    pub(crate) boot: Boot,
    /// Its own log. With a shared one, its log lane gets no work.
    wal: Option<Wal<MemoryDisk>>,
    /// Inputs since its last actions.
    pub(crate) inputs: usize,
    /// Tasks for the log lane that are not written yet.
    waiting: VecDeque<LogTask>,
    /// The last write, while its sync is in progress.
    written: Option<(StorageId, PersistId)>,
    pub(crate) reads: VecDeque<ReadLog>,
    pub(crate) snapshots: SnapshotLane<S>,
    full: bool,
    /// The new store after a reset that was not reported to the node yet.
    wiped: Option<StorageId>,
    /// The log failed, and does no more work.
    failed: bool,
}

/// The results of one step of the log lane.
#[derive(Debug, Default)]
pub(crate) struct LaneStep {
    pub(crate) synced: Option<(StorageId, PersistId)>,
    /// The new store after a reset.
    pub(crate) wiped: Option<StorageId>,
    /// Whether the write is really durable. A lying disk may still have it in a cache.
    pub(crate) is_real: bool,
    pub(crate) read: Vec<(ReadTicket, LogReadOutcome)>,
    /// The disk is full, has space again, or failed.
    pub(crate) changed: Option<Input>,
}

/// Returns the log of a process whose log lane has work.
const fn own(wal: &mut Option<Wal<MemoryDisk>>) -> &mut Wal<MemoryDisk> {
    wal.as_mut()
        .expect("only a process with its own log uses its lane")
}

impl<S: Machine> Server<S> {
    pub(crate) const fn new(member: Member, disk: MemoryDisk, version: Option<u32>) -> Self {
        let since = Time(0);
        Self {
            member,
            disk,
            presence: Presence::Absent,
            process: None,
            halted: None,
            death: None,
            changes: 0,
            program: Program { version, since },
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
        Self {
            owner,
            scheduled: 0,
            is_stuck: false,
            since,
            admin,
            now: Time(0),
            call: None,
            restoring: None,
            boot,
            wal,
            inputs: 0,
            waiting: VecDeque::new(),
            written: None,
            reads: VecDeque::new(),
            snapshots,
            full: false,
            wiped: None,
            failed: false,
        }
    }

    /// Whether the log lane has work in progress.
    pub(crate) fn lane_is_busy(&self) -> bool {
        let told = self.wiped.is_none() && self.reads.is_empty();
        !self.failed && (self.written.is_some() || !told || self.full)
    }

    /// Whether a sync is in progress.
    pub(crate) const fn is_syncing(&self) -> bool {
        self.written.is_some()
    }

    /// Whether the log accepts new work.
    pub(crate) const fn lane_is_sound(&self) -> bool {
        !self.full && !self.failed
    }

    /// Whether all work of the log lane is durable.
    pub(crate) fn lane_is_done(&self) -> bool {
        self.lane_is_sound() && self.written.is_none() && self.waiting.is_empty()
    }

    /// Whether the log waits for disk space.
    pub(crate) const fn is_full(&self) -> bool {
        self.full
    }

    /// Adds a task for the log lane.
    pub(crate) fn lane_push(&mut self, task: LogTask) {
        self.waiting.push_back(task);
        self.lane_begin();
    }

    /// Writes the waiting tasks unless a sync is in progress. Errors are reported at the end of the step.
    fn lane_begin(&mut self) {
        if self.failed || self.full || self.written.is_some() {
            return;
        }
        // The next step fails for the same reason, and reports it.
        self.full = self.perform_waiting().is_err();
        if self.written.is_some() && own(&mut self.wal).write().is_err() {
            self.full = true;
        }
    }

    /// Completes the sync in progress, answers reads, and writes the waiting tasks.
    pub(crate) fn lane_step(&mut self, disk: &MemoryDisk) -> LaneStep {
        let mut step = LaneStep::default();
        if self.failed {
            return step;
        }
        let was_full = core::mem::take(&mut self.full);
        let mut result = match self.written {
            Some(id) => own(&mut self.wal).sync().map(|()| {
                self.written = None;
                step.synced = Some(id);
                step.is_real = disk.is_durable(".wal");
            }),
            None => Ok(()),
        };
        if result.is_ok() && was_full {
            result = self.make_room();
        }
        match result {
            Ok(()) if was_full => step.changed = Some(Input::StorageAvailable),
            Ok(()) => {}
            Err(DiskError::Full { .. }) => {
                self.full = true;
                step.changed = Some(Input::StorageFull);
            }
            Err(DiskError::Failed { .. } | DiskError::NotFound { .. }) => {
                self.failed = true;
                step.changed = Some(Input::StorageFailed);
                return step;
            }
        }
        step.wiped = self.wiped.take();
        for read in self.reads.drain(..) {
            step.read
                .push((read.ticket, own(&mut self.wal).read(&read)));
        }
        self.lane_begin();
        if self.written.is_none() && own(&mut self.wal).rest().is_err() {
            self.failed = true;
            step.changed = Some(Input::StorageFailed);
        }
        step
    }

    /// Executes the waiting tasks, up to one that must wait for a sync.
    fn perform_waiting(&mut self) -> Result<(), DiskError> {
        while let Some(task) = self.waiting.front() {
            match task {
                LogTask::Persist(_) => {}
                // These tasks sync on their own, so earlier writes must complete first.
                LogTask::Compact(_) | LogTask::Wipe(_) if self.written.is_some() => break,
                LogTask::Compact(_) => {}
                // Otherwise a snapshot file that is written later would reappear.
                LogTask::Wipe(_) => self.snapshots.jobs.clear(),
            }
            own(&mut self.wal).perform(&self.waiting)?;
            match self.waiting.pop_front() {
                Some(LogTask::Persist(persist)) => self.written = Some((persist.store, persist.id)),
                Some(LogTask::Wipe(store)) => self.wiped = Some(store),
                Some(LogTask::Compact(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Retries the waiting tasks. A full disk has enough space again only if the next segment fits, too.
    fn make_room(&mut self) -> Result<(), DiskError> {
        self.perform_waiting()?;
        while own(&mut self.wal).maintain()? {}
        Ok(())
    }
}
