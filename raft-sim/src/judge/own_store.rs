//! The direct check of a machine's own store: the power fails during any change, and the machine is opened again.
//!
//! The machine does not notice that: its disk is copied at some operation, and the next machine gets that copy after a
//! power failure. It sees errors only if its workload asks for them.
//!
//! Invariant: the random choices depend on the change itself, so they stay the same while a run is shrunk.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_core::replica::{Durable, StateMachine};
use raft_core::{Bytes, EntryId, Index};

use super::failure_points::{Failure, FailurePoints, Point};
use super::invariant::PART;
use super::state::Change;
use crate::disk::MemoryDisk;
use crate::draw::Draw;
use crate::hash::{mix, mix_bytes};
use crate::workload::coverage::Coverage;

/// The changes that are applied again after a start. A store that is further behind gets an image,
/// which would hide that it has applied them already.
const LOG_MAX: usize = 100_000;
/// Random restarts become rarer after each of so many changes, so that a store which seldom syncs has entries, too.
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
    disk: MemoryDisk,
    /// The disk as it was found at the last start.
    earlier: MemoryDisk,
    points: Arc<Mutex<FailurePoints>>,
    /// Whether operations may fail.
    pub(super) has_errors: bool,
    /// Whether the machine has stopped after an error.
    is_stopped: bool,
    /// Whether the machine had got an error when the power failed last.
    had_error: bool,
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

/// The choices for a power failure during a change.
#[derive(Clone, Copy)]
pub(super) struct Restart {
    /// Determines what survives.
    key: u64,
    /// Whether it happens even if no rare operation occurs.
    pub(super) is_planned: bool,
    /// Whether a planned one happens even if the change writes nothing.
    is_certain: bool,
    /// Whether the node comes back with an older disk and gets a snapshot, as if it had been away.
    pub(super) needs_image: bool,
    pub(super) prefers_old_program: bool,
}

impl<R> OwnStore<R> {
    /// `frequent_changes` makes the run search for writes that are rarer than that.
    pub(super) fn new(has_errors: bool, frequent_changes: Option<u64>) -> Self {
        let mut store = Self {
            disk: MemoryDisk::new(),
            earlier: MemoryDisk::new(),
            points: Arc::new(Mutex::new(FailurePoints::new(frequent_changes))),
            has_errors,
            is_stopped: false,
            had_error: false,
            log: VecDeque::new(),
            compacted: Index(0),
            operations: 0,
            operations_max: 0,
            start_operations_max: 0,
            starts: Vec::new(),
        };
        store.replace_disk(MemoryDisk::new());
        store
    }

    pub(super) fn disk(&self) -> MemoryDisk {
        self.disk.clone()
    }

    /// Logs a change, and draws the choices for a failure while it is made.
    pub(super) fn begin(&mut self, id: EntryId, change: &Change, changes: u64) -> Restart {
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
        let is_planned = draw.below((1 + changes / DENSE_CHANGES).pow(2)) == 0
            && !self.points().is_searching(changes);
        let planned = draw.below(self.operations_max + self.operations_max / 4 + 1);
        let restart = Restart {
            key,
            is_planned,
            is_certain: draw.percent(25),
            needs_image: draw.percent(25),
            prefers_old_program: draw.percent(50),
        };
        if draw.percent(20) {
            self.disk.set_capacity(None);
        }
        let failure = self.draw_failure(&mut draw, is_planned.then_some(planned));
        self.points().open(Some(changes + 1), failure, draw);
        restart
    }

    pub(super) fn keep_result(&mut self, reply: Option<R>, events: Option<Vec<(Bytes, Bytes)>>) {
        if let Some(last) = self.log.back_mut() {
            last.reply = reply;
            last.events = events;
        }
    }

    /// Notes that a change was made. If the power has failed, replaces the disk, and returns the moment in words.
    pub(super) fn end(&mut self, restart: Restart) -> Option<String> {
        let operations = self.disk.operations() - self.operations;
        self.operations_max = self.operations_max.max(operations);
        let point = self.points().close();
        let is_planned = restart.is_planned && (restart.is_certain || operations > 0);
        // A later write could repair the damage of an error that the store has ignored.
        let follows_error =
            operations > 0 && self.has_failed() && Draw::new(restart.key, 4).percent(40);
        if point.is_none() && !is_planned && !follows_error && !self.is_stopped {
            return None;
        }
        let error = self.take_error();
        if restart.needs_image {
            self.replace_disk(self.earlier.image());
            return Some("lost power before".into());
        }
        let losses = self.lose_power(point.as_ref(), Draw::new(restart.key, 1));
        Some(match point {
            Some(point) if !point.is_last() => {
                let place = point.text();
                format!("{error}lost power{losses} ({place}) in the middle of its writes for")
            }
            Some(point) => format!("{error}lost power{losses} ({}) after", point.text()),
            None => format!("{error}lost power{losses} after"),
        })
    }

    /// Lets a start fail, too. A start on an empty disk is spared: many databases do not survive an interrupted
    /// creation, and it has no data to lose.
    pub(super) fn begin_start(&mut self, restart: Restart) {
        let mut draw = Draw::new(restart.key, 2);
        self.operations = self.disk.operations();
        if self.disk.names().is_empty() {
            return;
        }
        let most = self.start_operations_max.max(self.operations_max);
        let planned = draw.percent(40).then(|| draw.below(most));
        let failure = self.draw_failure(&mut draw, planned);
        self.points().open(None, failure, draw);
    }

    /// If the power has failed during the start, replaces the disk, and returns the moment in words.
    pub(super) fn end_start(&mut self, restart: Restart) -> Option<String> {
        self.start_operations_max = self
            .start_operations_max
            .max(self.disk.operations() - self.operations);
        let point = self.points().close();
        if point.is_none() && !self.is_stopped {
            return None;
        }
        let error = self.take_error();
        let losses = self.lose_power(point.as_ref(), Draw::new(restart.key, 3));
        let place = point.map_or_else(String::new, |point| format!(" ({})", point.text()));
        Some(format!(
            "{error}lost power{losses} again while it started{place} and caught up to"
        ))
    }

    /// Whether the machine has got an error or a full disk since its start.
    pub(super) fn has_failed(&self) -> bool {
        self.points().error().is_some()
    }

    /// Whether the machine whose process has just ended had got an error.
    pub(super) const fn ended_with_error(&self) -> bool {
        self.is_stopped || self.had_error
    }

    /// Ends the process of a machine that has reported an error. Its destructors must not write.
    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        // The power fails now, and not at an earlier point.
        self.points().close();
        self.replace_disk(self.disk.image());
    }

    /// Ends the process for another program. After an error, only a power failure makes the disk show what it has.
    pub(super) fn stop_for_upgrade(&mut self) -> String {
        let error = self.take_error();
        if error.is_empty() {
            self.replace_disk(self.disk.image());
        } else {
            self.lose_power(None, Draw::new(self.operations, 5));
        }
        format!("{error}was upgraded after")
    }

    /// Returns the number of changes that would let the power fail at each of the store's operations, or `None`
    /// if it does not use the disk.
    pub(super) fn changes_wanted(&self) -> Option<u64> {
        // A store that has not written yet may have large batches, unless it has not even kept its disk.
        let unknown = self.disk.is_shared().then_some(u64::MAX);
        let wanted = self.points().changes_wanted(self.has_errors);
        wanted.or(unknown)
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.points().written_bytes
    }

    pub(super) fn note_writes(&self, coverage: &mut Coverage) {
        for (operation, is_interrupted) in self.points().operations() {
            coverage.note_write(operation, *is_interrupted);
        }
    }

    /// Returns the last starts as parts of a violation.
    pub(super) fn story(&self) -> String {
        let last = &self.starts[self.starts.len().saturating_sub(STARTS_TOLD)..];
        let error = self.points().error().map(|error| format!("got {error}"));
        last.iter()
            .chain(&error)
            .flat_map(|start| [PART, "the checker's store ", start])
            .collect()
    }

    /// Returns the changes after an entry, unless some have left the log.
    pub(super) fn changes_after(&self, index: Index) -> Option<impl Iterator<Item = &Logged<R>>> {
        let first = self.log.partition_point(|logged| logged.id.index <= index);
        (index >= self.compacted).then(|| self.log.range(first..))
    }

    fn points(&self) -> MutexGuard<'_, FailurePoints> {
        self.points.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn draw_failure(&self, draw: &mut Draw, planned: Option<u64>) -> Failure {
        if self.has_errors && draw.percent(50) {
            Failure::Error
        } else {
            Failure::Power(planned)
        }
    }

    /// Ends the errors of a machine that is going to start again. Returns the first words of its story.
    fn take_error(&mut self) -> String {
        self.is_stopped = false;
        let error = self.points().take_error();
        self.had_error = error.is_some();
        error.map_or_else(String::new, |error| format!("got {error}, "))
    }

    /// Replaces the disk by what is left after a power failure at a point, or now. Returns words for the files that
    /// have lost data.
    fn lose_power(&mut self, point: Option<&Point>, mut draw: Draw) -> String {
        let copy = point
            .filter(|point| !point.is_last())
            .and_then(|_| self.disk.take_copy());
        self.replace_disk(copy.unwrap_or_else(|| self.disk.image()));
        if let Some(point) = point {
            self.points().count_power_failure(point);
        }
        // The chances in percent that the first unsynced sector survives, and each later one.
        let chances: &[(u64, u64)] = if point.is_some_and(|point| point.can_tear) {
            &[
                (100, 0),
                (100, 0),
                (0, 100),
                (50, 50),
                (50, 50),
                (0, 0),
                (100, 100),
            ]
        } else {
            &[(0, 0), (0, 0), (50, 50), (100, 100)]
        };
        let (first, later) = draw.pick(chances);
        // The first choice is about the names of the files, and the others about sectors.
        let mut percents = [70, first].into_iter();
        let mut lengths = Draw::new(draw.number(), 0);
        let damaged = self.disk.lose_power_with(
            &mut || draw.percent(percents.next().unwrap_or(later)),
            &mut |_| lengths.percent(60),
        );
        self.earlier = self.disk.image();
        if damaged.is_empty() {
            return String::new();
        }
        format!(" and unsynced data of `{}`", damaged.join("`, `"))
    }

    /// Takes another disk. The last machine keeps the old one.
    fn replace_disk(&mut self, disk: MemoryDisk) {
        self.disk.set_injector(None);
        self.disk.set_capacity(None);
        disk.set_capacity(None);
        disk.set_injector(Some(self.points.clone()));
        self.disk = disk;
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
