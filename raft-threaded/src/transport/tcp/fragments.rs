//! Fragments of large messages, between which other frames can pass.
//!
//! Each fragment is a frame with its own checksum. Its body has these fields, with numbers in little-endian order:
//!
//! | field | meaning |
//! | --- | --- |
//! | `raft-frg` | too high for the length of an envelope |
//! | slot (`u8`) | which of the incomplete messages it continues; the slot is free again after the last fragment |
//! | total (`u32`) | the length of the message |
//! | offset (`u32`) | the number of bytes in its earlier fragments |
//! | data | at least one byte |
//!
//! Invariant: a connection has at most [`SLOTS`] incomplete messages, each within the limit of a frame. Memory grows only as
//! bytes arrive, apart from a small reserve.

use bytes::{Buf, Bytes};

use crate::net::frame::ROOM_BYTES_MAX;

/// The start of the body of a fragment.
pub(super) const FRAGMENT: [u8; 8] = *b"raft-frg";
/// Maximum number of incomplete messages on one connection. It is part of the format.
pub(super) const SLOTS: u8 = 4;
const HEADER_BYTES: usize = FRAGMENT.len() + 1 + 4 + 4;

/// The fields before the data of a fragment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) slot: u8,
    pub(super) total: usize,
    pub(super) offset: usize,
}

/// A peer sent an invalid fragment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FragmentError {
    #[error("a fragment has {found} bytes, expected more than {HEADER_BYTES}")]
    Truncated { found: usize },
    #[error("a fragment has slot {found}, expected less than {SLOTS}")]
    Slot { found: u8 },
    #[error("a message of the peer exceeds the limit of this node, {limit} bytes")]
    TooLong { limit: u64 },
    #[error("a fragment has offset {found}, expected {expected}")]
    Offset { expected: usize, found: usize },
    #[error("a fragment belongs to a message of {found} bytes, expected {expected}")]
    Total { expected: usize, found: usize },
    #[error("a fragment ends at byte {found}, expected at most {total}")]
    Overrun { total: usize, found: usize },
}

/// The incomplete messages of one connection.
#[derive(Debug, Default)]
pub(super) struct Reassembly([Incomplete; SLOTS as usize]);

#[derive(Debug, Default)]
struct Incomplete {
    total: usize,
    /// Empty while the slot is free.
    bytes: Vec<u8>,
}

impl Header {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        out.extend_from_slice(&FRAGMENT);
        out.push(self.slot);
        for number in [self.total, self.offset] {
            out.extend_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes());
        }
        out
    }

    /// Returns the header and the data of a fragment.
    fn decode(mut body: &[u8]) -> Result<(Self, &[u8]), FragmentError> {
        if body.len() <= HEADER_BYTES {
            return Err(FragmentError::Truncated { found: body.len() });
        }
        body.advance(FRAGMENT.len());
        let header = Self {
            slot: body.get_u8(),
            total: body.get_u32_le() as usize,
            offset: body.get_u32_le() as usize,
        };
        Ok((header, body))
    }
}

impl Reassembly {
    /// Adds the body of a fragment, and returns the message if it is complete now.
    pub(super) fn add(&mut self, body: &[u8], limit: u64) -> Result<Option<Bytes>, FragmentError> {
        let (header, data) = Header::decode(body)?;
        if header.total as u64 > limit {
            return Err(FragmentError::TooLong { limit });
        }
        let Some(message) = self.0.get_mut(usize::from(header.slot)) else {
            return Err(FragmentError::Slot { found: header.slot });
        };
        message.append(header, data)?;
        let is_complete = message.bytes.len() == message.total;
        Ok(is_complete.then(|| core::mem::take(&mut message.bytes).into()))
    }
}

impl Incomplete {
    fn append(&mut self, header: Header, data: &[u8]) -> Result<(), FragmentError> {
        let Header { total, offset, .. } = header;
        if offset != self.bytes.len() {
            return Err(FragmentError::Offset {
                expected: self.bytes.len(),
                found: offset,
            });
        }
        if offset > 0 && total != self.total {
            return Err(FragmentError::Total {
                expected: self.total,
                found: total,
            });
        }
        let end = offset + data.len();
        if end > total {
            return Err(FragmentError::Overrun { total, found: end });
        }
        if end > self.bytes.capacity() {
            // Entries keep the whole buffer in memory, so it must end without spare capacity.
            let capacity = end.saturating_mul(2).max(ROOM_BYTES_MAX).min(total);
            self.bytes.reserve_exact(capacity - offset);
        }
        self.total = total;
        self.bytes.extend_from_slice(data);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment(slot: u8, total: usize, offset: usize, data: &[u8]) -> Vec<u8> {
        [
            &Header {
                slot,
                total,
                offset,
            }
            .encode(),
            data,
        ]
        .concat()
    }

    #[test]
    fn fragments_of_minor_version_5_keep_their_bytes() {
        let first = b"raft-frg\x03\x05\0\0\0\0\0\0\0who";
        let last = b"raft-frg\x03\x05\0\0\0\x03\0\0\0le";
        assert_eq!(fragment(3, 5, 0, b"who"), first);
        assert_eq!(fragment(3, 5, 3, b"le"), last);
        let mut reassembly = Reassembly::default();
        assert_eq!(reassembly.add(first, 5), Ok(None));
        assert_eq!(reassembly.add(last, 5), Ok(Some("whole".into())));
    }

    /// A host that was just downgraded can get fragments. It skips what it cannot decode.
    #[test]
    fn a_fragment_is_never_taken_for_a_message() {
        let body = Bytes::from(fragment(0, 1 << 20, 0, &[0; 32 << 10]));
        assert!(raft_core::codec::decode_envelope(&body).is_err());
    }

    #[test]
    fn invalid_fragments_are_refused_with_the_cause() {
        let check = |body: Vec<u8>, expected: &str| {
            let mut reassembly = Reassembly::default();
            assert_eq!(reassembly.add(&fragment(0, 5, 0, b"who"), 9), Ok(None));
            let error = reassembly.add(&body, 9).unwrap_err().to_string();
            assert!(error.ends_with(expected), "{error}");
        };
        check(FRAGMENT.to_vec(), "8 bytes, expected more than 17");
        check(fragment(0, 5, 3, b""), "17 bytes, expected more than 17");
        check(fragment(4, 5, 0, b"x"), "slot 4, expected less than 4");
        check(fragment(1, 10, 0, b"x"), "limit of this node, 9 bytes");
        check(fragment(0, 5, 0, b"x"), "offset 0, expected 3");
        check(fragment(1, 5, 3, b"x"), "offset 3, expected 0");
        check(fragment(0, 6, 3, b"x"), "6 bytes, expected 5");
        check(fragment(0, 5, 3, b"xyz"), "byte 6, expected at most 5");
        check(fragment(1, 0, 0, b"x"), "byte 1, expected at most 0");
    }

    #[test]
    fn an_announced_length_reserves_little_memory() {
        let mut reassembly = Reassembly::default();
        let first = fragment(0, 1 << 30, 0, b"x");
        assert_eq!(reassembly.add(&first, 1 << 30), Ok(None));
        assert!(reassembly.0[0].bytes.capacity() <= ROOM_BYTES_MAX);
    }
}
