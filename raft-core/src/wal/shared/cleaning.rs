//! Bounding the space: emptying the oldest segment, and asking replicas to compact.
//!
//! Read first: "Space" and "A full disk" in `docs/shared-log-format.md`.
//!
//! Cleaning empties the oldest segment. For each store with entries there, it copies the whole retained log to the end of the
//! shared log, under a new slot, and then switches the store to that slot. A *pass* empties all segments that were sealed when
//! it began. Copies are paid with *credit*: one byte for each byte that was written.
//!
//! There are two kinds of lack of space, and either can occur without the other:
//!
//! - The disk is *short of space* (`is_short_of_space`) while it has none for the reserve and the next whole segment. Commands
//!   may still fit into the current one. The reserve is a set of small files, which become segments for urgent records then.
//! - Replicas *wait for space* (`is_full`) after `StorageFull`: the disk has refused a write, or their stores retain too much.
//!
//! A store *retains* the entries that it has not compacted. It is *stuck* if its replica cannot take a snapshot.
//!
//! Invariant: a copy has no effect before the record that switches to its slot. A segment is removed only while every
//! record is synced, and only if it is the oldest one. Cleaning waits for no replica.

use alloc::vec::Vec;

use crate::primitives::{Index, ReplicaId};
use crate::wal::disk::{Disk, DiskError, unless_full};
use crate::wal::space::room::Room;

use super::format::{Operation, Slot, Write};
use super::places::{Places, Usage};
use super::store::Store;
use super::{Position, SharedEvent, SharedWal};

/// Bytes copied by one step, unless more were written since the last one. The next sync waits for the step.
const STEP_BYTES: u64 = 1 << 20;
/// A step may copy this many times the bytes written since the last one, so that cleaning gains on the writes.
const CATCH_UP_FACTOR: u64 = 2;
/// Size up to which small records are merged in a copy. A read of one entry reads its whole record.
const MERGED_BYTES: u64 = 32 << 10;
/// Merging also ends at this part of a segment. A record that takes more than half of a segment gets a larger one, and copies
/// should not enlarge the segments of a log with a tiny `segment_bytes`.
const MERGED_DIVISOR: u64 = 16;
/// Fruitless syncs after which a copy may take the space of snapshots. Each has asked for them, so the replicas take none.
const FRUITLESS_MAX: u32 = 10;
/// The log is crowded when it retains this many times as much as is left of its limit: at three quarters of the limit. Many
/// small replicas need the last quarter for the time that their snapshots take.
const CROWDED_RATIO: u64 = 3;
/// Copies are tiny if they take at most this part of the segment that they free, and of a file of the reserve.
///
/// Tiny copies are made without a check of the free space, and may use the reserve. So they have to free much more than they
/// take, and leave most of such a file to votes.
const TINY_DIVISOR: u64 = 8;
/// The reserve is sized again after more changes than this part of the number of stores. Sizing encodes every store, so each
/// change pays for a few of them.
const UNMEASURED_DIVISOR: usize = 4;

/// The state of cleaning.
#[derive(Debug, Default)]
pub(super) struct Cleaner {
    /// The replicas that have entries in the oldest segment and are still to be copied, the next one last.
    queue: Vec<ReplicaId>,
    /// The incomplete copy of the last replica in the queue.
    copy: Option<Copying>,
    /// The segment that was being written when this pass began, or zero.
    pass_end: u64,
    /// Bytes that may still have to be copied in this pass, before any segment is free.
    pending_bytes: u64,
    /// Bytes that may be copied: one for each new byte.
    pub(super) credit: u64,
    /// The bytes that have to be copied to empty the oldest segment, as of when it was last examined.
    price: u64,
    /// Bytes written since the last step.
    new_bytes: u64,
    /// Bytes copied since the log was opened.
    pub(super) copied_bytes: u64,
    /// Whether the last step of copying found no space.
    is_blocked: bool,
    /// Whether the next sync looks for replicas that should compact.
    pub(super) wants_room: bool,
    /// Whether all replicas together retained more than three quarters of their limit after the last sync.
    is_crowded: bool,
    /// Whether the disk is short of space, and the copies of the queue are small enough for the reserve.
    is_tiny: bool,
    /// The segment to which a copy was last appended, until it is complete.
    copied_to: Option<u64>,
    /// Fruitless syncs since `stores_in_oldest` last changed: they appended nothing, although replicas waited for space.
    fruitless_attempts: u32,
    /// The number of stores with entries in the oldest segment when it was last examined.
    stores_in_oldest: usize,
    /// The unused space that the last pass has left, and that another one would not free.
    garbage_left: u64,
}

/// An incomplete copy of one replica's log.
#[derive(Debug)]
struct Copying {
    id: ReplicaId,
    /// The new slot, under which the copy is written.
    slot: Slot,
    /// The first entry that is not copied, or zero at first.
    next: Index,
    /// The records of the copy so far.
    places: Places,
}

/// The state of a copy after one of its records.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyProgress {
    Incomplete,
    /// The store uses the copy from now on.
    Switched,
}

/// The state of the whole log that decides which stores are asked to compact.
struct Pressure {
    /// How many more bytes all stores together may retain.
    unretained: u64,
    is_crowded: bool,
    /// The bytes that the stores retain, except those that cannot compact.
    compactable_bytes: u64,
    store_count: u64,
    is_short_of_space: bool,
    current_segment: u64,
}

impl Pressure {
    /// Returns whether to ask the replica of a store for a snapshot and a compaction.
    fn should_ask(&self, store: &Store) -> bool {
        // The store is on the way to its own limit.
        if store.is_large(self.unretained) {
            return true;
        }
        // Among many replicas of one size, none is large until almost no space is left for any of them. So all from the average
        // on are asked. Stuck stores do not add to it: they would raise it above all that can compact.
        if self.is_crowded && store.places.bytes >= self.compactable_bytes / self.store_count {
            return true;
        }
        // While the disk is short of space, even one entry matters if it keeps a sealed segment from being removed.
        self.is_short_of_space && store.places.begins_before(self.current_segment)
    }
}

impl Cleaner {
    /// Notes that a replica has written entries from `first` on. If its copy has passed that index, the copy goes back there,
    /// because those entries were replaced.
    #[inline]
    pub(super) fn rewind(&mut self, id: ReplicaId, first: Index) {
        if let Some(copy) = &mut self.copy
            && copy.id == id
        {
            copy.next = copy.next.min(first);
        }
    }

    /// Returns whether the latest record of an incomplete copy is in this segment.
    pub(super) fn has_copied_to(&self, segment: u64) -> bool {
        self.copied_to == Some(segment)
    }

    /// Gives up the copy of a replica, if there is one. Its records keep no segment any more.
    pub(super) fn abandon(&mut self, id: ReplicaId, usage: &mut Usage) {
        if let Some(mut copy) = self.copy.take_if(|copy| copy.id == id) {
            self.copied_to = None;
            copy.places.clear(usage);
        }
    }

    /// Accounts for a record of a copy.
    const fn charge(&mut self, bytes: u64) {
        self.copied_bytes += bytes;
        // Copies need no credit while the disk is short of space, and a log may grow while it is copied.
        self.credit = self.credit.saturating_sub(bytes);
        self.pending_bytes = self.pending_bytes.saturating_sub(bytes);
    }
}

impl<D: Disk> SharedWal<D> {
    /// Returns how many more bytes all replicas together may retain, so that a copy of everything fits into half
    /// of the log.
    #[inline]
    pub(super) fn unretained(&self) -> u64 {
        let segments = self.options.log_bytes_max / self.options.segment_bytes;
        let retained_max = segments * self.files.usable_bytes() / 2;
        retained_max.saturating_sub(self.files.retained)
    }

    /// Returns whether entries have to wait, because cleaning needs the rest of the space that the log may take.
    /// Their tasks then stay queued, without `StorageFull`.
    #[inline]
    pub(super) fn is_throttled(&self) -> bool {
        // Entries wait only for cleaning that makes progress. Otherwise they could wait for ever.
        let is_copying = !self.cleaner.queue.is_empty() && !self.cleaner.is_blocked;
        let is_cleaning = is_copying || (self.is_oldest_unneeded() && !self.files.is_stalled);
        if !is_cleaning {
            return false;
        }

        // Cleaning begins at `log_bytes_max`, and its copies take up to half as much again.
        let file_bytes_max = self.options.log_bytes_max / 2 * 3 + self.options.segment_bytes;
        let after_copies = self.files.bytes + self.files.space_for(self.cleaner.pending_bytes);
        after_copies > file_bytes_max
    }

    /// Credits cleaning with the space that was used since a position, including padding.
    pub(super) fn earn_credit(&mut self, since: Position) {
        let now = self.position();
        // Each segment counts with the usual size, although it may be smaller or larger.
        let segments = now.segment - since.segment;
        let end = segments * self.options.segment_bytes + now.offset;
        let bytes = end.saturating_sub(since.offset);

        // No pass copies more than the log may hold.
        self.cleaner.credit = (self.cleaner.credit + bytes).min(self.options.log_bytes_max);
        self.cleaner.new_bytes += bytes;
    }

    /// Asks replicas to compact, with `MakeRoom`, if there is an occasion for that. It is called after each sync, even one that
    /// had no space; `has_appended` says whether there were new records since the one before.
    ///
    /// A request may come at a time when the replica can do nothing. So it is repeated with every new segment, and with
    /// every fruitless sync.
    pub(super) fn ask_for_room(&mut self, has_appended: bool) {
        let unretained = self.unretained();
        let is_crowded = self.files.retained > CROWDED_RATIO * unretained;
        let has_become_crowded = is_crowded && !self.cleaner.is_crowded;
        self.cleaner.is_crowded = is_crowded;

        // Replicas wait for space, and neither this round nor the next one changes that.
        let is_fruitless = !has_appended && self.is_full() && !self.has_work();
        if is_fruitless {
            self.cleaner.fruitless_attempts = self.cleaner.fruitless_attempts.saturating_add(1);
        }

        // Looking at all stores is too costly for every sync.
        let was_wanted = core::mem::take(&mut self.cleaner.wants_room);
        if !(was_wanted || has_become_crowded || is_fruitless) {
            return;
        }

        let pressure = Pressure {
            unretained,
            is_crowded,
            compactable_bytes: self.files.retained - self.files.retained_by_stuck,
            store_count: self.stores.len() as u64,
            is_short_of_space: self.files.is_short_of_space(),
            current_segment: self.current_segment(),
        };
        for key in Vec::from_iter(self.stores.slot_indexes()) {
            let store = &mut self.stores[key];
            store.is_asked = pressure.should_ask(store);
            if store.is_asked {
                self.notices
                    .push(SharedEvent::MakeRoom(store.id(self.head.boot)));
            }
        }
    }

    /// Does one step of each kind of background work: removing segments, preparing the next one, and copying. Returns whether
    /// there may be more to do at once. It is the work of `maintain`, which the driver calls after each sync.
    pub(super) fn do_background_work(&mut self) -> Result<bool, DiskError> {
        let new_bytes = core::mem::take(&mut self.cleaner.new_bytes);
        let budget = STEP_BYTES.max(CATCH_UP_FACTOR * new_bytes);

        // Removal comes first, because it may supply the next segment or the space for it.
        let has_removed = self.remove_unneeded()?;
        let is_preparing = self.prepare_next_segment()?;

        self.plan_cleaning();
        if self.cleaner.queue.is_empty() {
            return Ok(has_removed || is_preparing);
        }
        let has_copied = unless_full(self.copy_queued(budget))?.is_some();
        self.cleaner.is_blocked = !has_copied;
        Ok(has_removed || is_preparing || has_copied)
    }

    /// Does one step of preparing the reserve and the next segment. Returns whether there is more to do, and space for it.
    fn prepare_next_segment(&mut self) -> Result<bool, DiskError> {
        if self.unmeasured > self.stores.len() / UNMEASURED_DIVISOR {
            self.resize_reserve();
        }

        let was_short = self.files.is_short_of_space();
        let prepared = self.files.prepare(self.options.segment_bytes, Room::Whole);
        let has_more = unless_full(prepared)?.unwrap_or(false);
        let is_short = self.files.is_short_of_space();

        if was_short && !is_short {
            // The tasks that wait may have space now.
            self.is_freed = true;
        } else if is_short && !was_short {
            // Compactions may free segments before the current one is used up.
            self.cleaner.wants_room = true;
        }
        Ok(has_more)
    }

    /// Removes the oldest segment if it is not needed, and further ones while the log is too large or the disk is short of space.
    /// Returns whether it removed any.
    pub(super) fn remove_unneeded(&mut self) -> Result<bool, DiskError> {
        let oldest_before = self.usage.oldest;
        // The record that has made the segment unneeded could be lost in a crash until it is synced.
        while self.is_oldest_unneeded() && self.files.current.is_synced() {
            self.files.remove_oldest()?;
            self.usage.forget_oldest();
            // The price was that of the removed segment.
            self.cleaner.price = 0;
            if self.usage.oldest == self.cleaner.pass_end {
                self.cleaner.garbage_left = self.garbage();
            }

            let is_within_bound = self.files.bytes <= self.options.log_bytes_max;
            if is_within_bound && !self.files.is_short_of_space() {
                // Nothing has to be cleaned any more, so the pass ends early.
                self.cleaner.pass_end = 0;
                self.cleaner.pending_bytes = 0;
                break;
            }
        }
        Ok(self.usage.oldest > oldest_before)
    }

    /// Returns whether the oldest segment is sealed, and neither a store nor a copy has entries in it.
    fn is_oldest_unneeded(&self) -> bool {
        self.usage.oldest < self.current_segment() && !self.usage.is_oldest_needed()
    }

    /// Decides whether to empty the oldest segment. If so, it queues the replicas that have entries there.
    ///
    /// It runs in each background step, which then copies for the queue. It also runs after each new segment of a log above
    /// `log_bytes_max`, so that `is_throttled` sees the queue in the middle of a batch of writes.
    pub(super) fn plan_cleaning(&mut self) {
        // The last plan is not carried out yet.
        if !self.cleaner.queue.is_empty() {
            return;
        }
        // Examining the segment visits all stores. So that waits until the credit covers the price that was found last.
        let is_due = self.files.bytes > self.options.log_bytes_max
            && self.cleaner.credit >= self.cleaner.price;
        let is_short_of_space = self.files.is_short_of_space();
        if !is_due && !is_short_of_space {
            return;
        }
        // The current segment cannot be removed, and an unneeded one takes no copies.
        if self.usage.oldest == self.current_segment() || self.is_oldest_unneeded() {
            return;
        }

        self.examine_oldest();
        self.cleaner.is_tiny = is_short_of_space && self.is_copy_tiny();
        let is_affordable = if is_short_of_space {
            // Little is written while the disk is short of space, so no credit would come.
            self.cleaner.is_tiny || (self.is_copy_useful(is_due) && self.has_space_for_copy())
        } else {
            self.cleaner.credit >= self.cleaner.price
        };
        if is_affordable {
            self.queue_copies();
        }
    }

    /// Finds the price of the oldest segment: the size of the whole logs of all stores with entries in it.
    fn examine_oldest(&mut self) {
        let mut store_count = 0;
        let mut price = 0;
        for store in self.stores_in_oldest() {
            store_count += 1;
            price += store.places.bytes;
        }
        self.cleaner.price = price;

        // A change shows that stores still leave the segment, so it is worth waiting for the snapshots of the others.
        if store_count != self.cleaner.stores_in_oldest {
            self.cleaner.stores_in_oldest = store_count;
            self.cleaner.fruitless_attempts = 0;
        }
    }

    /// Queues the replicas with entries in the oldest segment, and begins a pass unless one is under way.
    fn queue_copies(&mut self) {
        if !self.is_in_pass() {
            self.cleaner.pass_end = self.current_segment();
        }

        let pass_end = self.cleaner.pass_end;
        let all = self.stores.values();
        let in_pass = all.filter(|store| store.places.begins_before(pass_end));
        self.cleaner.pending_bytes = in_pass.map(|store| store.places.bytes).sum();

        let ids = self
            .stores_in_oldest()
            .map(|store| store.id(self.head.boot));
        self.cleaner.queue = ids.collect();
    }

    /// Returns whether a pass has begun, and has not yet removed all of its segments.
    const fn is_in_pass(&self) -> bool {
        self.usage.oldest < self.cleaner.pass_end
    }

    /// Returns the stores whose first entry is in the oldest segment.
    fn stores_in_oldest(&self) -> impl Iterator<Item = &Store> {
        let oldest = self.usage.oldest;
        let all = self.stores.values();
        all.filter(move |store| store.places.first_segment() == Some(oldest))
    }

    /// Returns the space in sealed segments that no retained entry needs.
    fn garbage(&self) -> u64 {
        let sealed_bytes = self.files.bytes - self.files.current.allocated;
        sealed_bytes.saturating_sub(self.files.space_for(self.files.retained))
    }

    /// Returns whether emptying the oldest segment frees much more than it takes, and takes little of the reserve.
    fn is_copy_tiny(&self) -> bool {
        let smaller = self.files.oldest_bytes().min(self.files.reserve_file_bytes);
        self.cleaner.price <= smaller / TINY_DIVISOR
    }

    /// Returns whether emptying the oldest segment leads to free space on a disk that is short of it. It counts as useful in any
    /// case if cleaning `is_due` by the size of the log.
    fn is_copy_useful(&mut self, is_due: bool) -> bool {
        // Garbage that has gone since the last pass must not hide new garbage.
        let garbage = self.garbage();
        self.cleaner.garbage_left = self.cleaner.garbage_left.min(garbage);

        // A new pass has to free at least one segment, or a log without garbage would be copied again and again. One
        // that has begun goes on, because the garbage may be in its later segments.
        let frees_segment = garbage >= self.cleaner.garbage_left + self.options.segment_bytes;
        is_due || self.is_in_pass() || frees_segment
    }

    /// Returns whether a disk that is short of space has enough for all copies out of the oldest segment. Only a part of them
    /// would free nothing.
    fn has_space_for_copy(&mut self) -> bool {
        // A replica may take its snapshot during the copy, and would then need the space twice.
        let price = self.cleaner.price;
        let leaves_snapshots = self.files.free_bytes() >= price + self.files.retained;
        let expects_no_snapshot = self.cleaner.fruitless_attempts >= FRUITLESS_MAX;
        (leaves_snapshots || expects_no_snapshot) && self.files.has_space_for(price)
    }

    /// Copies the logs of the queued replicas, one after the other, until the queue is empty or about `budget` bytes are written.
    fn copy_queued(&mut self, budget: u64) -> Result<(), DiskError> {
        let copied_bytes_max = self.cleaner.copied_bytes + budget;
        while self.cleaner.copied_bytes < copied_bytes_max
            && let Some(&id) = self.cleaner.queue.last()
        {
            let first_segment = self
                .store(id)
                .and_then(|store| store.places.first_segment());
            if first_segment != Some(self.usage.oldest) {
                // It was copied, compacted or deleted.
                self.cleaner.abandon(id, &mut self.usage);
                self.cleaner.queue.pop();
                continue;
            }

            let mut copy = match self.cleaner.copy.take() {
                Some(copy) => copy,
                None => self.begin_copy(id),
            };
            let progress = self.copy_record(&mut copy);
            // An error does not end the copy: the next step goes on with it.
            if progress != Ok(CopyProgress::Switched) {
                self.cleaner.copy = Some(copy);
            }
            progress?;
        }
        Ok(())
    }

    /// Returns an empty copy of a replica's log, in a slot that was never used.
    fn begin_copy(&mut self, id: ReplicaId) -> Copying {
        let slot = self.head.next_slot;
        self.head.next_slot += 1;
        Copying {
            id,
            slot,
            next: Index(0),
            places: Places::default(),
        }
    }

    /// Appends the next record of a copy: one with further entries, or the switch if all are copied.
    fn copy_record(&mut self, copy: &mut Copying) -> Result<CopyProgress, DiskError> {
        let Some(store) = self.stores.get(copy.id.group) else {
            unreachable!("the deletion of a store ends its copy");
        };
        // The replica goes on during the copy, so both ends of its log may have moved.
        let first = copy.next.max(store.terms.base().index.next());
        let last = store.terms.last().index;
        if first > last {
            self.switch_to_copy(copy)?;
            return Ok(CopyProgress::Switched);
        }

        let merged_bytes = MERGED_BYTES.min(self.options.segment_bytes / MERGED_DIVISOR);
        let entries = store.read_records(&mut self.files, first, last, merged_bytes)?;
        let next = match entries.last() {
            Some(entry) => entry.id.index.next(),
            // A damaged record is copied as one without entries, so it stays damaged and keeps no segment. The copy goes on with
            // the record after it.
            None => {
                let damaged = store.places.find(first);
                damaged
                    .and_then(|found| found.next_first)
                    .unwrap_or(last.next())
            }
        };

        // A tiny copy may use the reserve, because it frees much more than it takes. Others may take only free space.
        let room = if self.cleaner.is_tiny {
            Room::Urgent
        } else {
            Room::Scarce
        };
        let place = self.record(&Write::of_entries(copy.slot, first), &entries, room)?;

        copy.places.push(place, &mut self.usage);
        copy.next = next;
        self.cleaner.copied_to = Some(place.segment);
        self.cleaner.charge(u64::from(place.size));
        Ok(CopyProgress::Incomplete)
    }

    /// Appends the record that gives a complete copy to its store, and releases the store's old records.
    fn switch_to_copy(&mut self, copy: &mut Copying) -> Result<(), DiskError> {
        // The record is urgent: without it, the whole copy frees nothing.
        let write = Write::of_operation(copy.slot, Operation::Switch(copy.id.group));
        self.record(&write, &[], Room::Urgent)?;
        self.cleaner.copied_to = None;

        let Some(store) = self.stores.get_mut(copy.id.group) else {
            unreachable!("only a store that exists is copied");
        };
        // The replica may have compacted entries after they were copied.
        copy.places.trim(&store.terms, &mut self.usage);

        let bytes_before = store.places.bytes;
        store.places.clear(&mut self.usage);
        store.places = core::mem::take(&mut copy.places);
        store.slot = copy.slot;
        self.files.note_resized(store, bytes_before);
        Ok(())
    }
}
