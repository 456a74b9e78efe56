//! Batches of messages between hosts over a custom transport, which may pay a request for each letter.
//!
//! A batch is a sequence of frames as on a TCP connection. Each has the message of a group, or an
//! opaque message of the host.
//!
//! Invariant: the messages for one host keep their order. A heartbeat that overtook entries would
//! make its leader send them again.

use bytes::{Bytes, BytesMut};
use raft_core::collections::VecMap;
use raft_core::{Member, Refusal, codec};
use tracing::debug;

use super::handshake::OPAQUE;
use super::{RECEIVED_BYTES_MAX, TransportEvent};
use crate::net::frame::{small_frame, take_frame};

/// The length limit of a batch with several messages. The receiver copies frames up to this length,
/// so a command that a state machine keeps does not keep its batch in memory.
const BATCH_BYTES_MAX: usize = 16 << 10;

/// The unsent batch for each host.
#[derive(Debug, Default)]
pub(super) struct Batches(VecMap<Member, Vec<u8>>);

impl Batches {
    /// Removes and returns the batch for a host if a frame of this length does not fit into it.
    pub(super) fn make_room(&mut self, to: Member, frame_bytes: usize) -> Option<Vec<u8>> {
        if fits(self.0.get(&to)?.len() + frame_bytes) {
            return None;
        }
        self.0.remove(&to)
    }

    /// Appends a frame, which is given in two parts.
    pub(super) fn push(&mut self, to: Member, head: &[u8], bulk: &[u8]) {
        let batch = self.0.get_or_default(to);
        batch.extend_from_slice(head);
        batch.extend_from_slice(bulk);
    }

    pub(super) fn take_all(&mut self) -> VecMap<Member, Vec<u8>> {
        core::mem::take(&mut self.0)
    }
}

/// Returns whether frames of this total length may share a batch.
pub(super) const fn fits(bytes: usize) -> bool {
    bytes <= BATCH_BYTES_MAX
}

/// Returns the frame for a message of the host itself.
pub(super) fn opaque_frame(message: &[u8]) -> Bytes {
    small_frame(&[&OPAQUE, message].concat())
}

/// Turns the batch of a host into events. A message that only a later version knows is skipped, so
/// that it does not cost other groups their messages.
pub(super) fn unpack(from: Member, mut batch: BytesMut, events: &mut Vec<TransportEvent>) {
    while !batch.is_empty() {
        let Ok(Some(body)) = take_frame(&mut batch, RECEIVED_BYTES_MAX) else {
            debug!(node = from.node.0, "discarded the rest of a damaged batch");
            events.push(TransportEvent::Refused(Refusal::Malformed));
            return;
        };
        events.push(event_of(from, &body));
    }
}

fn event_of(from: Member, body: &Bytes) -> TransportEvent {
    if body.starts_with(&OPAQUE) {
        return TransportEvent::Opaque(from, body.slice(OPAQUE.len()..));
    }
    match codec::decode_envelope(body) {
        Ok(envelope) if envelope.from.member.node == from.node => {
            TransportEvent::Received(Box::new(envelope))
        }
        Ok(_) | Err(_) => TransportEvent::Refused(Refusal::Malformed),
    }
}
