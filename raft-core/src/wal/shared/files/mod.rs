//! The files of a shared log: appending, syncing, beginning and removing segments.
//!
//! Invariant: a segment never grows. Its records and its footer fit into the file as it was synced before it was named.

mod reading;
mod spare;

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::entry::Entry;
use crate::types::Index;
use crate::wal::disk::{Disk, DiskError, block_of, no_retry};
use crate::wal::segments::chain::{Segment, check_files};
use crate::wal::segments::current::{Current, REST_BYTES};
use crate::wal::segments::record::{Kind, append_record, padded};
use crate::wal::segments::segment::{Beginning, Header, Link, Summary, segment_name};
use crate::wal::segments::stats::WalStats;
use crate::wal::space::reserve::Reserve;
use crate::wal::space::room::Room;
use crate::wal::space::spare::{Spare, name_segment, recycle, seal_with};

use super::format::{PLACE_BYTES, Place, Write};
use super::store::Store;
use super::unreadable::Unreadable;

/// Upper limit for the end of a segment that only urgent records may use.
const URGENT_BYTES_MAX: u64 = 1 << 20;
/// The number of syncs that the average follows.
const AVERAGED_SYNCS: u64 = 8;

/// The segments and the spare.
#[derive(Debug)]
pub(super) struct Files<D: Disk> {
    disk: D,
    segment_bytes: u64,
    /// Oldest first, with consecutive numbers. The last one is being written.
    segments: VecDeque<Segment>,
    /// Length of all segments.
    pub(super) bytes: u64,
    /// Its summary stays empty.
    pub(super) current: Current,
    file: D::File,
    /// The places in the current segment.
    footer: Vec<u8>,
    spare: Option<Spare<D::File>>,
    /// A moving average of the size of syncs.
    batch_bytes: u64,
    /// Sealed segments that were read, the latest last.
    open: VecDeque<(u64, D::File)>,
    pub(super) unreadable: Unreadable,
    pub(super) reserve: Reserve,
    pub(super) reserve_file_bytes: u64,
    /// Size of the records in the places of all stores.
    pub(super) retained: u64,
    /// The part of it in stores whose replicas cannot take snapshots.
    pub(super) retained_by_stuck: u64,
    /// Whether there was no space for the reserve and a whole spare at the last attempt.
    pub(super) is_starved: bool,
    /// Whether commands wait until there is, because the last segment for them is used up.
    pub(super) is_closed: bool,
    /// Whether the current segment was begun on a full disk, for urgent records only.
    pub(super) is_small: bool,
    /// Whether there was no space for the buffer at the last attempt. Nothing is appended then.
    pub(super) is_stalled: bool,
    pub(super) failed: Option<DiskError>,
    pub(super) stats: WalStats,
}

/// The segment that a start has begun.
pub(super) struct Fresh<F> {
    pub(super) file: F,
    pub(super) beginning: Beginning,
    /// The places of its records.
    pub(super) footer: Vec<u8>,
    /// Whether it is for urgent records only.
    pub(super) is_small: bool,
}

/// Returns the header of the segment that follows this one.
pub(super) const fn header_after(header: &Header, link: Link) -> Header {
    Header {
        number: header.number + 1,
        link,
        ..*header
    }
}

/// Writes the start of a segment into the spare, and syncs it.
pub(super) fn begin<D: Disk>(
    disk: &mut D,
    spare: &Spare<D::File>,
    header: Header,
    records: &[(Kind, Vec<u8>)],
) -> Result<Beginning, DiskError> {
    let beginning = Beginning::new(header, (spare.filled, block_of(disk)), records);
    disk.write_at(&spare.file, 0, &beginning.bytes)?;
    disk.sync(&spare.file)?;
    Ok(beginning)
}

impl<D: Disk> Files<D> {
    /// Continues a log in the segment that was just begun.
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
            is_small,
        } = fresh;
        let mut segments = VecDeque::from(sealed);
        segments.push_back(beginning.segment);
        Self {
            disk,
            segment_bytes,
            bytes: segments.iter().map(|it| it.header.allocated).sum(),
            segments,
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
            is_starved: is_small,
            is_closed: is_small,
            is_small,
            is_stalled: false,
            failed: None,
            stats: WalStats::default(),
        }
    }

    /// Updates the retained bytes for a store whose records had this size before.
    #[inline]
    pub(super) const fn note_resized(&mut self, store: &Store, before: u64) {
        self.retained = self.retained - before + store.places.bytes;
        if store.is_stuck {
            self.retained_by_stuck = self.retained_by_stuck - before + store.places.bytes;
        }
    }

    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare.as_ref().map_or(0, |spare| spare.filled)
    }

    /// Returns how much of the files records of this size take, with their share of start records and reserves.
    pub(super) fn space_for(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(self.segment_bytes) / self.usable_bytes()
    }

    /// Returns how much of `segment_bytes` is left for entries. A start record takes at most half of its segment.
    pub(super) fn usable_bytes(&self) -> u64 {
        let size = self.segment_bytes;
        size - self.current.begun.min(size / 2) - (size / 8).min(URGENT_BYTES_MAX)
    }

    /// Returns whether a nearly full disk has space for copies of this size, and still some for urgent records.
    pub(super) fn has_space_for(&mut self, bytes: u64) -> bool {
        let size = self.segment_bytes;
        let free = self.disk.free_bytes().unwrap_or(2 * size) + self.spare_bytes();
        let segments = self.space_for(bytes).next_multiple_of(size);
        let fits = !self.is_small && self.current.end + 2 * bytes < self.current.allocated;
        fits || segments + size / 2 <= free
    }

    /// Appends a record and returns its place. If it does not fit, returns the space that it needs in a new segment.
    pub(super) fn append(
        &mut self,
        write: &Write,
        entries: &[Entry],
        room: Room,
    ) -> Result<Place, u64> {
        let Current {
            seed,
            chain,
            end,
            synced,
            begun,
            allocated,
            ..
        } = self.current;
        let before = self.current.buffer.len();
        let chain = append_record(seed, chain, write.kind(), &mut self.current.buffer, |out| {
            write.encode(synced, entries, out);
        });
        let (size, block) = (
            (self.current.buffer.len() - before) as u64,
            block_of(&self.disk),
        );
        let closing = (self.footer.len() + PLACE_BYTES) as u64 + REST_BYTES;
        let left = match room {
            _ if self.is_small && !self.reserve.admits(room) => allocated,
            _ if end == begun => 0,
            // Deletions have to work when votes have used up their files of the reserve.
            Room::Carried | Room::Urgent if self.is_small => (allocated - begun) / 4,
            Room::Whole | Room::Scarce | Room::Carried => (allocated / 8).min(URGENT_BYTES_MAX),
            Room::Urgent | Room::Last => 0,
        };
        if padded(end + size, block) + closing + left > allocated {
            self.current.buffer.truncate(before);
            return Err(padded(size, block) + PLACE_BYTES as u64 + REST_BYTES);
        }
        self.current.end += size;
        self.current.chain = chain;
        self.stats.bytes += size;
        let place = Place::new(write.first, seed.number, end, size);
        if write.first != Index(0) {
            place.encode(write.slot, &mut self.footer);
        }
        Ok(place)
    }

    /// Writes the records that are only in memory.
    pub(super) fn flush(&mut self) -> Result<(), DiskError> {
        let flushed = self.current.flush(&mut self.disk, &self.file);
        self.is_stalled |= flushed.is_err();
        self.remember_failure(flushed)
    }

    /// Makes all records durable.
    pub(super) fn sync(&mut self) -> Result<(), DiskError> {
        if self.current.is_synced() {
            return Ok(());
        }
        let batch = self.current.buffer.len() as u64;
        self.batch_bytes = (self.batch_bytes * (AVERAGED_SYNCS - 1) + batch) / AVERAGED_SYNCS;
        self.current.pad(block_of(&self.disk));
        self.flush()?;
        let synced = self.current.settle(self.disk.sync(&self.file));
        self.is_stalled = synced.is_err();
        self.remember_failure(synced)?;
        self.stats.syncs += 1;
        Ok(())
    }

    /// Records that everything is synced, if it is, and syncs that record if it is the last one.
    pub(super) fn rest(&mut self, is_last: bool) -> Result<(), DiskError> {
        match self.current.rest(&mut self.disk, &self.file) {
            Ok(true) if is_last => self.disk.sync(&self.file),
            rested => self.remember_failure(rested.map(drop)),
        }
    }

    /// Seals the current segment and begins the next one, with `needed` bytes after its start record.
    pub(super) fn rotate(
        &mut self,
        start: (Kind, Vec<u8>),
        needed: u64,
        room: Room,
    ) -> Result<(), DiskError> {
        let numbers = self.segments.iter().map(|it| it.header.number);
        let found = check_files(&mut self.disk, numbers);
        self.remember_failure(found)?;
        let records = [start];
        let is_small = self.make_spare(Beginning::size(&records, self.block()) + needed, room)?;
        self.sync()?;
        let (seed, link) = (self.current.seed, self.current.link());
        let footer = |out: &mut Vec<u8>| out.extend_from_slice(&self.footer);
        let sealed = seal_with(&mut self.disk, &self.file, seed, link, footer);
        self.remember_failure(sealed)?;
        self.begin_segment(header_after(&self.newest_header(), link), &records)?;
        self.footer.clear();
        self.is_small = is_small;
        self.is_closed |= self.is_starved;
        Ok(())
    }

    /// Replaces the current segment, which is synced, by a small one with the same number and these records. `footer` has their
    /// places.
    pub(super) fn replace_current(
        &mut self,
        records: &[(Kind, Vec<u8>)],
        footer: Vec<u8>,
        needed: u64,
        room: Room,
    ) -> Result<(), DiskError> {
        self.make_small_spare(Beginning::size(records, self.block()) + needed, room)?;
        let replaced = self.newest_header();
        self.begin_segment(replaced, records)?;
        self.segments.remove(self.segments.len() - 2);
        self.bytes -= replaced.allocated;
        self.footer = footer;
        // Another program may be waiting for the space that this has freed. Errors show at the next attempt.
        let _ = self.reserve.refill(&mut self.disk, self.reserve_file_bytes);
        Ok(())
    }

    /// Turns the spare into the current segment.
    fn begin_segment(
        &mut self,
        header: Header,
        records: &[(Kind, Vec<u8>)],
    ) -> Result<(), DiskError> {
        let Some(spare) = self.spare.take() else {
            unreachable!("a spare was just filled");
        };
        let beginning =
            begin(&mut self.disk, &spare, header, records).inspect_err(|_| self.drop_spare())?;
        let named = name_segment(&mut self.disk, header.number);
        self.remember_failure(named)?;
        self.file = spare.file;
        self.segments.push_back(beginning.segment);
        self.bytes += beginning.segment.header.allocated;
        self.current = Current::new(&beginning, Summary::default());
        self.stats.segments += 1;
        Ok(())
    }

    fn newest_header(&self) -> Header {
        self.segments[self.segments.len() - 1].header
    }

    pub(super) fn oldest_bytes(&self) -> u64 {
        self.segments[0].header.allocated
    }

    fn block(&self) -> u64 {
        block_of(&self.disk)
    }

    /// Removes the oldest segment durably. It becomes the spare if there is none, unless cleaning needs its space.
    pub(super) fn remove_oldest(&mut self) -> Result<(), DiskError> {
        let Header {
            number, allocated, ..
        } = self.segments[0].header;
        let name = segment_name(number);
        self.open.retain(|(open, _)| *open != number);
        let has_bad_blocks = self.unreadable.forget_segment(number);
        let is_wanted = self.spare_bytes() < self.segment_bytes
            && !has_bad_blocks
            && !self.is_starved
            && allocated == self.segment_bytes;
        let removed = match is_wanted.then(|| self.disk.open(&name)) {
            Some(Ok(file)) => recycle(&mut self.disk, file, number, self.segment_bytes)
                .map(|spare| self.spare = spare),
            Some(Err(_)) | None => self
                .disk
                .remove(&name)
                .and_then(|()| self.disk.sync_directory()),
        };
        self.remember_failure(removed.map_err(no_retry))?;
        self.segments.pop_front();
        self.bytes -= allocated;
        Ok(())
    }

    /// Marks the log as failed after any error except a full disk: the contents of the disk are unknown then.
    fn remember_failure<T>(&mut self, result: Result<T, DiskError>) -> Result<T, DiskError> {
        if let Err(error @ (DiskError::Failed { .. } | DiskError::NotFound { .. })) = &result {
            self.failed.get_or_insert_with(|| error.clone());
        }
        result
    }

    pub(super) fn check_failed(&self) -> Result<(), DiskError> {
        self.failed.clone().map_or(Ok(()), Err)
    }
}
