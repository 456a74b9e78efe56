//! The shared log: the stores of many replicas in one chain of segments, with one sync for all.
//!
//! Read first: `docs/shared-log-format.md`.
//!
//! A write goes through `tasks.rs`, which decides whether it has to wait, and `appending.rs`, which
//! finds a segment for it, to `files/`. `store.rs` has the state of each replica in memory, and
//! `places.rs` the positions of its records. `cleaning.rs` frees old segments.
//!
//! A *round* is one call of `sync` and one of `maintain`. The log is *stalled* while the disk has no space for records that are
//! appended already; it appends no others then.
//!
//! Invariant: the newest segment alone says which stores exist, and holds all their state except the contents of
//! entries. Older segments only supply entries, and only for the slots that this state names.

mod appending;
mod cleaning;
mod files;
pub(super) mod format;
mod interface;
pub(super) mod loading;
mod places;
mod prefetch;
mod reading;
mod recovery;
mod retention;
mod review;
pub(super) mod store;
mod tasks;
mod unreadable;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::fmt;

use crate::collections::group_map::GroupMap;
use crate::primitives::{Boot, ReplicaId};
use crate::wal::disk::{Disk, DiskError, unless_full};
use crate::wal::segments::stats::WalStats;

use self::cleaning::Cleaner;
use self::files::Files;
use self::format::Head;
pub use self::interface::{SharedEvent, SharedSpace, SharedTask, SharedWalOptions};
use self::places::Usage;
use self::reading::QueuedRead;
use self::review::Errors;
pub use self::review::SharedReview;
use self::store::Store;
use self::tasks::{QueuedTask, Waiting};

/// The log of all replicas of a host.
///
/// [`push`](Self::push) any number of tasks, then call [`sync`](Self::sync) and [`maintain`](Self::maintain), and pass
/// their events on. Repeat that at once while [`has_work`](Self::has_work) or `maintain` returns true, and from time to
/// time while [`is_delayed`](Self::is_delayed) does. [`review`](Self::review) decides what follows from their errors.
pub struct SharedWal<D: Disk> {
    files: Files<D>,
    options: SharedWalOptions,
    head: Head,
    stores: GroupMap<Store>,
    usage: Usage,
    /// The number of records that have changed the size of the start record since the reserve was sized for it.
    unmeasured: usize,
    tasks: VecDeque<QueuedTask>,
    reads: VecDeque<QueuedRead>,
    /// The replicas whose tasks wait for space, or that have not yet been told that there is space again.
    waiting: BTreeMap<ReplicaId, Waiting>,
    /// Whether space was freed since the waiting tasks were last tried.
    is_freed: bool,
    /// Whether [`SharedWal::write`] has appended records since the last sync.
    has_written: bool,
    /// Events that are true after the next sync.
    unsynced: Vec<SharedEvent>,
    /// Events that need no sync.
    notices: Vec<SharedEvent>,
    cleaner: Cleaner,
    errors: Errors,
}

/// A position in the log.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Position {
    /// The number of the segment.
    segment: u64,
    offset: u64,
}

impl<D: Disk> SharedWal<D> {
    /// Returns the number of this start, which is part of the id of every replica.
    pub const fn boot(&self) -> Boot {
        self.head.boot
    }

    /// Queues a task. For [`SharedTask::Open`], only the group in the id counts. Tasks of a replica that does not exist are
    /// ignored.
    #[inline]
    pub fn push(&mut self, id: ReplicaId, task: SharedTask) {
        self.tasks.push_back(QueuedTask { id, task });
    }

    /// Writes all tasks that have space to the disk, without a sync.
    ///
    /// # Errors
    ///
    /// As [`SharedWal::sync`].
    ///
    /// # Panics
    ///
    /// As [`SharedWal::sync`].
    pub fn write(&mut self) -> Result<(), DiskError> {
        self.files.check_failed()?;
        let before = self.position();
        self.perform_all()?;
        self.has_written |= self.position() != before;
        self.earn_credit(before);

        // A full disk is no error here: the next sync tries again, and tells the replicas.
        unless_full(self.files.flush())?;
        Ok(())
    }

    /// Makes all tasks that have space durable, with one sync for each 8 MiB, and answers some reads.
    ///
    /// # Errors
    ///
    /// The error of the disk; a full disk causes events instead. No task is lost, and the call may be repeated unless
    /// [`SharedWal::has_failed`]. The events that were added are valid.
    ///
    /// # Panics
    ///
    /// If a task does not fit its store: a write that leaves a gap or lowers the term, a compaction that no snapshot
    /// covers, or a new store with entries.
    pub fn sync(&mut self, events: &mut Vec<SharedEvent>) -> Result<(), DiskError> {
        self.files.check_failed()?;
        let synced = self
            .sync_tasks(events)
            .and_then(|()| self.answer_reads(events));
        // `review` decides what follows from an error.
        self.errors.of_sync = synced.clone().err();
        synced
    }

    /// Does one short step of preparing the next segment or of cleaning. Returns whether there is more to do at once.
    ///
    /// # Errors
    ///
    /// As [`SharedWal::sync`].
    pub fn maintain(&mut self, events: &mut Vec<SharedEvent>) -> Result<bool, DiskError> {
        self.files.check_failed()?;
        let more = self.do_background_work();
        // `review` decides what follows from an error.
        self.errors.of_maintenance = more.clone().err();
        events.append(&mut self.notices);
        more
    }

    /// Returns whether [`SharedWal::sync`] and [`SharedWal::maintain`] can make progress now.
    pub fn has_work(&self) -> bool {
        // A stalled log gets no further until the disk has space, so it is only tried from time to time.
        let has_unsynced = !self.files.current.is_synced() || !self.unsynced.is_empty();
        let can_sync = has_unsynced && !self.files.is_stalled;
        let can_retry = self.is_freed && !self.waiting.is_empty();
        let has_queued =
            !self.tasks.is_empty() || !self.reads.is_empty() || !self.notices.is_empty();
        can_sync || can_retry || has_queued
    }

    /// Returns whether some replica waits for space: on the disk, or within the limit for the entries that it retains.
    pub fn is_full(&self) -> bool {
        self.files.is_stalled || !self.waiting.is_empty()
    }

    /// Returns whether some replica, the reserve or the next segment waits for space.
    pub fn is_delayed(&self) -> bool {
        self.is_full() || self.files.is_short_of_space()
    }

    /// Records on the disk that everything is synced, if it is. See [`Wal::rest`](crate::wal::Wal::rest).
    ///
    /// # Errors
    ///
    /// The error of the disk, after which the log refuses all operations. A full disk is not an error.
    pub fn rest(&mut self) -> Result<(), DiskError> {
        self.files.check_failed()?;
        self.files.rest()
    }

    /// Closes the log: syncs all tasks that have space and records that they are synced.
    ///
    /// # Errors
    ///
    /// The error of the disk; everything that was synced before stays.
    pub fn close(mut self) -> Result<(), DiskError> {
        self.write()?;
        self.files.sync()?;
        self.files.close()
    }

    /// Returns whether the log refuses all operations because the contents of the disk are unknown. A restart recovers
    /// the log.
    pub const fn has_failed(&self) -> bool {
        self.files.failed.is_some()
    }

    /// Returns the counters of this log since it was opened.
    #[doc(hidden)]
    pub const fn stats(&self) -> WalStats {
        self.files.stats
    }

    /// Returns the space that the log takes.
    #[doc(hidden)]
    pub fn space(&self) -> SharedSpace {
        SharedSpace {
            file_bytes: self.files.bytes + self.files.spare_bytes(),
            reserve_bytes: self.files.reserve.bytes(),
            retained_bytes: self.files.retained,
            copied_bytes: self.cleaner.copied_bytes,
        }
    }

    /// Appends the tasks that have space, syncs them, and adds the events that are true afterwards.
    fn sync_tasks(&mut self, events: &mut Vec<SharedEvent>) -> Result<(), DiskError> {
        let before = self.position();
        self.perform_all()?;
        let has_appended = core::mem::take(&mut self.has_written) || self.position() != before;

        let is_synced = unless_full(self.files.sync())?.is_some();
        if is_synced {
            self.release_unsynced(events);
            self.report_available();
        } else {
            // The records and their events stay, and the next call tries the sync again.
            self.report_stall();
        }

        // Cleaning may copy as much as was written. This comes after the sync, because its padding counts, too.
        if has_appended {
            self.earn_credit(before);
        }
        self.ask_for_room(has_appended);
        events.append(&mut self.notices);
        Ok(())
    }

    /// Moves the events that have waited for a sync to the end of `events`.
    #[inline]
    fn release_unsynced(&mut self, events: &mut Vec<SharedEvent>) {
        if events.is_empty() {
            // Swapping saves copying an event for each write. The vector that the log gets in return has space for as many again.
            events.reserve(self.unsynced.len());
            core::mem::swap(events, &mut self.unsynced);
        } else {
            events.append(&mut self.unsynced);
        }
    }

    /// Returns the position of the next record.
    const fn position(&self) -> Position {
        Position {
            segment: self.current_segment(),
            offset: self.files.current.end,
        }
    }

    /// Returns the number of the segment that is being written.
    const fn current_segment(&self) -> u64 {
        self.files.current.seed.number
    }

    /// Returns the store of a replica, or `None` if that was deleted, even if its group has a later one.
    #[inline]
    fn store(&self, id: ReplicaId) -> Option<&Store> {
        let store = self.stores.get(id.group)?;
        (store.id(self.head.boot) == id).then_some(store)
    }
}

impl<D: Disk> fmt::Debug for SharedWal<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("SharedWal");
        fields
            .field("boot", &self.head.boot)
            .field("stores", &self.stores.len());
        fields.field("space", &self.space()).finish_non_exhaustive()
    }
}
