//! Framing of records, which detects torn, damaged, moved and recycled ones.
//!
//! `docs/wal-format.md` describes the bytes. The checksum of a record covers everything but itself and is seeded with
//! the header of its segment, so records of another segment, another store or a recycled file fail verification. Each
//! record contains the checksum of the previous one, so a missing record is detected.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use crc32fast::Hasher;
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::entry::Entry;
use crate::membership::configuration::Configuration;
use crate::primitives::{EntryId, HardState, Index};

use super::error::{RecoveryError, damaged};
use super::range_crc::RangeCrc;
use super::state::{Change, State};

pub(crate) const RECORD_HEADER_BYTES: usize = 16;
const ALIGNMENT: usize = 8;
/// Upper limit for the size of the control part of a `Persist` record.
const CONTROL_BYTES_MAX: usize = 128;

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// State of the store at the start of a segment. Always and only the first record.
    Start = 1,
    /// One atomic write of the log lane: entries, term and vote.
    Persist = 2,
    /// Summary of a sealed segment.
    Footer = 3,
    /// Marks an idle log: everything before it is synced. The next write overwrites it.
    Close = 4,
    /// Padding up to the end of a block, so that later writes share no block with synced records.
    Pad = 5,
    /// A write that also changes the store's snapshot, identity or base.
    Change = 6,
}

/// A record that is still to be written, at the beginning of a segment.
pub(crate) struct NewRecord {
    pub(crate) kind: Kind,
    pub(crate) payload: Vec<u8>,
}

impl NewRecord {
    /// Returns the space that the record takes in a segment.
    pub(crate) const fn size(&self) -> u64 {
        record_size(self.payload.len())
    }
}

/// Seed of the checksums in a segment: its number and the checksum of its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seed {
    pub(crate) number: u64,
    pub(crate) header: u32,
    /// The checksum of both, which each record continues.
    prefix: u32,
}

impl Kind {
    /// Returns the name used in `docs/wal-format.md`.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Persist => "persist",
            Self::Footer => "footer",
            Self::Close => "close",
            Self::Pad => "pad",
            Self::Change => "change",
        }
    }

    /// Returns `None` for a kind that only a later version knows.
    const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Start),
            2 => Some(Self::Persist),
            3 => Some(Self::Footer),
            4 => Some(Self::Close),
            5 => Some(Self::Pad),
            6 => Some(Self::Change),
            _ => None,
        }
    }
}

/// The control part of a `Persist` or `Change` record, and all of a `Close` record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Control {
    /// Everything in the segment before this offset was synced when the record was written.
    pub(crate) watermark: u64,
    pub(crate) hard_state: Option<HardState>,
}

impl Control {
    /// Appends it, preceded by its length.
    #[inline]
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        codec::with_length(out, |out| {
            codec::encode_number(self.watermark, out);
            match self.hard_state {
                None => out.push(0),
                Some(_) => codec::encode_value(&self.hard_state, out),
            }
        });
    }
}

/// The payload of a `Footer` record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Footer {
    /// First index written to the segment, if there are entries.
    pub(crate) first: Option<Index>,
    /// First entry of each term.
    pub(crate) runs: Vec<EntryId>,
    /// Last index.
    pub(crate) last: Index,
    pub(crate) configurations: Vec<(Index, Arc<Configuration>)>,
    /// Sparse index: the offset from which to read an entry.
    pub(crate) points: Vec<(Index, u64)>,
}

/// A verified record.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// Number of its segment.
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) kind: Kind,
    pub(crate) payload: Bytes,
    /// Checksum of the record, to which the next one refers.
    pub(crate) crc: u32,
    /// Checksum of the previous record.
    pub(crate) previous: u32,
    /// Offset of the next record.
    pub(crate) next: u64,
}

/// Reason why there is no valid record at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadRecord {
    /// The bytes cannot be a record; contains the first four.
    Missing(u32),
    /// A checksum does not match.
    Checksum { expected: u32, found: u32 },
    /// The record is valid, but of a kind that only a later version knows.
    Unknown(u8),
}

/// Appends a record to `out` and returns its checksum.
///
/// # Panics
///
/// If the payload is 4 GiB or more, which the quotas prevent.
#[inline]
pub(crate) fn append_record(
    seed: Seed,
    previous: u32,
    kind: Kind,
    out: &mut Vec<u8>,
    payload: impl FnOnce(&mut Vec<u8>),
) -> u32 {
    let start = out.len();
    out.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
    payload(out);
    let length = u32::try_from(out.len() - start - RECORD_HEADER_BYTES);
    let length = length.unwrap_or_else(|_| unreachable!("a record is smaller than 4 GiB"));
    out.resize(out.len().next_multiple_of(ALIGNMENT), 0);
    out[start + 4..start + 8].copy_from_slice(&length.to_le_bytes());
    out[start + 8..start + 12].copy_from_slice(&previous.to_le_bytes());
    out[start + 12] = kind as u8;
    let crc = checksum(seed, &out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    crc
}

impl Seed {
    pub(crate) fn new(number: u64, header: u32) -> Self {
        let mut hasher = Hasher::new();
        hasher.update(&number.to_le_bytes());
        hasher.update(&header.to_le_bytes());
        Self {
            number,
            header,
            prefix: hasher.finalize(),
        }
    }

    #[inline]
    fn hasher(self) -> Hasher {
        Hasher::new_with_initial(self.prefix)
    }
}

#[inline]
fn checksum(seed: Seed, covered: &[u8]) -> u32 {
    let mut hasher = seed.hasher();
    hasher.update(covered);
    hasher.finalize()
}

/// Returns whether a valid record begins at `place`.
pub(crate) fn passes(seed: Seed, bytes: &[u8], ranges: &RangeCrc<'_>, place: usize) -> bool {
    let Some(header) = bytes[place..].first_chunk::<RECORD_HEADER_BYTES>() else {
        return false;
    };
    let end = record_bytes(header).and_then(|size| place.checked_add(size));
    let is_valid = |end| (&header[..4]).get_u32_le() == ranges.after(seed.hasher(), place + 4, end);
    end.filter(|end| *end <= bytes.len()).is_some_and(is_valid)
}

/// Returns the size of a record from its header: header, payload and padding. `None` if these bytes cannot be a header
/// in any version.
pub(crate) fn record_bytes(header: &[u8; RECORD_HEADER_BYTES]) -> Option<usize> {
    let mut fields = &header[4..];
    let length = fields.get_u32_le() as usize;
    let _previous = fields.get_u32_le();
    if fields.get_u8() == 0 || fields != [0; 3] {
        return None;
    }
    let size = RECORD_HEADER_BYTES.checked_add(length)?;
    size.checked_next_multiple_of(ALIGNMENT)
}

/// Appends a record that fills the block after `end`, the offset at which `out` ends. Returns the checksum of the last
/// record.
pub(crate) fn append_pad(
    seed: Seed,
    previous: u32,
    end: u64,
    block: u64,
    out: &mut Vec<u8>,
) -> u32 {
    let gap = padded(end, block) - end;
    if gap == 0 {
        return previous;
    }
    let size = usize::try_from(gap).unwrap_or(0);
    append_record(seed, previous, Kind::Pad, out, |out| {
        out.resize(out.len() + size - RECORD_HEADER_BYTES, 0);
    })
}

/// Returns the next block boundary that padding can reach from `end`. A gap too small for a record needs one more
/// block.
#[inline]
pub(crate) const fn padded(end: u64, block: u64) -> u64 {
    let next = end.next_multiple_of(block);
    if next != end && next - end < RECORD_HEADER_BYTES as u64 {
        return next + block;
    }
    next
}

/// Returns the size of a record with a payload of this length.
pub(crate) const fn record_size(payload: usize) -> u64 {
    (RECORD_HEADER_BYTES + payload).next_multiple_of(ALIGNMENT) as u64
}

/// Returns the watermark of a possible record, without computing its checksum.
pub(crate) fn peek_watermark(bytes: &Bytes, offset: u64) -> Option<u64> {
    let place = usize::try_from(offset).ok()?;
    let header = bytes.get(place..)?.first_chunk::<RECORD_HEADER_BYTES>()?;
    let size = record_bytes(header)?;
    match Kind::from_byte(header[12])? {
        Kind::Persist | Kind::Change | Kind::Close => {}
        Kind::Start | Kind::Footer | Kind::Pad => return None,
    }
    if size > bytes.len() - place {
        return None;
    }
    let payload = place + RECORD_HEADER_BYTES;
    let length = (bytes.get(payload..payload + 4)?).get_u32_le() as usize;
    if length > CONTROL_BYTES_MAX {
        return None;
    }
    let control = bytes.get(payload + 4..payload + 4 + length)?;
    Some(codec::decode_value::<Control>(control).ok()?.watermark)
}

/// Reads the record at `offset` of a segment, whose bytes are given from `origin` on.
pub(crate) fn read_record(
    seed: Seed,
    bytes: &Bytes,
    origin: u64,
    offset: u64,
) -> Result<Record, BadRecord> {
    let place = usize::try_from(offset - origin).unwrap_or(usize::MAX);
    let header = bytes.get(place..).and_then(<[u8]>::first_chunk);
    let header = header.ok_or(BadRecord::Missing(0))?;
    let size = record_bytes(header).filter(|size| *size <= bytes.len() - place);
    let found = (&header[..4]).get_u32_le();
    let size = size.ok_or(BadRecord::Missing(found))?;
    let expected = checksum(seed, &bytes[place + 4..place + size]);
    if found != expected {
        return Err(BadRecord::Checksum { expected, found });
    }
    let length = (&header[4..]).get_u32_le() as usize;
    let kind = Kind::from_byte(header[12]).ok_or(BadRecord::Unknown(header[12]))?;
    let start = place + RECORD_HEADER_BYTES;
    Ok(Record {
        segment: seed.number,
        offset,
        kind,
        payload: bytes.slice(start..start + length),
        crc: found,
        previous: (&header[8..]).get_u32_le(),
        next: offset + size as u64,
    })
}

/// Contents of a record with a control part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) control: Control,
    pub(crate) change: Option<Change>,
    pub(crate) entries: Vec<Entry>,
}

/// Appends the payload of a record with a control part: that of a `Change` if there is a change, otherwise of a
/// `Persist` or `Close`.
pub(crate) fn encode_content(
    control: &Control,
    change: Option<&Change>,
    entries: &[Entry],
    out: &mut Vec<u8>,
) {
    control.encode(out);
    if let Some(change) = change {
        codec::encode_part(change, out);
    }
    if !entries.is_empty() {
        codec::encode_entries(entries, out);
    }
}

impl Record {
    /// Decodes the contents. They are empty for kinds without a control part.
    pub(crate) fn content(&self) -> Result<Content, RecoveryError> {
        let expected = "a record that decodes";
        decode_content(self).map_err(|error| damaged(self.segment, self.offset, expected, error))
    }

    /// Decodes the store's state in a `Start` record.
    pub(crate) fn state(&self) -> Result<State, RecoveryError> {
        let expected = "a start record that decodes";
        let state = codec::decode_value(&self.payload);
        state.map_err(|error| damaged(self.segment, self.offset, expected, error))
    }
}

fn decode_content(record: &Record) -> Result<Content, DecodeError> {
    let mut rest = record.payload.clone();
    let changes = match record.kind {
        Kind::Persist | Kind::Close => false,
        Kind::Change => true,
        Kind::Start | Kind::Footer | Kind::Pad => return Ok(Content::default()),
    };
    let control = codec::decode_value(&split_part(&mut rest)?)?;
    let change = if changes {
        Some(codec::decode_value(&split_part(&mut rest)?)?)
    } else {
        None
    };
    let entries = if rest.is_empty() {
        Vec::new()
    } else {
        codec::decode_entries(&rest)?
    };
    Ok(Content {
        control,
        change,
        entries,
    })
}

/// Removes a part with a length prefix from the front.
pub(crate) fn split_part(rest: &mut Bytes) -> Result<Bytes, DecodeError> {
    const PART: &str = "a part of a record";
    codec::need(PART, 4, rest.len())?;
    let length = rest.get_u32_le();
    codec::need(PART, length.into(), rest.len())?;
    Ok(rest.split_to(length as usize))
}

#[cfg(test)]
mod tests {
    use super::{ALIGNMENT, RECORD_HEADER_BYTES, padded};

    #[test]
    fn padding_has_space_for_a_record_header_or_is_empty() {
        for block in [512, 4096, 16_384] {
            for end in (0..=3 * block).step_by(ALIGNMENT) {
                let is_reached = |next: &u64| {
                    *next == end || next.saturating_sub(end) >= RECORD_HEADER_BYTES as u64
                };
                let mut blocks = (0..6).map(|place| place * block);
                let expected = blocks.find(is_reached);
                assert_eq!(Some(padded(end, block)), expected, "from {end} in {block}");
            }
        }
    }
}
