//! Appending records, and making space for them: in the next segment, or by rewriting a small one.
//!
//! A small segment is one that was begun on a full disk, usually in a file of the reserve. Most of it is the padding of syncs,
//! and segments are removed only from the oldest on. So the log replaces such a segment by one that holds only what is still
//! needed, and gets its file back for the reserve.
//!
//! [`Room`] is the class of a record, which says what space it may take. `Whole` is the lowest, for commands and new stores.
//! `Urgent` and `Last` are the highest, for votes, compactions and deletions. `files/spare.rs` lists all classes.
//!
//! Invariant: the replacement has the same number and is synced before one rename, so a crash leaves either of them.

use alloc::vec;
use alloc::vec::Vec;

use crate::entry::Entry;
use crate::primitives::GroupId;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::record::{Kind, NewRecord, record_size};
use crate::wal::segments::segment::HEADER_BYTES;
use crate::wal::space::room::Room;
use crate::wal::space::spare::full;

use super::SharedWal;
use super::files::DoesNotFit;
use super::format::{PLACE_BYTES, Place, Write, encode_start};
use super::store::Store;

/// The first records of a segment: the state of all stores, and entries that this state already includes.
///
/// A start of the host builds them for its fresh segment, and so does the replacement of a small segment.
pub(super) struct FirstRecords {
    /// The start record, and then the records with entries.
    pub(super) records: Vec<NewRecord>,
    /// The encoded places of the entries.
    pub(super) footer: Vec<u8>,
    /// The number of the segment.
    segment: u64,
    /// The offset of the next record.
    end: u64,
}

/// The place that a record of a group has in the replacement of a small segment.
struct Moved {
    group: GroupId,
    place: Place,
}

impl FirstRecords {
    /// Begins the segment with this number with its start record.
    pub(super) fn new(segment: u64, start: NewRecord) -> Self {
        Self {
            end: HEADER_BYTES as u64 + start.size(),
            records: vec![start],
            footer: Vec::new(),
            segment,
        }
    }

    /// Adds a record with the entries of a write, and returns its place.
    pub(super) fn push(&mut self, write: &Write, entries: &[Entry]) -> Place {
        // The start record has the effect of the hard state and the operation already.
        let only_entries = Write::of_entries(write.slot, write.first);
        // The header of the segment says that its first records are synced, so they need no watermark (the offset up
        // to which a segment was synced when a record was written).
        let watermark = 0;
        let mut payload = Vec::new();
        only_entries.encode(watermark, entries, &mut payload);

        let size = record_size(payload.len());
        let place = Place::new(write.first, self.segment, self.end, size);
        place.encode(write.slot, &mut self.footer);
        self.end += size;
        self.records.push(NewRecord {
            kind: Kind::Persist,
            payload,
        });
        place
    }

    /// Returns the space that the header, these records and their footer take in a segment.
    pub(super) const fn bytes(&self) -> u64 {
        self.end + self.footer.len() as u64
    }

    /// Returns the length of the payload of the start record.
    pub(super) fn start_bytes(&self) -> u64 {
        self.records[0].payload.len() as u64
    }
}

/// Returns whether a small segment is worth replacing by a file of `file_bytes` that begins with `kept_bytes`: at least a third
/// is free for new records.
pub(super) const fn is_worth_replacing(kept_bytes: u64, file_bytes: u64) -> bool {
    3 * kept_bytes <= 2 * file_bytes
}

impl<D: Disk> SharedWal<D> {
    /// Appends one record, in a new segment if it does not fit into the current one. Returns its place, or [`DiskError::Full`] if
    /// there is no space for a record of the class `room`. The caller applies the record to its store.
    ///
    /// All tasks and copies are written through it. The record is only buffered: it becomes durable with the next sync.
    pub(super) fn record(
        &mut self,
        write: &Write,
        entries: &[Entry],
        room: Room,
    ) -> Result<Place, DiskError> {
        // Only `maintain` looks for space again, so that waiting entries cost little.
        let needs_whole_segment = room == Room::Whole;
        if self.files.is_stalled || (self.files.is_closed_to_commands() && needs_whole_segment) {
            return Err(full());
        }
        // Records stay in memory until they are synced, so their total is limited.
        if self.files.current.is_batch_full() {
            self.files.sync()?;
        }

        // Only an urgent record causes a replacement, and at most one: a second one would free nothing more.
        let mut may_replace = room >= Room::Urgent;
        loop {
            let DoesNotFit { needed_bytes } = match self.files.append(write, entries, room) {
                Ok(place) => return Ok(place),
                Err(does_not_fit) => does_not_fit,
            };
            if self.files.is_short_of_space() && needs_whole_segment {
                // The last segment for commands is used up.
                self.files.close_to_commands();
                return Err(full());
            }

            let is_replaced = may_replace && self.replace_small_segment(needed_bytes, room)?;
            may_replace = false;
            if !is_replaced {
                self.begin_next_segment(needed_bytes, room)?;
            }
        }
    }

    /// Begins the next segment, with `needed` bytes for a record of the class `room`.
    fn begin_next_segment(&mut self, needed: u64, room: Room) -> Result<(), DiskError> {
        let start = self.start_record();
        self.files.rotate(start, needed, room)?;

        // Requests to compact are repeated with each new segment, because a replica may have been unable to follow the last one.
        self.cleaner.wants_room = true;
        // One batch of tasks may fill many segments, so the bound on the space cannot wait for `maintain`.
        if self.files.bytes > self.options.log_bytes_max {
            self.remove_unneeded()?;
            self.plan_cleaning();
        }
        Ok(())
    }

    /// Returns the first record of a segment, with the present state of all stores. Also sizes the reserve for it, because each
    /// file of the reserve has to hold such a record.
    fn start_record(&mut self) -> NewRecord {
        let start = encode_start(self.head, self.stores.values().map(Store::image));
        self.files.size_reserve(start.payload.len() as u64);
        self.unmeasured = 0;
        start
    }

    /// Sizes the reserve for the present state of all stores. Only encoding a start record gives its size.
    pub(super) fn resize_reserve(&mut self) {
        self.start_record();
    }

    /// Replaces the current segment if it is small, and that makes space for `needed` bytes. Returns whether it did; if not, the
    /// caller begins the next segment.
    fn replace_small_segment(&mut self, needed: u64, room: Room) -> Result<bool, DiskError> {
        let segment = self.current_segment();
        // With enough space, the next segment can be a whole one.
        if !self.files.is_in_small_segment() || !self.files.is_short_of_space() {
            return Ok(false);
        }
        // The records of an incomplete copy belong to no store yet, so the replacement would lack them.
        if self.cleaner.has_copied_to(segment) {
            return Ok(false);
        }
        let mut first = FirstRecords::new(segment, self.start_record());
        let kept_bytes = first.bytes() + self.retained_in_newest(segment) + needed;
        if !is_worth_replacing(kept_bytes, self.files.reserve_file_bytes) {
            return Ok(false);
        }

        // A crash may leave either segment, so both have to hold the same state.
        self.files.sync()?;
        let moved = self.copy_retained_records(segment, &mut first)?;
        self.files
            .replace_current(&first.records, first.footer, needed, room)?;

        // Each new place replaces the old ones from its first index on.
        for Moved { group, place } in moved {
            let Some(store) = self.stores.get_mut(group) else {
                unreachable!("no store was deleted meanwhile");
            };
            let bytes_before = store.places.bytes;
            store.places.push(place, &mut self.usage);
            self.files.note_resized(store, bytes_before);
        }
        Ok(true)
    }

    /// Returns the size of the records that stores retain in the newest segment, which has this number, and of their places in a
    /// footer.
    fn retained_in_newest(&self, segment: u64) -> u64 {
        let mut bytes = 0;
        for store in self.stores.values() {
            for place in store.places.in_newest(segment) {
                bytes += u64::from(place.size) + PLACE_BYTES as u64;
            }
        }
        bytes
    }

    /// Reads the records that stores retain in the newest segment, which has this number, and adds them to `first`. Returns their
    /// new places.
    fn copy_retained_records(
        &mut self,
        segment: u64,
        first: &mut FirstRecords,
    ) -> Result<Vec<Moved>, DiskError> {
        let mut moved = Vec::new();
        for store in self.stores.values() {
            let group = store.identity.group;
            for old_place in store.places.in_newest(segment) {
                let entries = match self.files.read(group, old_place)? {
                    Some(decoded) => decoded.entries,
                    // A damaged record becomes one without entries, so that its entries stay damaged.
                    None => Vec::new(),
                };
                let place = first.push(&Write::of_entries(store.slot, old_place.first), &entries);
                moved.push(Moved { group, place });
            }
        }
        Ok(moved)
    }
}
