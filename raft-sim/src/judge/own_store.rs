//! The direct check of a machine's own store: the power fails during any change, and the machine is opened again.
//!
//! The machine never sees an error. Its disk is copied at some operation, and the next machine gets that copy after a power failure.
//!
//! Invariant: the choices depend on the change itself, so they stay the same while a run is shrunk.

use std::collections::VecDeque;

use raft_core::replica::{Durable, StateMachine};
use raft_core::{Bytes, EntryId, Index};

use super::invariant::PART;
use super::state::Change;
use crate::base::disk::MemoryDisk;
use crate::base::draw::Draw;
use crate::base::hash::{mix, mix_bytes};

/// The changes that are applied again after a start. A store that is further behind gets an image.
const LOG_MAX: usize = 64;
/// Restarts become rarer after each of so many changes, so that a store which seldom syncs has entries, too.
const DENSE_CHANGES: u64 = 40;
/// The starts that a violation lists.
const STARTS_TOLD: usize = 6;

/// A change, and its results on the machine that never stops.
pub(super) struct Logged<R> {
    pub(super) id: EntryId,
    pub(super) change: Change,
    pub(super) reply: Option<R>,
    pub(super) events: Option<Vec<(Bytes, Bytes)>>,
}

/// The disk of the checker's machine with a store, and the log beside it.
pub(super) struct OwnStore<R> {
    pub(super) disk: MemoryDisk,
    /// The disk as it was found at the last start.
    earlier: MemoryDisk,
    log: VecDeque<Logged<R>>,
    /// The last entry that has left the log, or that a restored image includes.
    pub(super) compacted: Index,
    /// The operations of the disk before the last change, and the most that any change has taken.
    operations: u64,
    operations_max: u64,
    /// The most operations that a start has taken until it was up to date.
    start_operations_max: u64,
    /// The starts, in words.
    pub(super) starts: Vec<String>,
}

/// A power failure during the next change.
#[derive(Clone, Copy)]
pub(super) struct Restart {
    /// Determines what survives.
    key: u64,
    /// Whether it happens even if the change writes nothing.
    is_certain: bool,
    /// Whether the node comes back with an older disk and gets a snapshot, as if it had been away.
    pub(super) needs_image: bool,
    pub(super) prefers_old_program: bool,
}

impl<R> OwnStore<R> {
    pub(super) fn new() -> Self {
        Self {
            disk: MemoryDisk::new(),
            earlier: MemoryDisk::new(),
            log: VecDeque::new(),
            compacted: Index(0),
            operations: 0,
            operations_max: 0,
            start_operations_max: 0,
            starts: Vec::new(),
        }
    }

    /// Logs a change, and decides whether the power fails while it is made.
    pub(super) fn begin(&mut self, id: EntryId, change: &Change, changes: u64) -> Option<Restart> {
        self.log.push_back(Logged {
            id,
            change: change.clone(),
            reply: None,
            events: None,
        });
        if self.log.len() > LOG_MAX
            && let Some(oldest) = self.log.pop_front()
        {
            self.compacted = self.compacted.max(oldest.id.index);
        }
        let key = match change {
            Change::Command(bytes) => mix_bytes(0, bytes),
            Change::Time(_) | Change::Agreed(_) => mix(1, changes),
            Change::Members(_) => mix(2, changes),
        };
        let mut draw = Draw::new(key, 0);
        self.operations = self.disk.operations();
        if draw.below((1 + changes / DENSE_CHANGES).pow(2)) > 0 {
            return None;
        }
        self.disk
            .copy_after(draw.below(self.operations_max + self.operations_max / 4 + 1));
        Some(Restart {
            key,
            is_certain: draw.percent(25),
            needs_image: draw.percent(25),
            prefers_old_program: draw.percent(50),
        })
    }

    pub(super) fn keep_result(&mut self, reply: Option<R>, events: Option<Vec<(Bytes, Bytes)>>) {
        if let Some(last) = self.log.back_mut() {
            last.reply = reply;
            last.events = events;
        }
    }

    /// Notes that a change was made. Returns the planned restart, if it happens.
    pub(super) fn end(&mut self, planned: Option<Restart>) -> Option<Restart> {
        let operations = self.disk.operations() - self.operations;
        self.operations_max = self.operations_max.max(operations);
        let restart = planned.filter(|restart| restart.is_certain || operations > 0);
        if restart.is_none() {
            self.disk.take_copy();
        }
        restart
    }

    /// Replaces the disk by what is left after a power failure. Returns the moment of the failure, in words.
    pub(super) fn lose_power(&mut self, restart: Restart) -> &'static str {
        let copy = self.disk.take_copy();
        let moment = if copy.is_some() {
            "in the middle of its writes for"
        } else {
            "after"
        };
        if restart.needs_image {
            self.disk = self.earlier.image();
            return "before";
        }
        self.disk = copy.unwrap_or_else(|| self.disk.image());
        self.drop_unsynced(Draw::new(restart.key, 1));
        moment
    }

    /// Decides whether the power fails again during a start. A start on an empty disk is spared: many databases do not survive an interrupted
    /// creation, and it has no data to lose.
    pub(super) fn begin_start(&mut self, restart: Restart) {
        let mut draw = Draw::new(restart.key, 2);
        self.operations = self.disk.operations();
        if draw.percent(40) && !self.disk.names().is_empty() {
            self.disk
                .copy_after(draw.below(self.start_operations_max.max(self.operations_max)));
        }
    }

    /// Returns whether the power has failed during the start, and replaces the disk if so.
    pub(super) fn end_start(&mut self, restart: Restart) -> bool {
        self.start_operations_max = self
            .start_operations_max
            .max(self.disk.operations() - self.operations);
        let Some(copy) = self.disk.take_copy() else {
            return false;
        };
        self.disk = copy;
        self.drop_unsynced(Draw::new(restart.key, 3));
        true
    }

    /// Returns the last starts as parts of a violation.
    pub(super) fn story(&self) -> String {
        let last = &self.starts[self.starts.len().saturating_sub(STARTS_TOLD)..];
        last.iter()
            .flat_map(|start| [PART, "the checker's store ", start])
            .collect()
    }

    fn drop_unsynced(&mut self, mut draw: Draw) {
        // The first choice is about the names of the files, and the others about sectors.
        let mut names = Some(draw.percent(70));
        let percent = draw.pick(&[0, 0, 50, 100]);
        self.disk
            .lose_power_where(|| names.take().unwrap_or_else(|| draw.percent(percent)));
        self.earlier = self.disk.image();
    }

    /// Returns the changes after an entry, unless some have left the log.
    pub(super) fn changes_after(&self, index: Index) -> Option<impl Iterator<Item = &Logged<R>>> {
        (index >= self.compacted).then(|| {
            self.log
                .iter()
                .filter(move |logged| logged.id.index > index)
        })
    }
}

/// Returns what the checker passes to `settle` after an entry.
pub(super) fn durable_at(applied: EntryId) -> Durable {
    if applied == EntryId::default() {
        return Durable::default();
    }
    Durable {
        applied,
        sessions: mix(applied.term.0, applied.index.0).to_le_bytes().to_vec(),
    }
}

/// Lets a machine of the checker settle an entry, if it has a store. Its image may lack what is not settled.
pub(super) fn settle<S: StateMachine + ?Sized>(machine: &mut S, id: EntryId) {
    if id != EntryId::default() && machine.durable().is_some() {
        machine.settle(&durable_at(id));
    }
}
