//! An incremental parser for requests.
//!
//! Invariant: a claimed length is checked before memory is allocated for it; arguments that are too long are skipped,
//! not stored.

use core::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::inline;

/// The limits of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum length of an argument. A longer one is skipped, and its command fails.
    pub bulk_bytes_max: u64,
    /// The maximum length of all arguments together. Longer commands are skipped in the same way.
    pub request_bytes_max: u64,
    /// The maximum number of arguments of a command. Exceeding it closes the connection. Each takes 32 bytes of memory
    /// besides its own, so by default all together take no more than the longest command.
    pub arguments_max: u64,
    /// The maximum length of a line: an inline command, or a length.
    pub line_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            bulk_bytes_max: 8 << 20,
            request_bytes_max: 16 << 20,
            arguments_max: 1 << 19,
            line_bytes_max: 64 << 10,
        }
    }
}

/// The number of arguments for which memory is kept for the next request.
const ARGUMENTS_KEPT: usize = 16;
/// The maximum number of digits of a length on the fast path.
const LENGTH_DIGITS: usize = 8;

/// The longest bulk string in the protocol, the same limit as in Redis.
const PROTOCOL_BULK_MAX: u64 = 512 << 20;

/// A complete request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A command with its arguments; the first is its name. It is never empty.
    Command(Vec<Bytes>),
    /// A command that was skipped because it exceeds a limit.
    TooLong {
        /// The length that exceeds the limit.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
}

/// Input that violates the protocol; the connection must be closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// An invalid length.
    #[error("Protocol error: invalid {what} length '{found}'")]
    Length {
        /// The kind of the length.
        what: &'static str,
        /// The text in its place.
        found: String,
    },
    /// Something other than a bulk string.
    #[error("Protocol error: expected '$', got '{found}'")]
    ExpectedBulk {
        /// The first character found.
        found: char,
    },
    /// A line that exceeds the limit.
    #[error("Protocol error: too big inline request (the limit is {limit} bytes)")]
    Line {
        /// The limit.
        limit: usize,
    },
    /// An HTTP request. Its body could contain commands.
    #[error("Protocol error: received an HTTP request, and this port is for Redis clients")]
    Http,
    /// A string without its end: a quote of an inline command is not closed, or a bulk string is longer than its length
    /// says.
    #[error(
        "Protocol error: unbalanced quotes in request, or a bulk string that is not followed by CRLF"
    )]
    Unterminated,
}

/// The parser, with the state of a partly received request.
#[derive(Debug, Default)]
pub struct Parser {
    limits: Limits,
    arguments: Vec<Bytes>,
    /// The number of arguments still to be received.
    expected: u64,
    /// The length of the current argument.
    bulk: Option<u64>,
    /// The number of bytes still to be skipped.
    skip: u64,
    /// The length of the arguments so far.
    bytes: u64,
    too_long: Option<(u64, u64)>,
    /// The positions of the arguments on the fast path.
    spans: Vec<Range<usize>>,
}

impl Parser {
    /// Creates a parser with these limits.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Sets the limits for the following requests.
    pub const fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Returns the number of bytes that [`Parser::next`] needs to make progress, at most the length of one argument.
    #[must_use]
    pub fn wanted(&self) -> usize {
        let length = self.bulk.map_or(0, |length| length.saturating_add(2));
        usize::try_from(length).unwrap_or(usize::MAX)
    }

    /// Returns the memory of the arguments of an incomplete request, beyond their contents.
    pub(crate) const fn overhead(&self) -> usize {
        self.arguments.len() * size_of::<Bytes>()
    }

    /// Describes an error. For a command with too many words, adds the limit to the text of Redis.
    pub(crate) fn explain(&self, error: &ParseError) -> String {
        let limit = self.limits.arguments_max;
        if let ParseError::Length {
            what: "multibulk",
            found,
        } = error
            && number(found.as_bytes()).is_some()
        {
            return format!("{error} (the limit is {limit} words)");
        }
        error.to_string()
    }

    /// Removes the next complete request from the front of the input; returns `None` if there is none yet.
    ///
    /// # Errors
    ///
    /// Returns an error if the input violates the protocol.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<Request>, ParseError> {
        if let Some(request) = self.take_whole(input) {
            return Ok(Some(request));
        }
        loop {
            if self.skip > 0 {
                let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX);
                let skipped = skipped.min(input.len());
                input.advance(skipped);
                self.skip -= skipped as u64;
                if self.skip > 0 {
                    return Ok(None);
                }
            } else if let Some(length) = self.bulk {
                if !self.take_bulk(length, input)? {
                    return Ok(None);
                }
            } else {
                let Some(line) = self.take_line(input)? else {
                    return Ok(None);
                };
                if self.expected > 0 {
                    self.begin_bulk(&line)?;
                } else if line.first() == Some(&b'*') {
                    self.expected = self.array_length(&line)?;
                    continue;
                } else {
                    let arguments = inline::words(&line).ok_or(ParseError::Unterminated)?;
                    let Some(name) = arguments.first() else {
                        continue;
                    };
                    if name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:") {
                        return Err(ParseError::Http);
                    }
                    return Ok(Some(Request::Command(arguments)));
                }
            }
            if self.expected == 0 && self.bulk.is_none() && self.skip == 0 {
                return Ok(Some(self.finish()));
            }
        }
    }

    /// Fast path for a request that is complete in the input and has the usual form. All others are parsed step by
    /// step.
    fn take_whole(&mut self, input: &mut BytesMut) -> Option<Request> {
        let begun = self.expected > 0 || self.bulk.is_some() || self.skip > 0;
        if begun || input.first() != Some(&b'*') {
            return None;
        }
        let (count, at) = length_at(input, 1)?;
        if count == 0 || count as u64 > self.limits.arguments_max {
            return None;
        }
        let mut spans = core::mem::take(&mut self.spans);
        let end = self.find_whole(input, count, at, &mut spans);
        let request = end.map(|end| {
            let whole = input.split_to(end).freeze();
            let mut arguments = core::mem::take(&mut self.arguments);
            arguments.extend(spans.iter().map(|span| whole.slice(span.clone())));
            Request::Command(arguments)
        });
        // Do not keep the memory of a command with many arguments.
        spans.clear();
        spans.shrink_to(ARGUMENTS_KEPT);
        self.spans = spans;
        request
    }

    /// Returns the end of `count` arguments that start at `at`, and fills `spans` with their positions, if all of them
    /// are complete.
    fn find_whole(
        &self,
        input: &[u8],
        count: usize,
        mut at: usize,
        spans: &mut Vec<Range<usize>>,
    ) -> Option<usize> {
        let mut bytes = 0;
        for _ in 0..count {
            if input.get(at) != Some(&b'$') {
                return None;
            }
            let (length, start) = length_at(input, at + 1)?;
            bytes += length as u64;
            let fits = length as u64 <= self.limits.bulk_bytes_max
                && bytes <= self.limits.request_bytes_max;
            let end = start + length;
            if !fits || input.get(end..end + 2) != Some(b"\r\n") {
                return None;
            }
            spans.push(start..end);
            at = end + 2;
        }
        Some(at)
    }

    /// Takes back the vector of a command's arguments, to use its memory for a later command.
    pub(crate) fn give_back(&mut self, mut arguments: Vec<Bytes>) {
        if self.arguments.capacity() == 0 && arguments.capacity() <= ARGUMENTS_KEPT {
            arguments.clear();
            self.arguments = arguments;
        }
    }

    fn finish(&mut self) -> Request {
        self.bytes = 0;
        let arguments = core::mem::take(&mut self.arguments);
        match self.too_long.take() {
            Some((bytes, limit)) => Request::TooLong { bytes, limit },
            None => Request::Command(arguments),
        }
    }

    /// Removes the next line from the input, without its terminator.
    fn take_line(&self, input: &mut BytesMut) -> Result<Option<Bytes>, ParseError> {
        let limit = self.limits.line_bytes_max;
        let looked_at = &input[..input.len().min(limit)];
        let Some(end) = looked_at.iter().position(|byte| *byte == b'\n') else {
            if input.len() >= limit {
                return Err(ParseError::Line { limit });
            }
            return Ok(None);
        };
        let mut line = input.split_to(end + 1);
        line.truncate(end);
        if line.last() == Some(&b'\r') {
            line.truncate(end - 1);
        }
        Ok(Some(line.freeze()))
    }

    fn array_length(&self, line: &[u8]) -> Result<u64, ParseError> {
        // An empty or null array is no request.
        match number(&line[1..]) {
            Some(length) if length <= 0 => Ok(0),
            Some(length) if length.unsigned_abs() <= self.limits.arguments_max => {
                Ok(length.unsigned_abs())
            }
            Some(_) | None => Err(length_error("multibulk", &line[1..])),
        }
    }

    fn begin_bulk(&mut self, line: &[u8]) -> Result<(), ParseError> {
        let Some((b'$', digits)) = line.split_first() else {
            let found = line.first().map_or(' ', |byte| char::from(*byte));
            return Err(ParseError::ExpectedBulk { found });
        };
        let length = number(digits).and_then(|length| u64::try_from(length).ok());
        let Some(length) = length.filter(|length| *length <= PROTOCOL_BULK_MAX) else {
            return Err(length_error("bulk", digits));
        };
        self.bytes += length;
        let limits = self.limits;
        if self.too_long.is_none() && length > limits.bulk_bytes_max {
            self.too_long = Some((length, limits.bulk_bytes_max));
        } else if self.too_long.is_none() && self.bytes > limits.request_bytes_max {
            self.too_long = Some((self.bytes, limits.request_bytes_max));
        }
        if self.too_long.is_some() {
            self.arguments.clear();
            self.skip = length + 2;
            self.expected -= 1;
        } else {
            self.bulk = Some(length);
        }
        Ok(())
    }

    fn take_bulk(&mut self, length: u64, input: &mut BytesMut) -> Result<bool, ParseError> {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if input.len() < length + 2 {
            // The length is within the limits, so reserve memory for the whole argument.
            input.reserve(length + 2 - input.len());
            return Ok(false);
        }
        let argument = input.split_to(length).freeze();
        if input[..2] != *b"\r\n" {
            return Err(ParseError::Unterminated);
        }
        input.advance(2);
        self.arguments.push(argument);
        self.bulk = None;
        self.expected -= 1;
        Ok(true)
    }
}

/// Parses a short unsigned length at `at`; also returns the start of the next line.
fn length_at(input: &[u8], at: usize) -> Option<(usize, usize)> {
    let mut length = 0;
    for (place, byte) in input.get(at..)?.iter().enumerate().take(LENGTH_DIGITS + 1) {
        match byte {
            b'0'..=b'9' if place < LENGTH_DIGITS => length = length * 10 + usize::from(byte - b'0'),
            b'\r' if place > 0 && input.get(at + place + 1) == Some(&b'\n') => {
                return Some((length, at + place + 2));
            }
            _ => return None,
        }
    }
    None
}

/// Parses a decimal integer.
fn number(digits: &[u8]) -> Option<i64> {
    core::str::from_utf8(digits).ok()?.parse().ok()
}

fn length_error(what: &'static str, found: &[u8]) -> ParseError {
    let found = String::from_utf8_lossy(&found[..found.len().min(32)]);
    let found = found.into_owned();
    ParseError::Length { what, found }
}

#[cfg(test)]
#[path = "parse_tests.rs"]
mod tests;
