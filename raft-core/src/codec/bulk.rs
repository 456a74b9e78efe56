//! The bulk part of messages: entries and commands in a layout that is sliced without copying.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};

use crate::entry::{Entry, Payload};
use crate::primitives::{EntryId, Index, Term};

use super::payload::copy_payload;
use super::{DecodeError, decode_value, encode_value, value_bytes};

/// The size of an entry's header: term, kind and length.
const ENTRY_HEADER_BYTES: u64 = 13;
const NOOP: u8 = 0;
const COMMAND: u8 = 1;
const CONFIGURATION: u8 = 2;

/// The memory for decoded payloads.
#[derive(Clone, Copy)]
pub(super) enum Payloads<'a> {
    /// They share this block, which contains them.
    SlicedFrom(&'a Bytes),
    Copied,
}

impl Payloads<'_> {
    #[inline]
    pub(super) fn keep(self, payload: &[u8]) -> Bytes {
        match self {
            Self::SlicedFrom(block) => block.slice_ref(payload),
            Self::Copied => copy_payload(payload),
        }
    }
}

/// Appends a run of contiguous entries to `out`: the first index, the count, a header for each entry, and the
/// payloads.
///
/// # Panics
///
/// If there are 2³² entries or more, or one is 4 GiB or larger. The limits in `Options` prevent both.
pub fn encode_entries(entries: &[Entry], out: &mut Vec<u8>) {
    let first = entries.first().map_or(Index(0), |entry| entry.id.index);
    let payloads: u64 = entries.iter().map(Entry::payload_bytes).sum();
    let headers = entries.len() as u64 * ENTRY_HEADER_BYTES;
    out.reserve(usize_of(12 + headers + payloads));
    out.extend_from_slice(&first.0.to_le_bytes());
    put_length(entries.len(), out);

    for entry in entries {
        let (kind, length) = match &entry.payload {
            Payload::Noop => (NOOP, 0),
            Payload::Command(command) => (COMMAND, command.len()),
            Payload::Configuration(configuration) => {
                (CONFIGURATION, value_bytes(&**configuration).len())
            }
        };
        out.extend_from_slice(&entry.id.term.0.to_le_bytes());
        out.push(kind);
        put_length(length, out);
    }
    for entry in entries {
        match &entry.payload {
            Payload::Noop => {}
            Payload::Command(command) => out.extend_from_slice(command),
            Payload::Configuration(configuration) => encode_value(&**configuration, out),
        }
    }
}

/// Decodes a run of entries that fills `block` exactly. The payloads are slices of `block`.
///
/// # Errors
///
/// If a length, a count, a kind or an index is invalid.
pub fn decode_entries(block: &Bytes) -> Result<Vec<Entry>, DecodeError> {
    EncodedEntries::new(block)?.decode_all(Payloads::SlicedFrom(block))
}

/// Decodes a run of entries that fills `bytes`, for an append.
#[inline(always)]
pub(super) fn shared_entries_in(
    payloads: Payloads<'_>,
    bytes: &[u8],
) -> Result<Arc<[Entry]>, DecodeError> {
    let mut encoded = EncodedEntries::new(bytes)?;
    if encoded.count != 1 {
        return encoded.decode_all(payloads).map(Arc::from);
    }
    // With many groups, most appends have one entry. It needs no list.
    let entry = encoded.decode_next(payloads)?;
    finish("a run of entries", encoded.data)?;
    Ok(Arc::new([entry]))
}

/// The rest of a run of entries.
struct EncodedEntries<'a> {
    /// The number of entries in the whole run.
    count: u32,
    next: Index,
    headers: &'a [u8],
    data: &'a [u8],
}

impl<'a> EncodedEntries<'a> {
    #[inline(always)]
    fn new(mut data: &'a [u8]) -> Result<Self, DecodeError> {
        need("a run of entries", 12, data.len())?;
        let first = data.get_u64_le();
        let count = data.get_u32_le();
        let headers_bytes = u64::from(count) * ENTRY_HEADER_BYTES;
        let headers = take("the headers of a run of entries", headers_bytes, &mut data)?;
        if first.checked_add(u64::from(count)).is_none() {
            return Err(DecodeError::Index { first, count });
        }
        Ok(Self {
            count,
            next: Index(first),
            headers,
            data,
        })
    }

    fn decode_all(mut self, payloads: Payloads<'_>) -> Result<Vec<Entry>, DecodeError> {
        let mut entries = Vec::with_capacity(self.count as usize);
        for _ in 0..self.count {
            entries.push(self.decode_next(payloads)?);
        }
        finish("a run of entries", self.data)?;
        Ok(entries)
    }

    #[inline(always)]
    fn decode_next(&mut self, payloads: Payloads<'_>) -> Result<Entry, DecodeError> {
        let term = Term(self.headers.get_u64_le());
        let kind = self.headers.get_u8();
        let length = self.headers.get_u32_le();
        let payload = take("an entry's payload", length.into(), &mut self.data)?;
        let payload = match kind {
            NOOP => finish("a no-op", payload).map(|()| Payload::Noop)?,
            COMMAND => Payload::Command(payloads.keep(payload)),
            CONFIGURATION => Payload::Configuration(Arc::new(decode_value(payload)?)),
            found => return Err(DecodeError::EntryKind { found }),
        };
        let id = EntryId {
            term,
            index: self.next,
        };
        self.next = self.next.next();
        Ok(Entry { id, payload })
    }
}

/// Appends a list of commands to `out`: the count, the lengths, and the data.
pub(super) fn encode_commands(commands: &[Bytes], out: &mut Vec<u8>) {
    put_length(commands.len(), out);
    for command in commands {
        put_length(command.len(), out);
    }
    for command in commands {
        out.extend_from_slice(command);
    }
}

/// Decodes a list of commands that fills `rest`.
pub(super) fn commands_in(
    payloads: Payloads<'_>,
    mut rest: &[u8],
) -> Result<Vec<Bytes>, DecodeError> {
    need("a list of commands", 4, rest.len())?;
    let count = rest.get_u32_le();
    let mut lengths = take("the lengths of commands", u64::from(count) * 4, &mut rest)?;
    let mut commands = Vec::with_capacity(count as usize);
    for _ in 0..count {
        let command = take("a command", lengths.get_u32_le().into(), &mut rest)?;
        commands.push(payloads.keep(command));
    }
    finish("a list of commands", rest)?;
    Ok(commands)
}

/// Appends a count or a length.
#[inline]
pub(crate) fn put_length(length: usize, out: &mut Vec<u8>) {
    let length = u32::try_from(length);
    let length = length.unwrap_or_else(|_| unreachable!("counts and lengths are below 2^32"));
    out.extend_from_slice(&length.to_le_bytes());
}

/// Takes so many bytes from the beginning of `rest`.
#[inline]
pub(super) fn take<'a>(
    what: &'static str,
    bytes: u64,
    rest: &mut &'a [u8],
) -> Result<&'a [u8], DecodeError> {
    need(what, bytes, rest.len())?;
    let taken;
    (taken, *rest) = rest.split_at(usize_of(bytes));
    Ok(taken)
}

/// Converts a length. Lengths of data in memory always fit a `usize`.
fn usize_of(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[inline]
pub(crate) fn need(what: &'static str, needed: u64, found: usize) -> Result<(), DecodeError> {
    let found = found as u64;
    if needed > found {
        return Err(DecodeError::Truncated {
            what,
            needed,
            found,
        });
    }
    Ok(())
}

#[inline]
pub(super) fn finish(what: &'static str, rest: &[u8]) -> Result<(), DecodeError> {
    if rest.is_empty() {
        return Ok(());
    }
    Err(DecodeError::Trailing {
        what,
        extra: rest.len() as u64,
    })
}
