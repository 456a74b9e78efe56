//! Distinguishes a torn tail, which is dropped, from damage, which is reported.
//!
//! Invariant: data that some record proves to have been synced never counts as torn.

use bytes::Bytes;

use super::chain::Segment;
use super::error::RecoveryError;
use super::range_crc::RangeCrc;
use super::record::{BadRecord, RECORD_HEADER_BYTES, passes, peek_watermark};
use super::segment::Header;
use super::walk::{Walk, without_zeros};

/// Returns the highest offset up to which header and records prove that everything was synced.
pub(crate) fn known_synced(header: &Header, bytes: &Bytes, walk: &Walk) -> u64 {
    let records = walk.records.iter();
    let watermarks = records.filter_map(|record| peek_watermark(bytes, record.offset));
    watermarks.fold(header.begun, u64::max)
}

/// Returns an error if the records end because of damage and not in a torn tail.
///
/// A later record whose watermark covers the gap proves that synced data was lost, which the node may have
/// acknowledged. So does a header that was written after the missing part was synced. A valid record of an unknown kind
/// is an error, too.
pub(crate) fn check_torn(
    segment: &Segment,
    bytes: &Bytes,
    walk: &Walk,
) -> Result<(), RecoveryError> {
    if walk.end < segment.header.begun || matches!(walk.stopped, BadRecord::Unknown(_)) {
        return Err(walk.damage());
    }
    let mut ranges = None;
    let mut offset = walk.end;
    // Most of a segment may never have been written, and must not slow down a start.
    let last_header = bytes.len().saturating_sub(RECORD_HEADER_BYTES);
    let end = without_zeros(bytes).len().min(last_header) as u64;
    while offset < end {
        let knows = peek_watermark(bytes, offset)
            .is_some_and(|mark| mark > walk.end && mark <= offset && mark.is_multiple_of(8));
        if knows {
            let ranges = ranges.get_or_insert_with(|| RangeCrc::new(bytes));
            let place = usize::try_from(offset).unwrap_or(usize::MAX);
            if passes(segment.seed, bytes, ranges, place) {
                return Err(walk.damage());
            }
        }
        offset += 8;
    }
    Ok(())
}
