//! Splits the stream of a client into messages, and recognizes other protocols at its start.

use bytes::BytesMut;

use super::frame::{FRAME_HEADER_BYTES, first_length, take_frame};
use super::messages::{
    HELLO_BYTES_MAX, Hello, MAGIC, Protocol, REQUEST_HEADER_BYTES, Refusal, Request,
};
use super::wrong_protocol::{is_http, is_tls};

/// The magic in the first message of a node to a peer.
const PEER_MAGIC: &[u8] = b"raft-tcp";

/// The stream of a client, as a server reads it.
#[derive(Debug)]
pub(crate) struct Intake {
    pub(crate) buffer: BytesMut,
    /// Whether the hello was taken.
    has_hello: bool,
    /// Whether a question for the cluster was taken before it.
    has_question: bool,
    request_bytes_max: u64,
}

/// A message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Received {
    Hello(Hello),
    /// A request with its id.
    Request(u64, Request),
}

impl Intake {
    pub(crate) const fn new(buffer: BytesMut, request_bytes_max: u64) -> Self {
        Self {
            buffer,
            has_hello: false,
            has_question: false,
            request_bytes_max,
        }
    }

    /// Returns the length of the longest frame that can follow, with its header.
    pub(crate) const fn frame_bytes_max(&self) -> u64 {
        let body = if self.has_hello {
            self.request_bytes_max + REQUEST_HEADER_BYTES
        } else {
            HELLO_BYTES_MAX
        };
        body + FRAME_HEADER_BYTES as u64
    }

    /// Returns the whole length of the frame at the start of the buffer, with its header; 0 if it is not known yet.
    pub(crate) fn begun(&self) -> usize {
        first_length(&self.buffer).map_or(0, |length| FRAME_HEADER_BYTES + length as usize)
    }

    /// Removes the next message from the buffer: first the hello, then requests. Returns `None` while it is incomplete, and the
    /// reason to end the connection if the stream is invalid.
    pub(crate) fn take(&mut self) -> Result<Option<Received>, Refusal> {
        if !self.has_hello {
            check_start(&self.buffer)?;
        }
        let limit = self.frame_bytes_max() - FRAME_HEADER_BYTES as u64;
        let Some(body) = take_frame(&mut self.buffer, limit)? else {
            return Ok(None);
        };
        if self.has_hello {
            let (id, request) = Request::decode(body)?;
            return Ok(Some(Received::Request(id, request)));
        }
        let hello = Hello::decode(body)?;
        if !hello.asks_cluster {
            self.has_hello = true;
        } else if core::mem::replace(&mut self.has_question, true) {
            // The answers to further questions would let a stranger fill the output.
            return Err(Refusal::Malformed);
        }
        Ok(Some(Received::Hello(hello)))
    }
}

/// Refuses a stream as soon as its first bytes show that it cannot begin with a hello. `Ok` means that it still may.
fn check_start(stream: &[u8]) -> Result<(), Refusal> {
    if is_http(stream) {
        return Err(Refusal::Foreign(Protocol::Http));
    }
    if is_tls(stream) {
        return Err(Refusal::Encrypted);
    }
    let hello_lengths = MAGIC.len() as u64..=HELLO_BYTES_MAX;
    if first_length(stream).is_some_and(|length| !hello_lengths.contains(&length.into())) {
        return Err(Refusal::Foreign(Protocol::Other));
    }

    // Only a part of the magic may have arrived.
    let body = stream.get(FRAME_HEADER_BYTES..).unwrap_or_default();
    let magic = &body[..body.len().min(MAGIC.len())];
    if magic == PEER_MAGIC {
        return Err(Refusal::Foreign(Protocol::Peer));
    }
    // A part of a peer's magic waits for the rest, too. Otherwise the refusal would depend on how the network splits the stream.
    if MAGIC.starts_with(magic) || PEER_MAGIC.starts_with(magic) {
        Ok(())
    } else {
        Err(Refusal::Foreign(Protocol::Other))
    }
}
