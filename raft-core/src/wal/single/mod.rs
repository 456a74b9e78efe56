//! The log of one store: appending and syncing its records.
//!
//! Read first: `docs/wal-format.md`, which describes every byte, and `docs/wal-recovery.md` for every crash window.

mod compaction;
pub(super) mod event;
mod growth;
pub(super) mod lane;
mod next_segment;
pub(super) mod options;
mod read_ahead;
mod reading;
pub(super) mod rebuilt;
pub(super) mod recovery;
mod rotation;
mod snapshot_space;
pub(super) mod task;
mod wipe;
pub(super) mod worker;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::action::Persist;
use crate::entry::Entry;
use crate::membership::configuration::Configuration;
use crate::primitives::{ClusterId, HardState, Identity, Index};
use crate::wal::creation::create_log;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::Segment;
use crate::wal::segments::current::{Current, REST_BYTES};
use crate::wal::segments::error::RecoveryError;
use crate::wal::segments::record::{Control, Kind, append_record, encode_content, padded};
use crate::wal::segments::segment::{Header, Link};
use crate::wal::segments::state::{Change, State};
use crate::wal::segments::stats::WalStats;
use crate::wal::space::reserve::Reserve;
use crate::wal::space::room::Room;
use crate::wal::space::spare::{Spare, full};

use self::growth::Growth;
use self::options::WalOptions;
use self::reading::Point;

/// The log of one store.
///
/// Call [`Wal::append`] for any number of writes, then [`Wal::sync`] once. When it returns, they are durable, and
/// `Persisted` may be reported for the last one.
#[derive(Debug)]
pub struct Wal<D: Disk> {
    disk: D,
    /// Block size of the disk: every sync ends at a multiple of it.
    block: u64,
    options: WalOptions,
    identity: Identity,
    state: State,
    /// The last entry, or the base of an empty log.
    last: Index,
    /// The oldest needed segment according to synced records: earlier segments can be removed.
    oldest_synced: u64,
    /// Existing segments by number.
    segments: BTreeMap<u64, Segment>,
    current: Current,
    /// Where the store's state ends, with which the current segment begins. A start may have copied
    /// entries behind it.
    state_end: u64,
    /// The file of the current segment.
    file: D::File,
    /// The sealed segment that was read last, kept open.
    reading: Option<(u64, D::File)>,
    /// Positions from which entries can be read, ascending by index.
    points: Vec<Point>,
    /// Positions at which reads ended, the latest last.
    ended: Vec<Point>,
    spare: Option<Spare<D::File>>,
    reserve: Reserve,
    /// Whether the reserve is refilled. That takes a `LogLane`, in which votes do not wait behind commands.
    keeps_reserve: bool,
    /// The length of the files that the log has removed since the reserve was last complete. Its refill may take that space again.
    freed_bytes: u64,
    /// By how much the last command that was refused is larger than a segment, until a command is appended.
    excess_bytes: u64,
    origin: Origin,
    /// Files of removed segments, kept as later spares.
    kept: Vec<String>,
    kept_max: usize,
    /// Bytes of records since the latest snapshot: an upper limit for the growth of the state.
    since_snapshot: Growth,
    failed: Option<DiskError>,
    stats: WalStats,
}

/// The space from which the current segment was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// Space for any record.
    Ordinary,
    /// The space of the next snapshot. New commands would otherwise take that piece by piece.
    LastSpace,
    /// A file of the reserve.
    Reserve,
}

impl<D: Disk> Wal<D> {
    /// Creates the log of a new store, which holds only its identity and its initial configuration.
    ///
    /// # Errors
    ///
    /// [`RecoveryError::Exists`] if the disk already holds a log, or the error of the disk.
    pub fn create(
        disk: &mut D,
        identity: Identity,
        configuration: &Configuration,
    ) -> Result<(), RecoveryError> {
        let header = Header::new(1, identity, identity.member.store, Link::default());
        create_log(
            disk,
            header,
            State::new(configuration, header.number).record(),
        )
    }

    /// Returns the identity of the store.
    pub const fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns the counters of this log since it was opened.
    #[doc(hidden)]
    pub const fn stats(&self) -> WalStats {
        self.stats
    }

    /// Sets how many files of removed segments are kept for reuse, besides the one for the next segment.
    ///
    /// If that is as many as one compaction removes, new segments need no zero-filling, which would write as many
    /// bytes as the log itself. The kept files are removed when the next snapshot may need their space, and by the next
    /// start.
    pub const fn keep_files(&mut self, files: usize) {
        self.kept_max = files;
    }

    /// Appends one write. It is durable after the next [`Wal::sync`].
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`] if a new segment is needed and there is no space for it and the next snapshot. The write
    /// was not appended; it may be tried again, before any other write. [`Wal::perform`] appends it if a task queued
    /// behind it frees space. After any other error the write may be tried again, unless [`Wal::has_failed`].
    ///
    /// # Panics
    ///
    /// If the entries would leave a gap in the log or begin below its base.
    pub fn append(&mut self, persist: &Persist) -> Result<(), DiskError> {
        let mut room = Room::of(persist);
        // A snapshot mark allows a compaction, so it may take the last free space even with commands.
        if persist.snapshot.is_some() {
            room = room.max(Room::Scarce);
        }
        self.append_with(persist, room)
    }

    /// Appends one write, which may take the space of the class `room`.
    fn append_with(&mut self, persist: &Persist, room: Room) -> Result<(), DiskError> {
        let change = Change::of(persist);
        let hard_state = persist.hard_state.as_deref().copied();
        self.record(hard_state, change.as_ref(), &persist.entries, room)?;
        self.stats.persists += 1;
        Ok(())
    }

    /// Appends one record, in a new segment if it does not fit into the current one. Returns [`DiskError::Full`] if there is no
    /// space for a record of the class `room`.
    fn record(
        &mut self,
        hard_state: Option<HardState>,
        change: Option<&Change>,
        entries: &[Entry],
        room: Room,
    ) -> Result<(), DiskError> {
        self.check_failed()?;

        // The size is known only after encoding, so encode the record in place and take it back if it does not fit.
        let control = Control {
            watermark: self.current.synced,
            hard_state,
        };
        let kind = change.map_or(Kind::Persist, |_| Kind::Change);
        let before = self.current.buffer.len();
        let Current { seed, chain, .. } = self.current;
        let chain = append_record(seed, chain, kind, &mut self.current.buffer, |out| {
            encode_content(&control, change, entries, out);
        });
        let size = (self.current.buffer.len() - before) as u64;

        // The padding of the last block and a `Close` record have to fit, too.
        let needed = padded(self.current.end + size, self.block) + REST_BYTES;
        // A record that is larger than a segment extends one. Without space for that, no later record could pass it.
        let needed_alone = padded(self.state_end + size, self.block) + REST_BYTES;
        let excess = needed_alone.saturating_sub(self.options.segment_bytes);
        let extends_file = excess > 0 && needed > self.current.allocated;
        if extends_file && self.disk.free_bytes().is_some_and(|free| free < excess) {
            self.current.buffer.truncate(before);
            self.excess_bytes = excess;
            return Err(full());
        }

        if self.is_segment_full(needed) || !self.admits(room) {
            // The checksum depends on the segment, so the record is encoded again.
            self.current.buffer.truncate(before);
            self.rotate(room, padded(size, self.block) + REST_BYTES)?;
            return self.record(hard_state, change, entries, room);
        }

        // Urgent records pass a refused command, so only a command shows that it no longer waits.
        if room < Room::Urgent {
            self.excess_bytes = 0;
        }
        let offset = self.current.end;
        self.current.end += size;
        self.current.chain = chain;
        self.take_in(offset, hard_state, change, entries);
        self.stats.bytes += size;
        self.since_snapshot.add(size);
        Ok(())
    }

    /// Returns whether a record needs the next segment, because the current one would need a length of `needed` bytes.
    #[inline]
    fn is_segment_full(&self, needed: u64) -> bool {
        let limit = match self.origin {
            Origin::Ordinary => self.options.segment_bytes.min(self.current.allocated),
            // A file of the reserve may be larger than a tiny segment.
            Origin::LastSpace | Origin::Reserve => self.current.allocated,
        };
        // An unused whole segment takes a record of any size, because the next one would be no larger.
        let is_used = self.current.end > self.state_end;
        (is_used || self.is_cramped()) && needed > limit
    }

    /// Returns whether records of a class may use the space from which the current segment was made.
    #[inline]
    fn admits(&self, room: Room) -> bool {
        match self.origin {
            Origin::Ordinary => true,
            Origin::LastSpace => room > Room::Whole,
            Origin::Reserve => self.reserve.admits(room),
        }
    }

    /// Updates the state in memory for a record that was appended at `offset`. Panics if the record does not fit the log.
    fn take_in(
        &mut self,
        offset: u64,
        hard_state: Option<HardState>,
        change: Option<&Change>,
        entries: &[Entry],
    ) {
        // An installed snapshot replaces the whole log.
        if let Some(meta) = change.and_then(Change::installed) {
            assert!(
                meta.id.index >= self.state.base.id.index,
                "an installed snapshot is not older than the base of the log"
            );
            self.current.summary.restart();
            self.points.clear();
            self.last = meta.id.index;
        }
        if let Some(mark) = change.and_then(|change| change.snapshot.as_ref()) {
            // Entries were appended while the snapshot was written.
            let first_lacking = self.point_of(mark.meta().id.index.next());
            let point = first_lacking.map(|place| self.points[place]);
            self.since_snapshot = Growth::since(point, &self.segments, offset);
        }

        // A store without a cluster may join one with a lower term than that of the last leader it heard.
        let is_blank = self.identity.cluster == ClusterId::NONE;
        assert!(
            is_blank || hard_state.is_none_or(|new| new.term >= self.state.hard_state.term),
            "terms never decrease: append writes in the order of their ids"
        );
        self.state
            .follow(self.current.seed.number, hard_state, change);
        if let Some(identity) = change.and_then(|change| change.identity) {
            assert!(
                (identity.group, identity.member.node)
                    == (self.identity.group, self.identity.member.node),
                "a store keeps its node and group"
            );
            self.identity = identity;
        }

        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            let first = first.id.index;
            assert!(
                first > self.state.base.id.index && first <= self.last.next(),
                "entries leave no gap in the log: append writes in the order of their ids"
            );
            self.last = last.id.index;
        }
        let is_continued = self.current.summary.add(offset, entries);
        assert!(is_continued, "entries continue the log");
        self.merge_points();
    }

    /// Writes all appended records to the disk without a sync. They survive the end of the process, but may be lost in
    /// a power failure.
    ///
    /// # Errors
    ///
    /// As [`Wal::sync`].
    pub fn write(&mut self) -> Result<(), DiskError> {
        self.check_failed()?;
        self.flush()
    }

    /// Makes all appended writes durable with one sync.
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`] if there is no space; it may be tried again. After any other error the log refuses all
    /// operations, because the result of a failed sync is unknown.
    pub fn sync(&mut self) -> Result<(), DiskError> {
        self.check_failed()?;
        if self.current.is_synced() {
            return Ok(());
        }
        self.sync_records()?;
        self.stats.syncs += 1;

        // The record that has made segments unneeded is durable now.
        self.oldest_synced = self.state.oldest;
        self.drop_unneeded()
    }

    /// Writes and syncs the records that are not durable yet.
    fn sync_records(&mut self) -> Result<(), DiskError> {
        if self.current.is_synced() {
            return Ok(());
        }
        self.current.pad(self.block);
        self.flush()?;
        let result = self.disk.sync(&self.file);
        let settled = self.current.settle(result);
        self.remember_failure(settled)
    }

    /// Does one step of background work, which prepares the next segment. Returns whether there is more to do.
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`] if there is no space for another segment and the next snapshot. The log continues until the
    /// current segment is full; a snapshot and a compaction free space. Any other error may be temporary unless
    /// [`Wal::has_failed`]: nothing was lost, and it may be tried again.
    pub fn maintain(&mut self) -> Result<bool, DiskError> {
        self.check_failed()?;
        self.fill_spare()
    }

    /// Returns whether the current segment is smaller than usual, because the disk was full when it began.
    pub const fn is_cramped(&self) -> bool {
        self.current.allocated < self.options.segment_bytes
            || !matches!(self.origin, Origin::Ordinary)
    }

    /// Returns whether the log refuses all operations because the contents of the disk are unknown. A restart recovers
    /// the log. After any other error, the operation may be tried again.
    pub const fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Closes the log: syncs everything and records that it is synced, so that later damage can be told from a torn
    /// tail.
    ///
    /// # Errors
    ///
    /// The error of the disk; everything that was synced before stays.
    pub fn close(mut self) -> Result<(), DiskError> {
        self.sync()?;
        self.rest()?;
        self.disk.sync(&self.file)
    }

    /// Records on the disk that everything is synced, if it is. Damage to the last write can then be told from a torn
    /// tail even before the next write.
    ///
    /// The record itself is not synced, and the next write overwrites it. Call this while the log is idle.
    ///
    /// # Errors
    ///
    /// The error of the disk, after which the log refuses all operations. A full disk is not an error, because nothing
    /// depends on the record.
    pub fn rest(&mut self) -> Result<(), DiskError> {
        self.check_failed()?;
        let rested = self.current.rest(&mut self.disk, &self.file);
        self.remember_failure(rested).map(drop)
    }

    /// Writes the records that are only in memory.
    fn flush(&mut self) -> Result<(), DiskError> {
        let flushed = self.current.flush(&mut self.disk, &self.file);
        self.remember_failure(flushed)
    }

    /// Marks the log as failed after any error except a full disk: the contents of the disk are unknown then.
    fn remember_failure<T>(&mut self, result: Result<T, DiskError>) -> Result<T, DiskError> {
        if let Err(error @ (DiskError::Failed { .. } | DiskError::NotFound { .. })) = &result {
            self.failed.get_or_insert_with(|| error.clone());
        }
        result
    }

    /// Returns the first error that has made the log fail, if there is one.
    fn check_failed(&self) -> Result<(), DiskError> {
        self.failed.clone().map_or(Ok(()), Err)
    }
}
