//! The encoded replies of one connection that the socket has not taken yet.
//!
//! Large values are shared with the store, not copied. Clients that do not read thus take little memory of their own.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};

use bytes::Bytes;

use crate::resp::{Protocol, Reply};

/// The length from which a value is shared instead of copied.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// The length from which copied values form a part. One buffer for a long array would take up to three times its length while it grows.
const PART_BYTES: usize = 256 << 10;
/// The number of values from which an array is encoded in parts.
const LONG_ARRAY: usize = 64;
/// The maximum number of parts in one call to the socket.
const PARTS_MAX: usize = 16;
/// The memory that is kept for later replies.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// An array that repeats a few values. As a [`Reply`], a long one would block the node.
#[derive(Debug, Default)]
pub(crate) struct Repeating {
    pub(crate) values: Vec<Reply>,
    /// The index in `values` of each element.
    pub(crate) elements: Vec<usize>,
}

#[derive(Debug)]
struct Part {
    bytes: Bytes,
    is_shared: bool,
}

/// Encoded replies: finished parts, then the buffer that is being filled.
#[derive(Debug, Default)]
pub(super) struct Output {
    parts: VecDeque<Part>,
    /// The length of the shared parts.
    shared_bytes: usize,
    last: Vec<u8>,
    /// The number of written bytes at the start of the first part, or of `last` if there is no other part.
    written: usize,
    /// The number of unsent bytes.
    bytes: usize,
}

impl Output {
    /// Returns the number of unsent bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns how many of them belong to values that were not copied.
    pub(super) fn shared_bytes(&self) -> usize {
        self.shared_bytes.min(self.bytes)
    }

    /// Encodes a reply.
    pub(super) fn push(&mut self, reply: &Reply, protocol: Protocol) {
        match reply {
            Reply::Bulk(value) if is_large(reply) => {
                self.push_text(&format!("${}\r\n", value.len()));
                self.finish_part();
                self.parts.push_back(Part {
                    bytes: value.clone(),
                    is_shared: true,
                });
                self.shared_bytes += value.len();
                self.bytes += value.len();
                self.push_text("\r\n");
            }
            Reply::Array(replies) if is_large(reply) => {
                self.push_text(&format!("*{}\r\n", replies.len()));
                for reply in replies {
                    self.push(reply, protocol);
                    self.finish_full_part();
                }
            }
            Reply::Typed(kind, contents) if kind.is_absent_in(protocol) => {
                self.push(contents, protocol);
            }
            Reply::Simple(_)
            | Reply::Typed(..)
            | Reply::Error(_)
            | Reply::Integer(_)
            | Reply::Bulk(_)
            | Reply::Null
            | Reply::NullArray
            | Reply::Array(_)
            | Reply::Map(_) => {
                let before = self.last.len();
                reply.encode(protocol, &mut self.last);
                self.bytes += self.last.len() - before;
            }
        }
    }

    /// Encodes an array, and each of its distinct values only once.
    pub(super) fn push_repeating(&mut self, array: &Repeating, protocol: Protocol) {
        let mut encoded = vec![Vec::new(); array.values.len()];
        for (value, out) in array.values.iter().zip(&mut encoded) {
            value.encode(protocol, out);
        }
        self.push_text(&format!("*{}\r\n", array.elements.len()));
        for &index in &array.elements {
            self.last.extend_from_slice(&encoded[index]);
            self.bytes += encoded[index].len();
            self.finish_full_part();
        }
    }

    fn finish_full_part(&mut self) {
        if self.last.len() >= PART_BYTES {
            self.last.shrink_to_fit();
            self.finish_part();
        }
    }

    fn finish_part(&mut self) {
        let bytes = core::mem::take(&mut self.last).into();
        self.parts.push_back(Part {
            bytes,
            is_shared: false,
        });
    }

    fn push_text(&mut self, text: &str) {
        self.last.extend_from_slice(text.as_bytes());
        self.bytes += text.len();
    }

    /// Writes once; returns the number of bytes that the socket took.
    pub(super) fn write(&mut self, to: &mut impl Write) -> io::Result<usize> {
        let count = if self.parts.is_empty() {
            to.write(&self.last[self.written..])?
        } else {
            let parts = self.parts.iter().map(|part| &part.bytes[..]);
            let parts = parts.chain([&self.last[..]]).take(PARTS_MAX);
            let mut parts: Vec<IoSlice<'_>> = parts.map(IoSlice::new).collect();
            parts[0].advance(self.written);
            to.write_vectored(&parts)?
        };
        self.forget(count);
        Ok(count)
    }

    /// Releases the memory of written bytes, even if the rest is written slowly.
    fn forget(&mut self, count: usize) {
        self.bytes -= count;
        self.written += count;
        while let Some(part) = self.parts.front()
            && self.written >= part.bytes.len()
        {
            self.written -= part.bytes.len();
            if part.is_shared {
                self.shared_bytes -= part.bytes.len();
            }
            self.parts.pop_front();
        }
        if !self.parts.is_empty() {
            return;
        }
        if self.written == self.last.len() {
            self.last.clear();
            self.last.shrink_to(KEPT_BYTES_MAX);
            self.written = 0;
        } else if self.written >= KEPT_BYTES_MAX {
            self.last.drain(..self.written);
            self.written = 0;
        }
    }
}

/// Returns the length of the values of a reply that are sent without a copy.
pub(crate) fn shared_bytes(reply: &Reply) -> usize {
    if let Reply::Array(replies) = reply {
        replies.iter().map(shared_bytes).sum()
    } else if let Reply::Bulk(value) = reply
        && is_large(reply)
    {
        value.len()
    } else {
        0
    }
}

/// Whether a reply is encoded in several parts. Values are in arrays at most one level deep, except in transactions,
/// whose replies are looked at one by one.
fn is_large(reply: &Reply) -> bool {
    match reply {
        Reply::Bulk(value) => value.len() >= SHARED_BYTES_MIN,
        Reply::Typed(_, contents) => is_large(contents),
        Reply::Array(replies) => replies.len() >= LONG_ARRAY || replies.iter().any(is_large),
        Reply::Simple(_)
        | Reply::Error(_)
        | Reply::Integer(_)
        | Reply::Null
        | Reply::NullArray
        | Reply::Map(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A socket that takes a few bytes at a time.
    struct Slow(Vec<u8>, usize);

    impl Write for Slow {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = bytes.len().min(self.1);
            self.0.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Regression: the buffer for a reply of 40 MB doubled beyond the memory of a node.
    #[test]
    fn a_long_array_takes_no_large_buffer() {
        let reply = Reply::Array(vec![Reply::Bulk(vec![7; 4_000].into()); 1_000]);
        let mut output = Output::default();
        let mut expected = Vec::new();
        output.push(&reply, Protocol::Resp2);
        reply.encode(Protocol::Resp2, &mut expected);
        assert!(output.last.capacity() <= 2 * PART_BYTES);
        assert!(
            output
                .parts
                .iter()
                .all(|part| part.bytes.len() < 2 * PART_BYTES)
        );
        let mut socket = Slow(Vec::new(), 100_000);
        while output.bytes() > 0 {
            output.write(&mut socket).unwrap();
        }
        assert!(socket.0 == expected);
    }

    properties! {
        fn output_written_in_parts_equals_the_encoded_replies(lengths: Vec<u8>, step: u16) -> bool {
            let value = |length: &u8| Reply::Bulk(vec![*length; usize::from(*length) << 8].into());
            let values: Vec<Reply> = lengths.iter().take(8).map(value).collect();
            let replies = [Reply::OK, Reply::Array(vec![Reply::Array(values.clone()), Reply::Null])];
            let mut output = Output::default();
            let mut expected = Vec::new();
            for reply in values.iter().chain(&replies) {
                output.push(reply, Protocol::Resp2);
                reply.encode(Protocol::Resp2, &mut expected);
            }
            let shared: usize = values.iter().chain(&replies).map(shared_bytes).sum();
            assert_eq!(output.shared_bytes(), shared);
            let mut socket = Slow(Vec::new(), usize::from(step) + 999);
            while output.bytes() > 0 {
                output.write(&mut socket).unwrap();
            }
            assert_eq!(output.shared_bytes, 0);
            socket.0 == expected && output.parts.is_empty() && output.last.is_empty()
        }
    }
}
