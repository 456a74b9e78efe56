//! The files of a shared log: appending, syncing, beginning and removing segments.
//!
//! A segment is a file of records. It begins with a start record, which holds the state of all stores, and ends with a
//! footer, which lists the places of its records with entries. The spare is the prepared file of the next segment. The
//! reserve is a set of small files that become segments on a full disk.
//!
//! [`Room`] is the class of a record, which says what space it may take. It ascends from `Whole`, for commands, to `Urgent`, for
//! votes and compactions, and `Last`, for deletions. `spare.rs` lists all classes.
//!
//! Invariant: a segment never grows. Its records and its footer fit into the file as it was synced before it was named.

mod reading;
mod spare;

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::entry::Entry;
use crate::wal::disk::{Disk, DiskError, block_of, no_retry};
use crate::wal::segments::chain::{Segment, check_files};
use crate::wal::segments::current::{Current, REST_BYTES};
use crate::wal::segments::record::{NewRecord, append_record, padded};
use crate::wal::segments::segment::{Beginning, Header, Link, Summary, segment_name};
use crate::wal::segments::stats::WalStats;
use crate::wal::space::reserve::Reserve;
use crate::wal::space::room::Room;
use crate::wal::space::spare::{Spare, name_segment, recycle, seal_with};

use self::reading::OpenSegment;
use super::format::{PLACE_BYTES, Place, Write};
use super::store::Store;
use super::unreadable::Unreadable;

/// Urgent records have this part of a segment to themselves, so that votes and compactions fit when commands do not.
const URGENT_DIVISOR: u64 = 8;
/// Upper limit for that part. Urgent records are small, so a large segment need not leave them more.
const URGENT_BYTES_MAX: u64 = 1 << 20;
/// Deletions have this part of a small segment to themselves. They have to work when votes have used up their files of the
/// reserve.
const DELETION_DIVISOR: u64 = 4;
/// The number of syncs that the moving average of their size follows.
const AVERAGED_SYNCS: u64 = 8;

/// The segments, the spare and the reserve.
#[derive(Debug)]
pub(super) struct Files<D: Disk> {
    disk: D,
    /// The usual size of a segment.
    segment_bytes: u64,
    /// Oldest first, with consecutive numbers. The last one is being written.
    segments: VecDeque<Segment>,
    /// Length of all segments.
    pub(super) bytes: u64,
    /// The segment that is being written. Its summary stays empty, because `footer` takes its place.
    pub(super) current: Current,
    /// The file of the current segment.
    file: D::File,
    /// The encoded places of the records with entries in the current segment.
    footer: Vec<u8>,
    spare: Option<Spare<D::File>>,
    /// A moving average of the size of syncs.
    batch_bytes: u64,
    /// Sealed segments that were read, the latest last.
    open: VecDeque<OpenSegment<D::File>>,
    pub(super) unreadable: Unreadable,
    pub(super) reserve: Reserve,
    /// The size to which each file of the reserve is filled.
    pub(super) reserve_file_bytes: u64,
    /// Size of the records with entries that some store retains.
    pub(super) retained: u64,
    /// The part of `retained` in stores whose replicas cannot take snapshots.
    pub(super) retained_by_stuck: u64,
    space: Space,
    /// The size class of the current segment.
    size: SegmentSize,
    /// Whether there was no space for the buffer at the last attempt to write or sync it. Nothing is appended then.
    pub(super) is_stalled: bool,
    /// The error after which the contents of the disk are unknown.
    pub(super) failed: Option<DiskError>,
    pub(super) stats: WalStats,
}

/// The free space of the disk, according to the last attempt to prepare the reserve and a whole spare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Space {
    Enough,
    /// The attempt found no space. Commands may still fill the current segment.
    Short,
    /// The attempt found no space, and the last segment for commands is used up. They wait until an attempt succeeds.
    ClosedToCommands,
}

/// The size class of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentSize {
    /// It takes all kinds of records. The one that a start begins may still be much shorter than `segment_bytes`.
    Whole,
    /// It was begun on a full disk, and takes only the records that may use the reserve.
    Small,
}

/// The segment that a start of the host has begun, in `SharedWal::recover`.
pub(super) struct Fresh<F> {
    pub(super) file: F,
    pub(super) beginning: Beginning,
    /// The encoded places of its records.
    pub(super) footer: Vec<u8>,
    pub(super) size: SegmentSize,
}

/// A record does not fit into the current segment.
pub(super) struct DoesNotFit {
    /// The space that it needs in a new segment, after the start record.
    pub(super) needed_bytes: u64,
}

/// Returns the header of the segment that follows this one.
pub(super) const fn header_after(header: &Header, link: Link) -> Header {
    Header {
        number: header.number + 1,
        link,
        ..*header
    }
}

/// Writes the header and the first records of a segment into the spare, and syncs it. The file keeps its name.
pub(super) fn write_beginning<D: Disk>(
    disk: &mut D,
    spare: &Spare<D::File>,
    header: Header,
    records: &[NewRecord],
) -> Result<Beginning, DiskError> {
    let beginning = Beginning::new(header, spare.filled, block_of(disk), records);
    disk.write_at(&spare.file, 0, &beginning.bytes)?;
    disk.sync(&spare.file)?;
    Ok(beginning)
}

/// Returns the size of the end of a segment that only urgent records may use.
fn urgent_bytes(segment_bytes: u64) -> u64 {
    (segment_bytes / URGENT_DIVISOR).min(URGENT_BYTES_MAX)
}

impl<D: Disk> Files<D> {
    /// Continues a log in the segment that a start has just begun, after the `sealed` ones.
    pub(super) fn new(
        disk: D,
        segment_bytes: u64,
        sealed: Vec<Segment>,
        reserve: Reserve,
        fresh: Fresh<D::File>,
    ) -> Self {
        let Fresh {
            file,
            beginning,
            footer,
            size,
        } = fresh;

        let mut segments = VecDeque::from(sealed);
        segments.push_back(beginning.segment);
        let bytes = segments
            .iter()
            .map(|segment| segment.header.allocated)
            .sum();

        // A start begins a small segment only if the disk is full, and commands do not go into such a segment.
        let space = match size {
            SegmentSize::Whole => Space::Enough,
            SegmentSize::Small => Space::ClosedToCommands,
        };
        Self {
            disk,
            segment_bytes,
            segments,
            bytes,
            current: Current::new(&beginning, Summary::default()),
            file,
            footer,
            spare: None,
            batch_bytes: 0,
            open: VecDeque::new(),
            unreadable: Unreadable::default(),
            reserve,
            reserve_file_bytes: 0,
            retained: 0,
            retained_by_stuck: 0,
            space,
            size,
            is_stalled: false,
            failed: None,
            stats: WalStats::default(),
        }
    }

    /// Returns whether the last attempt to prepare the reserve and a whole spare found no space.
    #[inline]
    pub(super) const fn is_short_of_space(&self) -> bool {
        !matches!(self.space, Space::Enough)
    }

    /// Returns whether commands wait until there is space for a whole segment.
    #[inline]
    pub(super) const fn is_closed_to_commands(&self) -> bool {
        matches!(self.space, Space::ClosedToCommands)
    }

    /// Makes commands wait, because the last segment for them is used up while the disk is short of space.
    pub(super) const fn close_to_commands(&mut self) {
        self.space = Space::ClosedToCommands;
    }

    /// Returns whether the current segment was begun on a full disk.
    #[inline]
    pub(super) const fn is_in_small_segment(&self) -> bool {
        matches!(self.size, SegmentSize::Small)
    }

    /// Updates the totals of retained bytes after a change to a store, whose records had `bytes_before`.
    #[inline]
    pub(super) const fn note_resized(&mut self, store: &Store, bytes_before: u64) {
        self.retained = self.retained - bytes_before + store.places.bytes;
        if store.is_stuck {
            self.retained_by_stuck = self.retained_by_stuck - bytes_before + store.places.bytes;
        }
    }

    /// Returns the length of the spare, or zero without one.
    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare.as_ref().map_or(0, |spare| spare.filled)
    }

    /// Returns the length of the oldest segment.
    pub(super) fn oldest_bytes(&self) -> u64 {
        self.segments[0].header.allocated
    }

    /// Returns how much of the files records of this size take, with their share of what a segment has besides entries.
    pub(super) fn space_for(&self, record_bytes: u64) -> u64 {
        record_bytes.saturating_mul(self.segment_bytes) / self.usable_bytes()
    }

    /// Returns how much of a usual segment is left for entries, between its start record and its end for urgent records.
    pub(super) fn usable_bytes(&self) -> u64 {
        // A start record takes at most half of its segment: a larger one gets a larger segment.
        let start_bytes = self.current.begun.min(self.segment_bytes / 2);
        self.segment_bytes - start_bytes - urgent_bytes(self.segment_bytes)
    }

    /// Returns whether a disk that is short of space has enough for copies of this size, and still some for urgent records.
    pub(super) fn has_space_for(&mut self, copy_bytes: u64) -> bool {
        // If the disk cannot tell, assume the two segments that commands are meant to leave for cleaning.
        let free_bytes = self.disk.free_bytes().unwrap_or(2 * self.segment_bytes);
        let available = free_bytes.saturating_add(self.spare_bytes());

        // The copies take new segments as a whole. Half a segment stays free for urgent records.
        let new_segments = self
            .space_for(copy_bytes)
            .next_multiple_of(self.segment_bytes);
        let needed = new_segments + self.segment_bytes / 2;

        // Or they need no new segment, if the current one has space for twice their size.
        let fits_current = !self.is_in_small_segment()
            && self.current.end + 2 * copy_bytes < self.current.allocated;
        fits_current || needed <= available
    }

    /// Appends a record of the class `room` to the buffer of the current segment, and returns its place. If it does not fit,
    /// nothing is changed.
    pub(super) fn append(
        &mut self,
        write: &Write,
        entries: &[Entry],
        room: Room,
    ) -> Result<Place, DoesNotFit> {
        // The size is known only after encoding, so encode the record in place and take it back if it is too large.
        let Current {
            seed,
            chain,
            end: offset,
            synced,
            allocated,
            ..
        } = self.current;
        let buffered = self.current.buffer.len();
        let chain = append_record(seed, chain, write.kind(), &mut self.current.buffer, |out| {
            write.encode(synced, entries, out);
        });
        let size = (self.current.buffer.len() - buffered) as u64;

        // The segment never grows, so the padding of the next sync, the footer and a `Close` record have to fit, too.
        let block = self.block();
        let closing_bytes = (self.footer.len() + PLACE_BYTES) as u64 + REST_BYTES;
        if padded(offset + size, block) + closing_bytes + self.bytes_to_leave(room) > allocated {
            self.current.buffer.truncate(buffered);
            let needed_bytes = padded(size, block) + PLACE_BYTES as u64 + REST_BYTES;
            return Err(DoesNotFit { needed_bytes });
        }

        self.current.end += size;
        self.current.chain = chain;
        self.stats.bytes += size;
        let place = Place::new(write.first, seed.number, offset, size);
        if write.has_place() {
            place.encode(write.slot, &mut self.footer);
        }
        Ok(place)
    }

    /// Returns how much of the end of the current segment a record of this class has to leave to more urgent ones.
    #[inline]
    fn bytes_to_leave(&self, room: Room) -> u64 {
        let Current {
            end,
            begun,
            allocated,
            ..
        } = self.current;
        let is_small = self.is_in_small_segment();
        if is_small && !self.reserve.admits(room) {
            // The class may not use this segment at all.
            return allocated;
        }
        if end == begun {
            // The segment has only its first records. It may have been sized for exactly this one, and another new segment
            // would be no larger.
            return 0;
        }
        match room {
            Room::Carried | Room::Urgent if is_small => (allocated - begun) / DELETION_DIVISOR,
            Room::Whole | Room::Scarce | Room::Carried => urgent_bytes(allocated),
            Room::Urgent | Room::Last => 0,
        }
    }

    /// Writes the records that are only in memory, without a sync.
    pub(super) fn flush(&mut self) -> Result<(), DiskError> {
        let flushed = self.current.flush(&mut self.disk, &self.file);
        // Only a successful sync ends a stall, because some file systems report a lack of space only there.
        self.is_stalled |= flushed.is_err();
        self.remember_failure(flushed)
    }

    /// Makes all appended records durable. After [`DiskError::Full`], the log is stalled until a repeated call succeeds.
    pub(super) fn sync(&mut self) -> Result<(), DiskError> {
        if self.current.is_synced() {
            return Ok(());
        }
        let batch = self.current.buffer.len() as u64;
        self.batch_bytes = (self.batch_bytes * (AVERAGED_SYNCS - 1) + batch) / AVERAGED_SYNCS;

        // A later write that shared a block with these records could destroy them in a power failure.
        self.current.pad(self.block());
        self.flush()?;

        let synced = self.current.settle(self.disk.sync(&self.file));
        self.is_stalled = synced.is_err();
        self.remember_failure(synced)?;
        self.stats.syncs += 1;
        Ok(())
    }

    /// Writes a `Close` record, which says that everything is synced, if it is. The record itself is not synced.
    ///
    /// It runs when the log is idle. With the record, a start takes damage in the last sync for damage and not for a torn write.
    pub(super) fn rest(&mut self) -> Result<(), DiskError> {
        let written = self.current.rest(&mut self.disk, &self.file);
        self.remember_failure(written).map(drop)
    }

    /// Does the same as [`Files::rest`], and syncs the record, because no later write follows it.
    pub(super) fn close(&mut self) -> Result<(), DiskError> {
        let written = self.current.rest(&mut self.disk, &self.file);
        if self.remember_failure(written)? {
            self.disk.sync(&self.file)?;
        }
        Ok(())
    }

    /// Seals the current segment and begins the next one, with `needed` bytes after `start` for a record of the class `room`.
    ///
    /// `start` is the start record of the new segment. Sealing syncs all records so far, and writes the footer.
    pub(super) fn rotate(
        &mut self,
        start: NewRecord,
        needed: u64,
        room: Room,
    ) -> Result<(), DiskError> {
        // If a segment was deleted or moved, no start would accept what is written from now on.
        let numbers = self.segments.iter().map(|segment| segment.header.number);
        let checked = check_files(&mut self.disk, numbers);
        self.remember_failure(checked)?;

        // First do the steps that may fail for lack of space, while the current segment can still be continued.
        let records = [start];
        let size = self.make_spare(Beginning::size(&records, self.block()) + needed, room)?;
        self.sync()?;

        let link = self.current.link();
        let footer = |out: &mut Vec<u8>| out.extend_from_slice(&self.footer);
        let sealed = seal_with(&mut self.disk, &self.file, self.current.seed, link, footer);
        self.remember_failure(sealed)?;

        self.begin_segment(header_after(&self.newest_header(), link), &records)?;
        self.footer.clear();
        self.size = size;
        if self.is_short_of_space() {
            // The new segment has taken space that commands may not use.
            self.close_to_commands();
        }
        Ok(())
    }

    /// Replaces the current segment, which must be synced, by a small one with the same number. That begins with `records`,
    /// whose places are in `footer`, and has `needed` more bytes for a record of the class `room`.
    ///
    /// It runs when a small segment is used up. `records` hold all that is still needed of it, so its space becomes free.
    pub(super) fn replace_current(
        &mut self,
        records: &[NewRecord],
        footer: Vec<u8>,
        needed: u64,
        room: Room,
    ) -> Result<(), DiskError> {
        self.make_small_spare(Beginning::size(records, self.block()) + needed, room)?;

        // With the same header, the spare is renamed over the replaced file, and listed right after it.
        let replaced = self.newest_header();
        self.begin_segment(replaced, records)?;
        self.segments.remove(self.segments.len() - 2);
        self.bytes -= replaced.allocated;
        self.footer = footer;

        // Refill at once: another program may be waiting for the space that this has freed. Errors show at the next attempt.
        let _ = self.reserve.refill(&mut self.disk, self.reserve_file_bytes);
        Ok(())
    }

    /// Turns the spare, which must exist, into the current segment with this header and these first records.
    fn begin_segment(&mut self, header: Header, records: &[NewRecord]) -> Result<(), DiskError> {
        let Some(spare) = self.spare.take() else {
            unreachable!("a spare was just filled");
        };

        // The contents are synced before the rename, so that a file with the name of a segment is always valid.
        let written = write_beginning(&mut self.disk, &spare, header, records);
        let beginning = written.inspect_err(|_| self.drop_spare())?;
        let named = name_segment(&mut self.disk, header.number);
        self.remember_failure(named)?;

        self.file = spare.file;
        self.segments.push_back(beginning.segment);
        self.bytes += beginning.segment.header.allocated;
        self.current = Current::new(&beginning, Summary::default());
        self.stats.segments += 1;
        Ok(())
    }

    /// Removes the oldest segment durably. Its file may become the spare, which saves filling a new one with zeros.
    ///
    /// The caller has checked that the segment is sealed, and that no store needs it.
    pub(super) fn remove_oldest(&mut self) -> Result<(), DiskError> {
        let Header {
            number, allocated, ..
        } = self.segments[0].header;
        let name = segment_name(number);
        self.open.retain(|open| open.number != number);
        let has_bad_blocks = self.unreadable.forget_segment(number);

        // On a full disk, cleaning and snapshots need the space more than the next segment does.
        let wants_spare = self.spare_bytes() < self.segment_bytes && !self.is_short_of_space();
        let is_reusable = allocated == self.segment_bytes && !has_bad_blocks;
        let removed = if wants_spare
            && is_reusable
            && let Ok(file) = self.disk.open(&name)
        {
            let recycled = recycle(&mut self.disk, file, number, self.segment_bytes);
            recycled.map(|spare| self.spare = spare)
        } else {
            let removed = self.disk.remove(&name);
            removed.and_then(|()| self.disk.sync_directory())
        };
        // After any error, the name may or may not be gone, so the step cannot be repeated.
        self.remember_failure(removed.map_err(no_retry))?;

        self.segments.pop_front();
        self.bytes -= allocated;
        Ok(())
    }

    fn newest_header(&self) -> Header {
        self.segments[self.segments.len() - 1].header
    }

    /// Returns the block size of the disk.
    #[inline]
    fn block(&self) -> u64 {
        block_of(&self.disk)
    }

    /// Passes a result on. After any error except a full disk, it marks the log as failed: the contents of the disk are
    /// unknown then.
    fn remember_failure<T>(&mut self, result: Result<T, DiskError>) -> Result<T, DiskError> {
        if let Err(error @ (DiskError::Failed { .. } | DiskError::NotFound { .. })) = &result {
            self.failed.get_or_insert_with(|| error.clone());
        }
        result
    }

    pub(super) fn is_shortage(&self, error: &DiskError) -> bool {
        self.disk.is_shortage(error)
    }

    /// Returns the first error that has made the log fail, if there is one.
    pub(super) fn check_failed(&self) -> Result<(), DiskError> {
        match &self.failed {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}
