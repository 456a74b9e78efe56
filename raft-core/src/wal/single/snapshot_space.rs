//! The space that the log leaves for the next snapshot, without which it could never be compacted.
//!
//! Read first: "Disk space" in `docs/wal-format.md`.
//!
//! Invariant: the files of the log grow only if the next snapshot still fits after commands have filled them. Starts and urgent
//! records take the reserve otherwise, and free space only once that is used up. If the snapshot cannot fit anyway, a start takes
//! a small segment for deletions.

use alloc::collections::BTreeMap;

use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::Segment;
use crate::wal::snapshots::name::{is_snapshot, is_whole_snapshot};
use crate::wal::space::spare::{HEADROOM_BYTES, SPARE_NAME, full, is_kept};

use super::growth::Growth;
use super::reading::Point;
use super::{Origin, Wal};

/// The segments that a log may still have after a snapshot and a compaction: the current one, and the one in which the snapshot ends.
const SEGMENTS_COMPACTED: u64 = 2;

/// The free space that the segment of a start has to leave for the next snapshot.
#[derive(Default)]
pub(super) struct Left {
    /// Beside a whole segment.
    pub(super) whole_bytes: u64,
    /// Beside a small segment. The reserve is taken instead.
    pub(super) small_bytes: u64,
}

/// Returns whether a log has segments that a compaction could remove.
///
/// Only such a log leaves space for the commands that it has yet to get. Any other would gain nothing by refusing them, and
/// they may be deletions.
fn is_long(segments: &BTreeMap<u64, Segment>, segment_bytes: u64) -> bool {
    // A recycled file can be longer than a segment: a footer or a large record has extended it, or it was made with other options.
    let lengths = segments
        .values()
        .map(|segment| segment.header.allocated.min(segment_bytes));
    lengths.sum::<u64>() > SEGMENTS_COMPACTED * segment_bytes
}

/// Returns the length of the latest snapshot, or zero if there is none.
fn latest_bytes<D: Disk>(disk: &mut D) -> Result<u64, DiskError> {
    // The names of snapshots sort by their last entries.
    let names = disk.list()?.into_iter();
    let Some(latest) = names.filter(|name| is_whole_snapshot(name)).max() else {
        return Ok(0);
    };
    let file = disk.open(&latest)?;
    disk.length(&file)
}

/// Returns the length of all snapshots, complete or not, and of the files for later segments.
fn snapshot_and_spare_bytes<D: Disk>(disk: &mut D) -> Result<u64, DiskError> {
    let mut bytes = 0;
    for name in disk.list()? {
        if is_snapshot(&name) || is_kept(&name) || name == SPARE_NAME {
            // The start needs none of these files, so one that cannot be opened must not fail it.
            let length = disk.open(&name).and_then(|file| disk.length(&file));
            bytes += length.unwrap_or(0);
        }
    }
    Ok(bytes)
}

/// Returns the space that the segment of a start has to leave free. The latest snapshot lacks the entries of the sealed segments from
/// `point` on, and records of `newest_bytes` in the newest one.
pub(super) fn left_by_start<D: Disk>(
    disk: &mut D,
    segments: &BTreeMap<u64, Segment>,
    segment_bytes: u64,
    point: Option<Point>,
    newest_bytes: u64,
) -> Result<Left, DiskError> {
    let Some(free) = disk.free_bytes() else {
        return Ok(Left::default());
    };
    let latest = latest_bytes(disk)?;
    let to_come = if is_long(segments, segment_bytes) {
        segment_bytes
    } else {
        0
    };

    // The records are read only while their exact size may decide.
    let mut growth = Growth::since(point, segments, 0);
    growth.add(newest_bytes);
    let others = segment_bytes + latest + to_come;
    while free < others + growth.bytes_max() && growth.count_next(disk, segments) {}
    let snapshot = latest + growth.bytes_max();

    // The node can free all of these files but the latest snapshot, and the segments that this snapshot covers.
    let removable = snapshot_and_spare_bytes(disk)?.saturating_sub(latest);
    let newest = segments.keys().next_back().copied().unwrap_or(0);
    let covered = segments.range(..point.map_or(newest, |point| point.segment));
    let compactable: u64 = covered.map(|(_, segment)| segment.header.allocated).sum();

    // If the snapshot does not fit even then, only deletions help. A small segment admits them, unlike a file of the reserve.
    let available = free.saturating_add(removable + compactable);
    // The estimate may be too high, and a disk of the documented size has only one segment to spare. Unless the small segment
    // fits well into that, even a snapshot of the present size has to lack space.
    let is_affordable = segment_bytes >= 2 * HEADROOM_BYTES;
    let needs_deletions = available < if is_affordable { snapshot } else { latest };
    let whole_bytes = snapshot + to_come;
    let small_bytes = if needs_deletions && free >= HEADROOM_BYTES {
        0
    } else {
        whole_bytes
    };
    Ok(Left {
        whole_bytes,
        small_bytes,
    })
}

impl<D: Disk> Wal<D> {
    /// Returns the largest possible size of the next snapshot, if the records since the latest one take `growth` bytes so far.
    pub(super) fn next_snapshot_bytes(&mut self, growth: u64) -> Result<u64, DiskError> {
        Ok(latest_bytes(&mut self.disk)? + growth + self.growth_to_come())
    }

    /// Returns [`DiskError::Full`] unless the files can grow by `bytes` and leave space for the next snapshot.
    pub(super) fn check_room(&mut self, bytes: u64) -> Result<(), DiskError> {
        self.check_room_with(bytes, self.since_snapshot.bytes_max())
    }

    /// Counts the records in one more part of the log, if a lower estimate of the next snapshot could leave space for a segment.
    /// Returns whether it did.
    pub(super) fn refine_growth(&mut self) -> bool {
        let least = self.since_snapshot.bytes_min();
        let could_fit = self.check_room_with(self.options.segment_bytes, least);
        could_fit.is_ok()
            && self
                .since_snapshot
                .count_next(&mut self.disk, &self.segments)
    }

    /// Returns whether the log has segments that a compaction could remove.
    pub(super) fn is_long(&self) -> bool {
        is_long(&self.segments, self.options.segment_bytes)
    }

    /// Returns whether the sealed segments take as much space as a whole one, which a compaction could free.
    pub(super) fn can_free_segment(&self) -> bool {
        let sealed = self.segments.range(..self.current.seed.number);
        let lengths = sealed.map(|(_, segment)| segment.header.allocated);
        lengths.sum::<u64>() >= self.options.segment_bytes
    }

    /// As [`Wal::check_room`], for this size of the records since the latest snapshot. A disk that cannot tell its free space passes.
    fn check_room_with(&mut self, bytes: u64, growth: u64) -> Result<(), DiskError> {
        let Some(free) = self.disk.free_bytes() else {
            return Ok(());
        };
        if free < bytes + self.next_snapshot_bytes(growth)? {
            return Err(full());
        }
        Ok(())
    }

    /// Returns the space for commands in the current segment and in the next one. No further check precedes those commands.
    fn growth_to_come(&self) -> u64 {
        if !self.is_long() {
            return 0;
        }
        let size = self.options.segment_bytes;
        let limit = match self.origin {
            Origin::Ordinary => size.min(self.current.allocated),
            Origin::LastSpace | Origin::Reserve => 0,
        };
        limit.saturating_sub(self.current.end) + size
    }
}
