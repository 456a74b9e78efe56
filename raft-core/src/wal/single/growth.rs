//! The size of all records since the latest snapshot, by which the next one can be larger.
//!
//! Invariant: padding does not count. After a start or a snapshot, only the length of the log is known, which includes padding.
//! On a disk with little space, the records are read to find their size.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::Segment;
use crate::wal::segments::record::{Kind, Seed};
use crate::wal::segments::segment::segment_name;
use crate::wal::segments::walk::{read_range, walk};

use super::reading::Point;

/// The bytes of records since the latest snapshot.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    counted: u64,
    /// Parts of the log from before the start, or from before the mark of the snapshot.
    uncounted: Vec<Part>,
}

/// Records of one segment.
#[derive(Debug)]
struct Part {
    segment: u64,
    from: u64,
    to: u64,
}

impl Part {
    const fn length(&self) -> u64 {
        self.to.saturating_sub(self.from)
    }
}

impl Growth {
    /// Returns the growth by the records from a point, if there is one, up to the offset `end` in the newest segment.
    pub(super) fn since(point: Option<Point>, segments: &BTreeMap<u64, Segment>, end: u64) -> Self {
        let (Some(point), Some((newest, _))) = (point, segments.last_key_value()) else {
            return Self::default();
        };
        let part = |segment, to| {
            let is_first = segment == point.segment;
            let from = if is_first { point.offset } else { 0 };
            Part { segment, from, to }
        };
        // The header of each segment says where the records of the previous one end.
        let later = segments.range(point.segment + 1..);
        let links = later.map(|(_, segment)| segment.header.link);
        let mut uncounted: Vec<Part> = links.map(|link| part(link.previous, link.end)).collect();
        uncounted.push(part(*newest, end));
        uncounted.retain(|part| part.length() > 0);
        Self {
            counted: 0,
            uncounted,
        }
    }

    pub(super) const fn add(&mut self, bytes: u64) {
        self.counted += bytes;
    }

    /// Returns the lower limit of the growth: the records that were counted.
    pub(super) const fn bytes_min(&self) -> u64 {
        self.counted
    }

    /// Returns the upper limit of the growth, which includes the padding in the uncounted parts.
    pub(super) fn bytes_max(&self) -> u64 {
        let uncounted: u64 = self.uncounted.iter().map(Part::length).sum();
        self.counted + uncounted
    }

    /// Reads one part of the log to count its records. Returns false if all are counted.
    pub(super) fn count_next<D: Disk>(
        &mut self,
        disk: &mut D,
        segments: &BTreeMap<u64, Segment>,
    ) -> bool {
        let Some(part) = self.uncounted.pop() else {
            return false;
        };
        let seed = segments.get(&part.segment).map(|segment| segment.seed);
        let counted = seed.and_then(|seed| count(disk, seed, &part).ok()?);
        // If it cannot be read, the upper limit stays.
        self.counted += counted.unwrap_or_else(|| part.length());
        true
    }
}

/// Returns the size of the records in a part of the log, or `None` if they are damaged.
fn count<D: Disk>(disk: &mut D, seed: Seed, part: &Part) -> Result<Option<u64>, DiskError> {
    let file = disk.open(&segment_name(part.segment))?;
    let walk = walk(seed, &read_range(disk, &file, 0, part.to)?, part.to);
    let records = walk
        .records
        .iter()
        .filter(|record| record.offset >= part.from);
    let records = records.filter(|record| matches!(record.kind, Kind::Persist | Kind::Change));
    let size = records.map(|record| record.next - record.offset).sum();
    Ok((walk.end == part.to).then_some(size))
}
