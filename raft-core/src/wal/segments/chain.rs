//! The chain of segments that make up the log, found by following the headers back from the newest one.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::collections::{sort, sort_by};
use crate::wal::disk::{Disk, DiskError};

use super::error::{RecoveryError, damaged};
use super::record::Seed;
use super::segment::{HEADER_BYTES, Header, HeaderBytes, segment_name, segment_number};
use super::witness;
use crate::primitives::StorageId;

/// A segment and its header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Segment {
    pub(crate) header: Header,
    pub(crate) seed: Seed,
}

impl Segment {
    /// Creates a segment from its header and the header's checksum.
    pub(crate) fn new(header: Header, crc: u32) -> Self {
        let seed = Seed::new(header.number, crc);
        Self { header, seed }
    }

    /// Returns the store id at the time when the segment began.
    pub(crate) const fn store(&self) -> StorageId {
        self.header.identity.member.store
    }
}

/// The segments of a log, oldest first.
#[derive(Default)]
pub(crate) struct Chain {
    pub(crate) headers: Vec<Segment>,
    /// Number of the segment before the oldest one, if that file does not exist: the log must not need it.
    pub(crate) missing: Option<u64>,
    /// Segments that a crash left behind and to which no other refers, oldest first.
    pub(crate) stale: Vec<Segment>,
}

/// Reads the headers of all segments, following the chain back from the newest one.
pub(crate) fn open_chain<D: Disk>(
    disk: &mut D,
    names: &[String],
    version: u16,
) -> Result<Chain, RecoveryError> {
    let mut numbers: Vec<u64> = names
        .iter()
        .filter_map(|name| segment_number(name))
        .collect();
    sort_by(&mut numbers, |one, other| other.cmp(one));
    let mut chain = Chain::default();
    let mut wanted = numbers.first().copied();
    for number in numbers {
        let segment = read_header(disk, number, version)?;
        check_same_store(&chain, &segment)?;
        if Some(number) != wanted {
            // Left behind by a crash between naming a new segment and removing an old one.
            chain.stale.push(segment);
            continue;
        }
        let previous = segment.header.link.previous;
        wanted = (previous != 0).then_some(previous);
        chain.headers.push(segment);
    }
    // After the headers, so that the log of another kind or version is reported as that.
    witness::check(names)?;
    chain.missing = wanted;
    chain.headers.reverse();
    chain.stale.reverse();
    Ok(chain)
}

/// Refuses segments of other stores, so that they are neither used nor removed. A newer segment must be able to follow
/// each one.
fn check_same_store(newer: &Chain, segment: &Segment) -> Result<(), RecoveryError> {
    let mut others = newer.headers.iter().chain(&newer.stale);
    let is_followed = others.any(|other| other.header.may_follow(&segment.header));
    let Some(newest) = newer.headers.first().filter(|_| !is_followed) else {
        return Ok(());
    };
    Err(RecoveryError::Foreign {
        file: segment_name(segment.header.number),
        expected: Box::new(newest.header.identity),
        found: Box::new(segment.header.identity),
    })
}

/// Removes segments durably, oldest first.
///
/// Syncs the directory between segments of different stores. Otherwise a crash could leave a segment of the former
/// store whose connection to the present one is lost.
pub(crate) fn remove_segments<D: Disk>(
    disk: &mut D,
    segments: &[Segment],
) -> Result<(), DiskError> {
    for (place, segment) in segments.iter().enumerate() {
        disk.remove(&segment_name(segment.header.number))?;
        let next = segments.get(place + 1);
        if next.is_none_or(|next| next.store() != segment.store()) {
            disk.sync_directory()?;
        }
    }
    Ok(())
}

/// Reads and verifies the header of a segment in this version of the format, and checks the length of its file.
pub(crate) fn read_header<D: Disk>(
    disk: &mut D,
    number: u64,
    version: u16,
) -> Result<Segment, RecoveryError> {
    let file = disk.open(&segment_name(number))?;
    let mut bytes = [0; HEADER_BYTES];
    let read = disk.read_at(&file, 0, &mut bytes)?;
    if read < HEADER_BYTES {
        let found = format!("{read} bytes");
        return Err(damaged(number, 0, "a segment header of 128 bytes", found));
    }
    let segment = segment_of(number, &bytes, version)?;
    check_length(&segment.header, disk.length(&file)?)?;
    Ok(segment)
}

/// Checks that the file of a segment did not become shorter.
pub(crate) fn check_length(header: &Header, length: u64) -> Result<(), RecoveryError> {
    if length < header.allocated {
        let expected = format!("{} bytes", header.allocated);
        let found = format!("a file of {length}");
        return Err(damaged(header.number, length, expected, found));
    }
    Ok(())
}

/// Reads the first bytes of segment `number`.
pub(crate) fn segment_of(
    number: u64,
    bytes: &HeaderBytes,
    version: u16,
) -> Result<Segment, RecoveryError> {
    let (header, crc) = Header::decode(number, bytes, version)?;
    if header.number != number || header.link.previous >= number {
        let expected = format!("segment {number}");
        let found = format!("{} after {}", header.number, header.link.previous);
        return Err(damaged(number, 16, expected, found));
    }
    Ok(Segment::new(header, crc))
}

/// Returns an error if a segment was deleted or moved: no start would accept what is written afterwards.
pub(crate) fn check_files(
    disk: &mut impl Disk,
    mut expected: impl Iterator<Item = u64>,
) -> Result<(), DiskError> {
    // A failed listing, for example with too many open files, says nothing about the log.
    let Ok(names) = disk.list() else {
        return Ok(());
    };
    let mut found: Vec<u64> = names
        .iter()
        .filter_map(|name| segment_number(name))
        .collect();
    sort(&mut found);
    match expected.find(|number| found.binary_search(number).is_err()) {
        Some(missing) => Err(DiskError::NotFound {
            name: segment_name(missing),
        }),
        None => Ok(()),
    }
}
