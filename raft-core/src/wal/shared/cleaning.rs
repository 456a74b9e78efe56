//! Bounding the space: emptying the oldest segment, and asking replicas to compact.
//!
//! Invariant: a copy has no effect before the record that switches to its slot. A segment is removed only while every
//! record is synced, and only if it is the oldest one. Cleaning waits for no replica.

use alloc::vec::Vec;

use crate::types::{Index, ReplicaId};
use crate::wal::disk::{Disk, DiskError, unless_full};
use crate::wal::space::room::Room;

use super::format::{Operation, Slot, Write};
use super::store::{Places, Store, Usage};
use super::{SharedEvent, SharedWal};

/// Bytes copied by one step, unless more were written since the last one.
const STEP_BYTES: u64 = 1 << 20;
/// Size up to which small records are merged in a copy.
const MERGED_BYTES: u64 = 32 << 10;

/// Fruitless attempts to continue after which a copy may take the space of snapshots, because its replicas take none.
const FRUITLESS_MAX: u32 = 10;

/// The state of cleaning.
#[derive(Debug, Default)]
pub(super) struct Cleaner {
    /// The replicas that have entries in the oldest segment and are still to be copied, the next one last.
    queue: Vec<ReplicaId>,
    copy: Option<Copying>,
    /// The segment that was being written when this lap through the log began.
    lap_end: u64,
    /// Bytes that may still have to be copied in this lap, before any segment is free.
    pending: u64,
    /// Bytes that may be copied: one for each new byte.
    pub(super) credit: u64,
    /// The credit that the oldest segment needed when it was last examined.
    price: u64,
    /// Bytes written since the last step.
    news: u64,
    pub(super) copied: u64,
    /// Whether the last step found no space.
    is_blocked: bool,
    /// Whether to look for replicas that should compact.
    pub(super) wants_room: bool,
    /// Whether all replicas together retained more than three quarters of their limit after the last sync.
    is_crowded: bool,
    /// Whether the queue is small enough for the reserve.
    is_tiny: bool,
    /// The segment to which a copy was last appended, until it is complete.
    copied_to: Option<u64>,
    /// Attempts to continue on a full disk since the last compaction of a replica in the oldest segment.
    fruitless: u32,
    /// The replicas in the oldest segment when it was last examined.
    keepers: usize,
    /// The unused space that the last lap through the log has left, and that another one would not free.
    garbage_left: u64,
}

/// An incomplete copy of one replica's log.
#[derive(Debug)]
struct Copying {
    id: ReplicaId,
    slot: Slot,
    /// The first entry that is not copied.
    next: Index,
    places: Places,
}

impl Cleaner {
    /// Copies the entries from an index on again, because they were replaced.
    #[inline]
    pub(super) fn rewind(&mut self, id: ReplicaId, first: Index) {
        if let Some(copy) = self.copy.as_mut().filter(|copy| copy.id == id) {
            copy.next = copy.next.min(first);
        }
    }

    /// Returns whether an incomplete copy has records in a segment.
    pub(super) fn has_copied_to(&self, segment: u64) -> bool {
        self.copied_to == Some(segment)
    }

    /// Gives up the copy of a replica, if there is one.
    pub(super) fn abandon(&mut self, id: ReplicaId, usage: &mut Usage) {
        if let Some(mut copy) = self.copy.take_if(|copy| copy.id == id) {
            self.copied_to = None;
            copy.places.truncate(Index(0), usage);
        }
    }
}

impl<D: Disk> SharedWal<D> {
    /// Returns how many more bytes all replicas together may retain, so that a copy of everything fits into half
    /// of the log.
    #[inline]
    pub(super) fn unretained(&self) -> u64 {
        let segments = self.options.log_bytes_max / self.options.segment_bytes;
        (segments * self.files.usable_bytes() / 2).saturating_sub(self.files.retained)
    }

    /// Returns whether entries have to wait, because cleaning needs the rest of the space that the log may take.
    #[inline]
    pub(super) fn is_throttled(&self) -> bool {
        let limit = self.options.log_bytes_max / 2 * 3 + self.options.segment_bytes;
        let is_copying = !self.cleaner.queue.is_empty() && !self.cleaner.is_blocked;
        let is_cleaning = is_copying || (self.can_remove() && !self.files.is_stalled);
        is_cleaning && self.files.bytes + self.files.space_for(self.cleaner.pending) > limit
    }

    /// Credits cleaning with the space that was used since a position, including padding.
    pub(super) fn earn(&mut self, (segment, offset): (u64, u64)) {
        let (current, end) = self.position();
        let bytes = ((current - segment) * self.options.segment_bytes + end).saturating_sub(offset);
        self.cleaner.credit = (self.cleaner.credit + bytes).min(self.options.log_bytes_max);
        self.cleaner.news += bytes;
    }

    /// Asks the replicas that retain too much to compact, and on a full disk all that keep a sealed segment.
    ///
    /// A request may come at a time when the replica can do nothing. So it is repeated with every new segment, and with
    /// every fruitless attempt to continue.
    pub(super) fn ask_for_room(&mut self, has_news: bool) {
        let limit = self.unretained();
        let is_crowded = self.files.retained > 3 * limit;
        self.cleaner.wants_room |= is_crowded && !self.cleaner.is_crowded;
        self.cleaner.is_crowded = is_crowded;
        let is_stuck = !has_news && self.is_full() && !self.has_work();
        self.cleaner.fruitless = self.cleaner.fruitless.saturating_add(is_stuck.into());
        if !core::mem::take(&mut self.cleaner.wants_room) && !is_stuck {
            return;
        }
        let is_starved = self.files.is_starved;
        let current = self.position().0;
        let count = self.stores.len() as u64;
        // Stuck stores would raise the average above all that can compact.
        let compactable = self.files.retained - self.files.retained_by_stuck;
        for place in Vec::from_iter(self.stores.places()) {
            let store = &mut self.stores[place];
            let is_in_sealed = store.places.first().is_some_and(|it| it.segment < current);
            // Among many replicas of one size, none is large until almost no space is left for any of them.
            let crowds = is_crowded && store.places.bytes >= compactable / count;
            store.is_asked = store.is_large(limit) || crowds || (is_starved && is_in_sealed);
            if store.is_asked {
                self.notices
                    .push(SharedEvent::MakeRoom(store.id(self.head.boot)));
            }
        }
    }

    /// Does one step of background work. Returns whether there is more to do.
    pub(super) fn tidy(&mut self) -> Result<bool, DiskError> {
        let budget = STEP_BYTES.max(2 * core::mem::take(&mut self.cleaner.news));
        let mut more = self.remove_unneeded()?;
        let was_starved = self.files.is_starved;
        if self.unmeasured > self.stores.len() / 4 {
            self.start_record();
        }
        let filled = self.files.prepare(self.options.segment_bytes, Room::Whole);
        more |= unless_full(filled)?.unwrap_or(false);
        self.is_freed |= was_starved && !self.files.is_starved;
        self.cleaner.wants_room |= !was_starved && self.files.is_starved;
        self.plan();
        if self.cleaner.queue.is_empty() {
            return Ok(more);
        }
        self.cleaner.is_blocked = unless_full(self.clean(budget))?.is_none();
        Ok(more || !self.cleaner.is_blocked)
    }

    /// Removes the oldest segment if it is not needed, and further ones while the log is too large. Returns whether it did.
    pub(super) fn remove_unneeded(&mut self) -> Result<bool, DiskError> {
        let before = self.usage.oldest;
        while self.can_remove() && self.files.current.is_synced() {
            self.files.remove_oldest()?;
            self.usage.forget_oldest();
            self.cleaner.price = 0;
            if self.usage.oldest == self.cleaner.lap_end {
                self.cleaner.garbage_left = self.garbage();
            }
            let is_small = self.files.bytes <= self.options.log_bytes_max;
            if is_small && !self.files.is_starved {
                (self.cleaner.lap_end, self.cleaner.pending) = (0, 0);
                break;
            }
        }
        Ok(self.usage.oldest > before)
    }

    fn can_remove(&self) -> bool {
        self.usage.oldest < self.position().0 && !self.usage.is_oldest_needed()
    }

    /// Decides whether to empty the oldest segment, and finds the replicas that keep it.
    pub(super) fn plan(&mut self) {
        if !self.cleaner.queue.is_empty() {
            return;
        }
        let is_due = self.files.bytes > self.options.log_bytes_max
            && self.cleaner.credit >= self.cleaner.price;
        let oldest = self.usage.oldest;
        if !(self.files.is_starved || is_due) || oldest == self.position().0 || self.can_remove() {
            return;
        }
        let keepers = self.stores_from(oldest);
        let count = keepers.clone().count();
        self.cleaner.price = keepers.map(|store| store.places.bytes).sum();
        if core::mem::replace(&mut self.cleaner.keepers, count) != count {
            self.cleaner.fruitless = 0;
        }
        self.cleaner.is_tiny = self.files.is_starved && self.is_copy_tiny();
        let is_affordable = if self.files.is_starved {
            self.cleaner.is_tiny || (self.is_copy_useful(is_due) && self.has_space_for_copy())
        } else {
            self.cleaner.credit >= self.cleaner.price
        };
        if is_affordable {
            if self.cleaner.lap_end <= oldest {
                self.cleaner.lap_end = self.position().0;
            }
            let places = self.stores.values().map(|store| &store.places);
            let old = places.filter(|places| {
                places
                    .first()
                    .is_some_and(|it| it.segment < self.cleaner.lap_end)
            });
            self.cleaner.pending = old.map(|places| places.bytes).sum();
            let keepers = self.stores_from(oldest);
            self.cleaner.queue = keepers.map(|store| store.id(self.head.boot)).collect();
        }
    }

    /// Returns the stores whose first entry is in a segment.
    fn stores_from(&self, segment: u64) -> impl Iterator<Item = &Store> + Clone {
        let stores = self.stores.values();
        stores.filter(move |store| store.places.first().is_some_and(|it| it.segment == segment))
    }

    /// Returns the space in sealed segments that no retained entry needs.
    fn garbage(&self) -> u64 {
        let sealed = self.files.bytes - self.files.current.allocated;
        sealed.saturating_sub(self.files.space_for(self.files.retained))
    }

    /// Returns whether emptying the oldest segment frees much more than it takes, and takes little of the reserve.
    fn is_copy_tiny(&self) -> bool {
        let smaller = self.files.oldest_bytes().min(self.files.reserve_file_bytes);
        self.cleaner.price <= smaller / 8
    }

    /// Returns whether emptying the oldest segment leads to free space on a full disk.
    fn is_copy_useful(&mut self, is_due: bool) -> bool {
        let garbage = self.garbage();
        self.cleaner.garbage_left = self.cleaner.garbage_left.min(garbage);
        let is_in_lap = self.usage.oldest < self.cleaner.lap_end;
        is_due || is_in_lap || garbage >= self.cleaner.garbage_left + self.options.segment_bytes
    }

    /// Returns whether a full disk has space for the whole copy. One that is interrupted would free nothing.
    fn has_space_for_copy(&mut self) -> bool {
        // A replica may take its snapshot during the copy, and would then need the space twice.
        let leaves_snapshots = self.files.free_bytes() >= self.cleaner.price + self.files.retained;
        (leaves_snapshots || self.cleaner.fruitless >= FRUITLESS_MAX)
            && self.files.has_space_for(self.cleaner.price)
    }

    /// Copies about `budget` bytes.
    fn clean(&mut self, budget: u64) -> Result<(), DiskError> {
        let end = self.cleaner.copied + budget;
        while let Some(&id) = self
            .cleaner
            .queue
            .last()
            .filter(|_| self.cleaner.copied < end)
        {
            let first = self.store(id).and_then(|store| store.places.first());
            if first.is_none_or(|place| place.segment != self.usage.oldest) {
                // It was copied, compacted or deleted.
                self.cleaner.abandon(id, &mut self.usage);
                self.cleaner.queue.pop();
                continue;
            }
            let mut copy = self.cleaner.copy.take().unwrap_or_else(|| {
                let slot = self.head.next_slot;
                self.head.next_slot += 1;
                Copying {
                    id,
                    slot,
                    next: Index(0),
                    places: Places::default(),
                }
            });
            let is_done = self.copy_record(&mut copy);
            if is_done != Ok(true) {
                self.cleaner.copy = Some(copy);
            }
            is_done?;
        }
        Ok(())
    }

    /// Appends the next record of a copy. Returns whether that was the one that switches the slots.
    fn copy_record(&mut self, copy: &mut Copying) -> Result<bool, DiskError> {
        let Some(store) = self.stores.get(copy.id.group) else {
            unreachable!("the deletion of a store ends its copy");
        };
        let (first, last) = (
            copy.next.max(store.terms.base().index.next()),
            store.terms.last().index,
        );
        if first > last {
            return self.switch(copy).map(|()| true);
        }
        let merged = MERGED_BYTES.min(self.options.segment_bytes / 16);
        let entries = store.read_records(&mut self.files, first, last, merged)?;
        // A damaged record is copied as one without entries, so it stays damaged and keeps no segment.
        let after_damage = || {
            store
                .places
                .find(first)
                .and_then(|(_, next)| next)
                .unwrap_or(last.next())
        };
        let next = entries
            .last()
            .map_or_else(after_damage, |entry| entry.id.index.next());
        let write = Write {
            slot: copy.slot,
            first,
            ..Write::default()
        };
        let room = match self.cleaner.is_tiny {
            true => Room::Urgent,
            false => Room::Scarce,
        };
        let place = self.record(&write, &entries, room)?;
        self.cleaner.copied_to = Some(place.segment);
        copy.places.push(place, &mut self.usage);
        copy.next = next;
        let size = u64::from(place.size);
        self.cleaner.copied += size;
        self.cleaner.credit = self.cleaner.credit.saturating_sub(size);
        self.cleaner.pending = self.cleaner.pending.saturating_sub(size);
        Ok(false)
    }

    fn switch(&mut self, copy: &mut Copying) -> Result<(), DiskError> {
        let write = Write::of(copy.slot, Operation::Switch(copy.id.group));
        self.record(&write, &[], Room::Urgent)?;
        self.cleaner.copied_to = None;
        let Some(store) = self.stores.get_mut(copy.id.group) else {
            unreachable!("only a store that exists is copied");
        };
        copy.places.trim(&store.terms, &mut self.usage);
        let before = store.places.bytes;
        store.places.truncate(Index(0), &mut self.usage);
        store.places = core::mem::take(&mut copy.places);
        store.slot = copy.slot;
        self.files.note_resized(store, before);
        Ok(())
    }
}
