//! Reading records: a single one, a footer, or all records of a segment.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::codec;
use crate::entry::{Entry, Payload};
use crate::primitives::Index;
use crate::wal::disk::{Disk, DiskError};

use super::error::{RecoveryError, damaged};
use super::range_crc::RangeCrc;
use super::record::{
    BadRecord, Footer, Kind, RECORD_HEADER_BYTES, Record, Seed, passes, read_record, record_bytes,
};
use super::segment::{HEADER_BYTES, Link, Summary, segment_name};
use super::state::State;

/// The records of a segment in order.
pub(crate) struct Walk {
    /// Number of the segment.
    number: u64,
    pub(crate) records: Vec<Record>,
    pub(crate) end: u64,
    pub(crate) chain: u32,
    /// Reason why no record follows.
    pub(crate) stopped: BadRecord,
}

impl Walk {
    /// Returns the start record, with which every segment has to begin.
    pub(crate) fn start_record(&self) -> Result<&Record, RecoveryError> {
        match self.records.first() {
            Some(record) if record.kind == Kind::Start => Ok(record),
            Some(_) | None => Err(damaged(
                self.number,
                HEADER_BYTES as u64,
                "a start record",
                "none",
            )),
        }
    }

    /// Reads the store's state from the first record of the segment.
    pub(crate) fn first_state(&self) -> Result<State, RecoveryError> {
        self.start_record()?.state()
    }

    /// Returns the error that says why no record follows at `end`.
    pub(crate) fn damage(&self) -> RecoveryError {
        let (expected, found) = match self.stopped {
            BadRecord::Missing(found) => ("a whole record".to_string(), found),
            BadRecord::Checksum { expected, found } => {
                (alloc::format!("record crc {expected:#010x}"), found)
            }
            BadRecord::Unknown(kind) => {
                return RecoveryError::UnknownRecord {
                    file: segment_name(self.number),
                    offset: self.end,
                    kind,
                };
            }
        };
        let found = alloc::format!("{found:#010x}");
        damaged(self.number, self.end, expected, found)
    }

    /// Compares the end of the records with the link in the next segment.
    pub(crate) fn check_end(&self, link: Link) -> Result<(), RecoveryError> {
        if self.end != link.end {
            return Err(self.damage());
        }
        if self.chain != link.chain {
            let expected = alloc::format!("a record with crc {:#010x} before it", link.chain);
            let found = alloc::format!("{:#010x}", self.chain);
            return Err(damaged(self.number, self.end, expected, found));
        }
        Ok(())
    }
}

/// Reads a whole file.
pub(crate) fn read_all<D: Disk>(disk: &mut D, file: &D::File) -> Result<Bytes, DiskError> {
    let length = disk.length(file)?;
    read_range(disk, file, 0, length)
}

/// Reads `length` bytes at an offset, or fewer if the file ends before.
pub(crate) fn read_range<D: Disk>(
    disk: &mut D,
    file: &D::File,
    offset: u64,
    length: u64,
) -> Result<Bytes, DiskError> {
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    let read = disk.read_at(file, offset, &mut bytes)?;
    bytes.truncate(read);
    Ok(Bytes::from(bytes))
}

/// Reads and verifies the record at an offset. Returns `None` if there is no valid one.
pub(crate) fn read_one<D: Disk>(
    disk: &mut D,
    file: &D::File,
    seed: Seed,
    offset: u64,
) -> Result<Option<Record>, DiskError> {
    let mut header = [0; RECORD_HEADER_BYTES];
    let length = disk.length(file)?;
    if disk.read_at(file, offset, &mut header)? < header.len() {
        return Ok(None);
    }
    let fits = |size: &usize| offset.saturating_add(*size as u64) <= length;
    let Some(size) = record_bytes(&header).filter(fits) else {
        return Ok(None);
    };
    let bytes = read_range(disk, file, offset, size as u64)?;
    Ok(read_record(seed, &bytes, offset, offset).ok())
}

/// Returns the summary in the footer of a segment whose records end at `link`, or `None` if it has no valid footer.
pub(crate) fn read_footer<D: Disk>(
    disk: &mut D,
    file: &D::File,
    seed: Seed,
    link: Link,
) -> Result<Option<Summary>, DiskError> {
    let Some(record) = read_one(disk, file, seed, link.end)? else {
        return Ok(None);
    };
    if record.kind != Kind::Footer || record.previous != link.chain {
        return Ok(None);
    }
    let footer = codec::decode_value::<Footer>(&record.payload).ok();
    Ok(footer.as_ref().and_then(Summary::from_footer))
}

/// Reads records from the header on, up to the first invalid one, a footer, or `limit`.
pub(crate) fn walk(seed: Seed, bytes: &Bytes, limit: u64) -> Walk {
    walk_from(seed, bytes, HEADER_BYTES as u64, seed.header, limit)
}

/// Reads records from an offset on. The first one must refer to the checksum `chain`.
fn walk_from(seed: Seed, bytes: &Bytes, begin: u64, chain: u32, limit: u64) -> Walk {
    let mut walk = Walk {
        number: seed.number,
        records: Vec::new(),
        end: begin,
        chain,
        stopped: BadRecord::Missing(0),
    };
    while walk.end < limit {
        match read_record(seed, bytes, 0, walk.end) {
            Err(bad) => {
                walk.stopped = bad;
                break;
            }
            Ok(record) if record.previous != walk.chain => {
                walk.stopped = BadRecord::Checksum {
                    expected: walk.chain,
                    found: record.previous,
                };
                break;
            }
            // The segment was about to be sealed, but a crash prevented the next one.
            Ok(record) if record.kind == Kind::Footer => break,
            Ok(record) => {
                walk.end = record.next;
                walk.chain = record.crc;
                walk.records.push(record);
            }
        }
    }
    walk
}

/// Strips most of the zeros at the end.
pub(super) fn without_zeros(bytes: &[u8]) -> &[u8] {
    const ZEROS: [u8; 4 << 10] = [0; 4 << 10];
    let parts = bytes.rchunks(ZEROS.len());
    let zeros = parts.take_while(|part| **part == ZEROS[..part.len()]);
    let zeros: usize = zeros.map(<[u8]>::len).sum();
    &bytes[..bytes.len() - zeros]
}

/// Finds records after a part of the segment that cannot be read.
pub(crate) struct Gaps<'a> {
    seed: Seed,
    bytes: &'a Bytes,
    /// Only zeros follow this offset, so no record begins there.
    written: u64,
    ranges: Option<RangeCrc<'a>>,
}

impl<'a> Gaps<'a> {
    pub(crate) fn new(seed: Seed, bytes: &'a Bytes) -> Self {
        Self {
            seed,
            bytes,
            written: without_zeros(bytes).len() as u64,
            ranges: None,
        }
    }

    /// Reads records from the next valid one at or after an offset, if there is one before `limit`.
    pub(crate) fn walk(&mut self, from: u64, limit: u64) -> Option<Walk> {
        let end = limit.min(self.written);
        let mut offsets = (from..end).step_by(8);
        let record = offsets.find_map(|offset| self.record(offset))?;
        Some(walk_from(
            self.seed,
            self.bytes,
            record.offset,
            record.previous,
            limit,
        ))
    }

    /// Returns the record at an offset, if a valid one begins there.
    fn record(&mut self, offset: u64) -> Option<Record> {
        let place = usize::try_from(offset).ok()?;
        let header = self.bytes[place..].first_chunk::<RECORD_HEADER_BYTES>()?;
        record_bytes(header)?;
        let ranges = self.ranges.get_or_insert_with(|| RangeCrc::new(self.bytes));
        if !passes(self.seed, self.bytes, ranges, place) {
            return None;
        }
        let record = read_record(self.seed, self.bytes, 0, offset).ok()?;
        // A footer only summarizes entries that are in the segment itself.
        (record.kind != Kind::Footer).then_some(record)
    }
}

/// Returns the summary of the entries in these records of a segment, or an error if they do not fit together.
pub(crate) fn summarize(records: &[Record]) -> Result<Summary, RecoveryError> {
    let mut summary = Summary::default();
    for record in records {
        let content = record.content()?;
        if content.voids_log() {
            summary.restart();
        }
        let entries = &content.entries;
        if !summary.add(record.offset, entries) {
            let found = entries.first().map_or(Index(0), |entry| entry.id.index);
            let expected = "entries that follow the log";
            return Err(damaged(record.segment, record.offset, expected, found));
        }
    }
    Ok(summary)
}

/// Loads the latest entries above the base into memory, up to `bytes_max`, from the newest segment's records that are
/// not void.
///
/// Payloads are copied, so that they do not keep the whole segment in memory.
pub(crate) fn load_tail(
    records: &[Record],
    base: Index,
    bytes_max: u64,
) -> Result<Vec<Entry>, RecoveryError> {
    let mut tail: Vec<Entry> = Vec::new();
    for record in records {
        let entries = record.content()?.entries;
        if let Some(first) = entries.first() {
            let keep = tail.partition_point(|entry| entry.id.index < first.id.index);
            tail.truncate(keep);
        }
        tail.extend(entries);
    }
    let above = tail.partition_point(|entry| entry.id.index <= base);
    tail.drain(..above);
    let mut bytes = 0_u64;
    let within = |entry: &&Entry| {
        bytes = bytes.saturating_add(entry.memory_bytes());
        bytes <= bytes_max
    };
    let count = tail.iter().rev().take_while(within).count();
    let mut tail = tail.split_off(tail.len() - count);
    for entry in &mut tail {
        if let Payload::Command(command) = &mut entry.payload {
            *command = Bytes::copy_from_slice(command);
        }
    }
    Ok(tail)
}
