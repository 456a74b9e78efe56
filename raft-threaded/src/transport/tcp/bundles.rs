//! Bundles of small messages, which share a frame and its checksum.
//!
//! The body of the frame begins with `raft-bdl`, which is too high for the length of an envelope.
//! Each message follows its length, a `u32` in little-endian order.
//!
//! Invariant: no payload keeps a bundle in memory. A state machine may keep a command for good.

use raft_core::codec::{self, DecodeError};
use raft_core::{Body, Entry, Envelope};

/// The start of the body of a bundle.
pub(super) const BUNDLE: [u8; 8] = *b"raft-bdl";
/// The length from which a bundle takes no more messages. None of them is delivered before the last has arrived.
const FULL_BYTES: usize = 14 << 10;
/// The limit for the entries of a bundled append. Larger ones are encoded once for all peers, and not copied.
pub(super) const ENTRY_BYTES_MAX: u64 = 1 << 10;
/// They take 200 kB.
const SPARES_MAX: usize = 1_024;
const LENGTH_BYTES: usize = size_of::<u32>();

/// The body of the next bundle.
#[derive(Debug, Default)]
pub(super) struct Bundle(Vec<u8>);

/// The boxes of messages that were sent in bundles, for those that arrive. A host gets about as many as it sends.
#[derive(Debug, Default)]
#[expect(clippy::vec_box, reason = "the boxes are what it keeps")]
pub(super) struct SpareEnvelopes(Vec<Box<Envelope>>);

impl SpareEnvelopes {
    #[inline]
    pub(super) fn keep(&mut self, mut envelope: Box<Envelope>) {
        if self.0.len() < SPARES_MAX {
            // A spare keeps no entries in memory.
            envelope.body = Body::StaleTerm;
            self.0.push(envelope);
        }
    }

    #[inline]
    pub(super) fn take(&mut self) -> Option<Box<Envelope>> {
        self.0.pop()
    }
}

/// Returns whether a message is frequent and small.
#[inline]
pub(super) fn suits_bundle(body: &Body) -> bool {
    if let Body::AppendEntries { entries, .. } = body {
        return entries.iter().map(Entry::memory_bytes).sum::<u64>() <= ENTRY_BYTES_MAX;
    }
    matches!(
        body,
        Body::AppendReply(_)
            | Body::Heartbeat { .. }
            | Body::HeartbeatReply { .. }
            | Body::DiskReport { .. }
    )
}

impl Bundle {
    pub(super) fn body(&self) -> &[u8] {
        &self.0
    }

    pub(super) const fn is_full(&self) -> bool {
        self.0.len() >= FULL_BYTES
    }

    #[inline]
    pub(super) fn push(&mut self, envelope: &Envelope) {
        let out = &mut self.0;
        if out.is_empty() {
            out.extend_from_slice(&BUNDLE);
        }
        out.extend_from_slice(&[0; LENGTH_BYTES]);
        let start = out.len();
        codec::encode_control(envelope, out);
        codec::encode_bulk(&envelope.body, out);
        let length = u32::try_from(out.len() - start).expect("a bundled message is small");
        out[start - LENGTH_BYTES..start].copy_from_slice(&length.to_le_bytes());
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

/// Takes a frame from the start of `data` if it is a whole and undamaged bundle, and returns its messages.
pub(super) fn take_bundle<'a>(data: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = data.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (body, later) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let messages = body.strip_prefix(&BUNDLE)?;
    if crc32fast::hash(body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    *data = later;
    Some(messages)
}

/// Takes the next message from the rest of a bundle.
#[inline]
pub(super) fn take_message<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let truncated = |needed: usize, found: usize| DecodeError::Truncated {
        what: "a message in a bundle",
        needed: needed as u64,
        found: found as u64,
    };
    let Some((length, data)) = rest.split_first_chunk() else {
        return Err(truncated(LENGTH_BYTES, rest.len()));
    };
    let length = u32::from_le_bytes(*length) as usize;
    let Some((message, later)) = data.split_at_checked(length) else {
        return Err(truncated(length, data.len()));
    };
    *rest = later;
    Ok(message)
}
