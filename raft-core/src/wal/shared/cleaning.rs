//! Bounding the space: emptying the oldest segment, and asking replicas to compact.
//!
//! Invariant: a copy has no effect before the record that switches to its slot. A segment is removed only while every
//! record is synced, and only if it is the oldest one. Cleaning waits for no replica.

use alloc::vec::Vec;

use crate::types::{Index, ReplicaId};
use crate::wal::{Disk, DiskError};

use super::files::Need;
use super::format::{Operation, Slot, Write};
use super::store::{Places, Usage};
use super::{SharedEvent, SharedWal, unless_full};

/// Bytes copied by one step, unless more were written since the last one.
const STEP_BYTES: u64 = 1 << 20;
/// Size up to which small records are merged in a copy.
const MERGED_BYTES: u64 = 32 << 10;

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
    pub(super) fn rewind(&mut self, id: ReplicaId, first: Index) {
        if let Some(copy) = self.copy.as_mut().filter(|copy| copy.id == id) {
            copy.next = copy.next.min(first);
        }
    }

    /// Gives up the copy of a replica, if there is one.
    pub(super) fn abandon(&mut self, id: ReplicaId, usage: &mut Usage) {
        if let Some(mut copy) = self.copy.take_if(|copy| copy.id == id) {
            copy.places.truncate(Index(0), usage);
        }
    }
}

impl<D: Disk> SharedWal<D> {
    /// Returns how many more bytes all replicas together may retain, so that a copy of everything fits into half
    /// of the log.
    pub(super) fn unretained(&self) -> u64 {
        let segments = self.options.log_bytes_max / self.options.segment_bytes;
        (segments * self.files.usable_bytes() / 2).saturating_sub(self.retained)
    }

    /// Returns whether entries have to wait, because cleaning needs the rest of the space that the log may take.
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

    /// Asks the replicas that retain too much to compact, and on a full disk those that keep the oldest segment.
    ///
    /// A request may come at a time when the replica can do nothing. So it is repeated with every new segment, and with
    /// every fruitless attempt to continue.
    pub(super) fn ask_for_room(&mut self, has_news: bool) {
        let (limit, oldest) = (self.unretained(), self.usage.oldest);
        let is_crowded = self.retained > 3 * limit;
        self.cleaner.wants_room |= is_crowded && !self.cleaner.is_crowded;
        self.cleaner.is_crowded = is_crowded;
        let is_stuck = !has_news && self.is_full() && !self.has_work();
        if !core::mem::take(&mut self.cleaner.wants_room) && !is_stuck {
            return;
        }
        let is_short = self.files.is_starved && oldest < self.position().0;
        let count = self.stores.len() as u64;
        for store in self.stores.values_mut() {
            let is_oldest = store.places.first().is_some_and(|it| it.segment == oldest);
            // Among many replicas of one size, none is large until almost no space is left for any of them.
            let crowds = is_crowded && store.places.bytes >= self.retained / count;
            store.is_asked = store.is_large(limit) || crowds || (is_short && is_oldest);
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
        let filled = self
            .files
            .fill_spare(self.options.segment_bytes, Need::Ordinary);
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
            let is_small = self.files.bytes <= self.options.log_bytes_max;
            if is_small {
                (self.cleaner.lap_end, self.cleaner.pending) = (0, 0);
            }
            if is_small && !self.files.is_starved {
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
        let segment = self.options.segment_bytes.max(2 * self.files.current.begun);
        // On a full disk, copying is worth its space only if most of the log is garbage.
        let is_needed = self.files.is_starved && self.files.bytes > 2 * (self.retained + segment);
        let is_due = self.files.bytes > self.options.log_bytes_max
            && self.cleaner.credit >= self.cleaner.price;
        let oldest = self.usage.oldest;
        if !(is_needed || is_due) || oldest == self.position().0 || self.can_remove() {
            return;
        }
        let stores = self.stores.values();
        let keepers =
            stores.filter(|store| store.places.first().is_some_and(|it| it.segment == oldest));
        self.cleaner.price = keepers.clone().map(|store| store.places.bytes).sum();
        // A copy that a full disk interrupts would free nothing, and take the space of votes. Its replicas are asked for
        // snapshots instead.
        let is_affordable = if self.files.is_starved {
            self.files.has_space_for(self.cleaner.price)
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
            self.cleaner.queue = keepers.map(|store| store.id(self.head.boot)).collect();
        }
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
        let store = &self.stores[&copy.id.group];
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
        let place = self.record(&write, &entries, Need::Cleaning)?;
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
        self.record(&write, &[], Need::Urgent)?;
        let Some(store) = self.stores.get_mut(&copy.id.group) else {
            unreachable!("only a store that exists is copied");
        };
        copy.places.trim(&store.terms, &mut self.usage);
        self.retained = self.retained - store.places.bytes + copy.places.bytes;
        store.places.truncate(Index(0), &mut self.usage);
        store.places = core::mem::take(&mut copy.places);
        store.slot = copy.slot;
        Ok(())
    }
}
