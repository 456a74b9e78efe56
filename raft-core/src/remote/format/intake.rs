//! Splits the stream of a client into messages, and recognizes other protocols at its start.

use bytes::BytesMut;

use super::frame::{FRAME_HEADER_BYTES, first_length, take_frame};
use super::messages::{
    HELLO_BYTES_MAX, HTTP, Hello, MAGIC, OTHER, PEER, REQUEST_HEADER_BYTES, Refusal, Request,
};
use super::wrong_protocol::{is_http, is_tls};

/// The stream of a client, as a server reads it.
#[derive(Debug)]
pub(crate) struct Intake {
    pub(crate) buffer: BytesMut,
    /// Whether the hello was taken.
    is_open: bool,
    request_bytes_max: u64,
}

/// A message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Received {
    Hello(Hello),
    Request(u64, Request),
}

impl Intake {
    pub(crate) const fn new(buffer: BytesMut, request_bytes_max: u64) -> Self {
        Self {
            buffer,
            is_open: false,
            request_bytes_max,
        }
    }

    /// Returns the length of the longest frame that can follow, with its header.
    pub(crate) const fn frame_bytes_max(&self) -> u64 {
        let body = if self.is_open {
            self.request_bytes_max + REQUEST_HEADER_BYTES
        } else {
            HELLO_BYTES_MAX
        };
        body + FRAME_HEADER_BYTES as u64
    }

    /// Returns the length of the incomplete frame at the start of the buffer; 0 if it is not known yet.
    pub(crate) fn begun(&self) -> usize {
        first_length(&self.buffer).map_or(0, |length| FRAME_HEADER_BYTES + length as usize)
    }

    /// Removes the next complete message from the buffer.
    pub(crate) fn take(&mut self) -> Result<Option<Received>, Refusal> {
        if !self.is_open {
            check_start(&self.buffer)?;
        }
        let limit = self.frame_bytes_max() - FRAME_HEADER_BYTES as u64;
        let Some(body) = take_frame(&mut self.buffer, limit)? else {
            return Ok(None);
        };
        if self.is_open {
            let (id, request) = Request::decode(body)?;
            return Ok(Some(Received::Request(id, request)));
        }
        self.is_open = true;
        Hello::decode(body).map(|hello| Some(Received::Hello(hello)))
    }
}

/// Returns the refusal of a stream that cannot begin with a hello.
fn check_start(stream: &[u8]) -> Result<(), Refusal> {
    if is_http(stream) {
        return Err(Refusal::Foreign(HTTP));
    }
    if is_tls(stream) {
        return Err(Refusal::Encrypted);
    }
    let lengths = MAGIC.len() as u64..=HELLO_BYTES_MAX;
    let magic = stream.get(FRAME_HEADER_BYTES..).unwrap_or_default();
    let magic = &magic[..magic.len().min(MAGIC.len())];
    if first_length(stream).is_some_and(|length| !lengths.contains(&length.into())) {
        Err(Refusal::Foreign(OTHER))
    } else if MAGIC.starts_with(magic) {
        Ok(())
    } else if magic.starts_with(b"raft-tcp") {
        Err(Refusal::Foreign(PEER))
    } else if b"raft-tcp".starts_with(magic) {
        Ok(())
    } else {
        Err(Refusal::Foreign(OTHER))
    }
}
