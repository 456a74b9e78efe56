//! Appending records, and making space for them: in the next segment, or by rewriting a small one.
//!
//! On a full disk, most of a small segment is the padding of syncs, and segments are removed only from the oldest on. So the
//! log replaces such a segment by one that holds only what is still needed, and gets its file back for the reserve.
//!
//! Invariant: the replacement has the same number and is synced before one rename, so a crash leaves either of them.

use alloc::vec::Vec;

use crate::entry::Entry;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::record::{Kind, record_size};
use crate::wal::segments::segment::{HEADER_BYTES, Records};
use crate::wal::space::room::Room;
use crate::wal::space::spare::full;

use super::SharedWal;
use super::format::{PLACE_BYTES, Place, Write, encode_start};

/// The first records of a segment: the state of all stores, and entries that this state already includes.
pub(super) struct FirstRecords {
    pub(super) records: Records,
    /// The places of the entries.
    pub(super) footer: Vec<u8>,
    segment: u64,
    end: u64,
}

impl FirstRecords {
    pub(super) fn new(segment: u64, start: (Kind, Vec<u8>)) -> Self {
        Self {
            end: HEADER_BYTES as u64 + record_size(start.1.len()),
            records: alloc::vec![start],
            footer: Vec::new(),
            segment,
        }
    }

    /// Adds the entries of a write, and returns their place.
    pub(super) fn push(&mut self, write: &Write, entries: &[Entry]) -> Place {
        let only_entries = Write {
            slot: write.slot,
            first: write.first,
            ..Write::default()
        };
        let mut payload = Vec::new();
        only_entries.encode(0, entries, &mut payload);
        let size = record_size(payload.len());
        let place = Place::new(write.first, self.segment, self.end, size);
        place.encode(write.slot, &mut self.footer);
        self.end += size;
        self.records.push((Kind::Persist, payload));
        place
    }

    /// Returns the space that they take in a segment.
    pub(super) const fn bytes(&self) -> u64 {
        self.end + self.footer.len() as u64
    }
}

/// Returns whether a small segment is worth replacing by one with this much in it: at least a third is free for new records.
pub(super) const fn is_worth_replacing(kept_bytes: u64, file_bytes: u64) -> bool {
    3 * kept_bytes <= 2 * file_bytes
}

impl<D: Disk> SharedWal<D> {
    /// Appends one record, in a new segment if it does not fit into the current one.
    pub(super) fn record(
        &mut self,
        write: &Write,
        entries: &[Entry],
        room: Room,
    ) -> Result<Place, DiskError> {
        // Only `maintain` looks for space again, so that waiting entries cost little.
        if self.files.is_stalled || (self.files.is_closed && room == Room::Whole) {
            return Err(full());
        }
        if self.files.current.is_batch_full() {
            self.files.sync()?;
        }
        let mut may_replace = room >= Room::Urgent;
        loop {
            let needed = match self.files.append(write, entries, room) {
                Ok(place) => return Ok(place),
                Err(needed) => needed,
            };
            if self.files.is_starved && room == Room::Whole {
                self.files.is_closed = true;
                return Err(full());
            }
            if core::mem::take(&mut may_replace) && self.replace_small_segment(needed, room)? {
                continue;
            }
            let start = self.start_record();
            self.files.rotate(start, needed, room)?;
            self.cleaner.wants_room = true;
            // One batch of tasks may fill many segments, so the bound on the space cannot wait for `maintain`.
            if self.files.bytes > self.options.log_bytes_max {
                self.remove_unneeded()?;
                self.plan();
            }
        }
    }

    /// Returns the first record of a segment, and sizes the reserve for it.
    pub(super) fn start_record(&mut self) -> (Kind, Vec<u8>) {
        let start = encode_start(self.head, self.stores.values().map(|store| store.image()));
        self.files.size_reserve(start.1.len() as u64);
        self.unmeasured = 0;
        start
    }

    /// Replaces the current segment if it is small, and that makes space for `needed` bytes. Returns whether it did.
    fn replace_small_segment(&mut self, needed: u64, room: Room) -> Result<bool, DiskError> {
        let segment = self.position().0;
        if !self.files.is_small || !self.files.is_starved || self.cleaner.has_copied_to(segment) {
            return Ok(false);
        }
        let mut first = FirstRecords::new(segment, self.start_record());
        let places = self
            .stores
            .values()
            .flat_map(|store| store.places.last_in(segment));
        let entry_bytes: u64 = places
            .map(|place| u64::from(place.size) + PLACE_BYTES as u64)
            .sum();
        let kept_bytes = first.bytes() + entry_bytes + needed;
        if !is_worth_replacing(kept_bytes, self.files.reserve_file_bytes) {
            return Ok(false);
        }
        self.files.sync()?;
        let mut moved = Vec::new();
        for store in self.stores.values() {
            let group = store.identity.group;
            for place in store.places.last_in(segment) {
                let write = Write {
                    slot: store.slot,
                    first: place.first,
                    ..Write::default()
                };
                // A damaged record becomes one without entries, as in a copy.
                let record = self.files.read(group, place)?;
                let decoded = record.and_then(|record| Write::decode(&record).ok()?);
                let entries = decoded.map_or_else(Vec::new, |(_, entries)| entries);
                moved.push((group, first.push(&write, &entries)));
            }
        }
        self.files
            .replace_current(&first.records, first.footer, needed, room)?;
        for (group, place) in moved {
            let Some(store) = self.stores.get_mut(group) else {
                unreachable!("no store was deleted meanwhile");
            };
            let before = store.places.bytes;
            store.places.push(place, &mut self.usage);
            self.files.note_resized(store, before);
        }
        Ok(true)
    }
}
