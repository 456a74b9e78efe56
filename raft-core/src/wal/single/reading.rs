//! Reading entries back.
//!
//! Invariant: points ascend in index and in position, and reading from one point up to the next yields the entries
//! that the log holds there. The position at which a read ended lies between two points, or is ignored.

use alloc::string::String;
use alloc::vec::Vec;

use crate::action::ReadLog;
use crate::entry::Entry;
use crate::event::LogReadOutcome;
use crate::primitives::Index;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::record::{Kind, Record};
use crate::wal::segments::segment::segment_name;
use crate::wal::segments::walk;

use super::Wal;

/// Number of reads whose end is remembered. Peers and the state machine continue there, and a peer may go back a little.
const ENDS_MAX: usize = 32;

/// Position at which a run of entries begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) first: Index,
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

impl<D: Disk> Wal<D> {
    /// As [`Wal::try_read`], for drivers that do not try again: a failing disk counts as damage.
    pub fn read(&mut self, request: &ReadLog) -> LogReadOutcome {
        let read = self.try_read(request);
        read.unwrap_or(LogReadOutcome::Damaged)
    }

    /// Reads entries back and verifies them.
    ///
    /// # Errors
    ///
    /// The error of the disk, for example too many open files. The log may be intact; try again later.
    pub fn try_read(&mut self, request: &ReadLog) -> Result<LogReadOutcome, DiskError> {
        if request.from <= self.state.base.id.index {
            return Ok(LogReadOutcome::Compacted);
        }
        let snapshot = self.state.snapshot.as_ref();
        let is_covered = snapshot.is_some_and(|meta| request.from <= meta.id.index);
        let read = self.read_entries(request);
        Ok(match read {
            Ok(entries) if !entries.is_empty() => LogReadOutcome::Entries(entries),
            // The snapshot replaces damaged entries.
            Ok(_) | Err(DiskError::NotFound { .. }) if is_covered => LogReadOutcome::Compacted,
            // A needed segment is missing.
            Ok(_) | Err(DiskError::NotFound { .. }) => LogReadOutcome::Damaged,
            Err(error) => return Err(error),
        })
    }

    /// Returns the file that holds an entry, or `None` if the log does not hold it.
    pub fn file_of(&self, index: Index) -> Option<String> {
        if index <= self.state.base.id.index {
            return None;
        }
        let place = self.point_of(index)?;
        Some(segment_name(self.points[place].segment))
    }

    /// Copies the latest point of the current segment to the points of the log.
    pub(super) fn merge_points(&mut self) {
        let segment = self.current.seed.number;
        let Some((first, offset)) = self.current.summary.points.last().copied() else {
            return;
        };
        let newest = Point {
            first,
            segment,
            offset,
        };
        if self.points.last() != Some(&newest) {
            let keep = self.points.partition_point(|point| point.first < first);
            self.points.truncate(keep);
            self.points.push(newest);
        }
    }

    /// Reads entries up to the first one that is missing, damaged or not written yet.
    fn read_entries(&mut self, request: &ReadLog) -> Result<Vec<Entry>, DiskError> {
        let ReadLog { from, to, .. } = *request;
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut place = self.points.partition_point(|point| point.first <= from);
        let mut wanted = from;
        while wanted <= to && place > 0 {
            let point = self.points[place - 1];
            // From the next point on, later records replace these entries.
            let next = self.points.get(place).map(|point| point.first);
            let limit = next.map_or(to, |next| to.min(next.previous()));
            let mut offset = self.closest_offset(point, wanted);
            while wanted <= limit {
                let Some(record) = self.read_record_at(point.segment, offset)? else {
                    return Ok(entries);
                };
                offset = record.next;
                match record.kind {
                    Kind::Persist | Kind::Change => {}
                    Kind::Pad => continue,
                    // The segment ends here; the next point is in another one.
                    Kind::Start | Kind::Footer | Kind::Close => break,
                }
                let Ok(content) = record.content() else {
                    return Ok(entries);
                };
                for entry in content.entries {
                    if entry.id.index != wanted || wanted > limit {
                        continue;
                    }
                    bytes += entry.memory_bytes();
                    let here = Point {
                        first: wanted,
                        segment: point.segment,
                        offset: record.offset,
                    };
                    if bytes > request.bytes_max && !entries.is_empty() {
                        self.remember_end(here);
                        return Ok(entries);
                    }
                    entries.push(entry);
                    // The next entry may be in the same record.
                    if wanted == to {
                        self.remember_end(here);
                    }
                    wanted = wanted.next();
                }
            }
            // The read goes on only if the next point continues it without a gap.
            if next.is_none_or(|next| next != wanted) {
                break;
            }
            place += 1;
        }
        Ok(entries)
    }

    /// Returns the offset from which to read an entry between this point and the next: the end of an earlier read, if
    /// that is closer.
    fn closest_offset(&self, point: Point, wanted: Index) -> u64 {
        let ends = self.ended.iter();
        let before = ends.filter(|end| end.segment == point.segment && end.first <= wanted);
        before.fold(point.offset, |offset, end| offset.max(end.offset))
    }

    /// Remembers the position at which the next read is likely to begin.
    fn remember_end(&mut self, at: Point) {
        if self.ended.len() == ENDS_MAX {
            self.ended.remove(0);
        }
        self.ended.push(at);
    }

    /// Returns the last point from which the entry can be read, or `None` if there is no such entry.
    pub(super) fn point_of(&self, index: Index) -> Option<usize> {
        let place = self.points.partition_point(|point| point.first <= index);
        place.checked_sub(1).filter(|_| index <= self.last)
    }

    /// Reads one record, or returns `None` if it is missing or damaged. The file of a sealed segment stays open for the next read.
    fn read_record_at(&mut self, segment: u64, offset: u64) -> Result<Option<Record>, DiskError> {
        let Some(seed) = self.segments.get(&segment).map(|segment| segment.seed) else {
            return Ok(None);
        };
        if segment == self.current.seed.number {
            return walk::read_one(&mut self.disk, &self.file, seed, offset);
        }
        let file = match self.reading.take() {
            Some((open, file)) if open == segment => file,
            Some(_) | None => self.disk.open(&segment_name(segment))?,
        };
        let record = walk::read_one(&mut self.disk, &file, seed, offset);
        self.reading = Some((segment, file));
        record
    }
}
