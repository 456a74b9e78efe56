//! The frames between peers: length, checksum, body.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use crc32fast::Hasher;
use raft_core::remote::internal::frame;
pub(crate) use raft_core::remote::internal::{
    FRAME_HEADER_BYTES, FrameError, ROOM_BYTES_MAX, first_length, take_frame,
};
use raft_core::{Body, Entry, Envelope, codec};

/// Encodes a frame with a small body.
pub(crate) fn small_frame(body: &[u8]) -> Bytes {
    frame(|out| out.extend_from_slice(body)).freeze()
}

/// Encodes messages. The entries of an append are encoded once and shared by all peers.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    control: Vec<u8>,
    last: Option<EncodedEntries>,
}

/// An encoded message in two parts. The second one may be shared or empty.
#[derive(Debug)]
pub(crate) struct Encoded<'a> {
    control: &'a [u8],
    /// The part after the control part.
    pub(crate) bulk: Bytes,
    crc: u32,
}

impl<'a> Encoded<'a> {
    /// Frames a body that consists of these two parts.
    pub(crate) fn new(control: &'a [u8], bulk: Bytes) -> Self {
        let mut crc = Hasher::new();
        crc.update(control);
        crc.update(&bulk);
        Self {
            control,
            bulk,
            crc: crc.finalize(),
        }
    }

    /// Returns the length of the frame without its bulk part.
    pub(crate) const fn head_len(&self) -> usize {
        FRAME_HEADER_BYTES + self.control.len()
    }

    /// Returns the length of the whole frame.
    pub(crate) fn len(&self) -> u64 {
        (self.head_len() + self.bulk.len()) as u64
    }

    /// Appends the frame without its bulk part.
    pub(crate) fn put_head(&self, out: &mut BytesMut) {
        let length = u32::try_from(self.control.len() + self.bulk.len()).unwrap_or(u32::MAX);
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&self.crc.to_le_bytes());
        out.extend_from_slice(self.control);
    }
}

#[derive(Debug)]
struct EncodedEntries {
    entries: Arc<[Entry]>,
    bytes: Bytes,
}

impl Encoder {
    /// Encodes a message. Memory is allocated only for a bulk part that is not shared.
    pub(crate) fn encode(&mut self, envelope: &Envelope) -> Encoded<'_> {
        self.control.clear();
        codec::encode_control(envelope, &mut self.control);
        let bulk = if let Body::AppendEntries { entries, .. } = &envelope.body {
            self.entries(entries).bytes.clone()
        } else if let Body::SnapshotChunk { bytes, .. } = &envelope.body {
            // The chunk is the bulk part without further encoding.
            bytes.clone()
        } else if codec::has_bulk(&envelope.body) {
            let mut bulk = Vec::new();
            codec::encode_bulk(&envelope.body, &mut bulk);
            Bytes::from(bulk)
        } else {
            Bytes::new()
        };
        Encoded::new(&self.control, bulk)
    }

    fn entries(&mut self, entries: &Arc<[Entry]>) -> &EncodedEntries {
        let known = self
            .last
            .take()
            .filter(|last| Arc::ptr_eq(&last.entries, entries));
        self.last.insert(known.unwrap_or_else(|| {
            let mut bytes = Vec::new();
            codec::encode_entries(entries, &mut bytes);
            EncodedEntries {
                entries: Arc::clone(entries),
                bytes: Bytes::from(bytes),
            }
        }))
    }

    /// Drops the entries that were encoded last.
    pub(crate) fn forget(&mut self) {
        self.last = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_matches, entry_id, envelope, identity, member};

    #[test]
    fn frames_decode_to_their_content() {
        let mut buffer =
            BytesMut::from(&[b"one", b"two"].map(|body| small_frame(body)).concat()[..]);
        assert_eq!(take_frame(&mut buffer, 10), Ok(Some(Bytes::from("one"))));
        assert_eq!(take_frame(&mut buffer, 10), Ok(Some(Bytes::from("two"))));
        assert_eq!(take_frame(&mut buffer, 10), Ok(None));
    }

    fn append(to: u64, entries: &Arc<[Entry]>) -> Envelope {
        let body = Body::AppendEntries {
            previous: raft_core::EntryId::ZERO,
            commit: raft_core::Index(0),
            entries: Arc::clone(entries),
        };
        envelope(identity(1), member(to), body)
    }

    #[test]
    fn frames_for_several_peers_share_the_encoded_entries() {
        let entry = Entry {
            id: entry_id(1, 1),
            payload: raft_core::Payload::Command(Bytes::from_static(b"shared")),
        };
        let entries: Arc<[Entry]> = vec![entry].into();
        let mut encoder = Encoder::default();
        let mut shared = None;
        for peer in [2, 3] {
            let envelope = append(peer, &entries);
            let encoded = encoder.encode(&envelope);
            let mut buffer = BytesMut::new();
            encoded.put_head(&mut buffer);
            buffer.extend_from_slice(&encoded.bulk);
            assert_eq!(encoded.len(), buffer.len() as u64);
            let pointer = encoded.bulk.as_ptr();
            assert_eq!(
                *shared.get_or_insert(pointer),
                pointer,
                "the entries were encoded twice"
            );
            let body = take_frame(&mut buffer, 1_000).unwrap().unwrap();
            assert_eq!(codec::decode_envelope(&body), Ok(envelope));
        }
    }

    #[test]
    fn an_incomplete_frame_waits_for_the_rest() {
        let whole = small_frame(b"whole");
        for cut in 0..whole.len() {
            let mut buffer = BytesMut::from(&whole[..cut]);
            assert_eq!(take_frame(&mut buffer, 10), Ok(None));
            buffer.extend_from_slice(&whole[cut..]);
            assert_eq!(take_frame(&mut buffer, 10), Ok(Some(Bytes::from("whole"))));
        }
    }

    #[test]
    fn a_frame_over_the_limit_is_refused_by_its_header_alone() {
        let mut buffer = BytesMut::from(&[255, 255, 255, 255, 0, 0, 0, 0][..]);
        let refused = FrameError::TooLong {
            found: u32::MAX.into(),
            limit: 100,
        };
        assert_eq!(take_frame(&mut buffer, 100), Err(refused));
    }

    #[test]
    fn every_flipped_bit_of_a_body_is_detected() {
        let whole = small_frame(b"whole");
        for bit in FRAME_HEADER_BYTES * 8..whole.len() * 8 {
            let mut buffer = BytesMut::from(&whole[..]);
            buffer[bit / 8] ^= 1 << (bit % 8);
            let taken = take_frame(&mut buffer, 100);
            assert_matches!(taken, Err(FrameError::Checksum { .. }));
        }
    }
}
