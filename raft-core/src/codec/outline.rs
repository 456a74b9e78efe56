//! Commands without their content: only the size.
//!
//! Recordings of a node contain these. A command is read back as a stand-in of the same size, which
//! is all that consensus depends on. Busy nodes write one for each command, so most take two bytes.
//!
//! Invariant: nothing depends on the content. Even a short checksum would reveal a short value to
//! anybody who tries all candidates.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entry::{Entry, Payload};
use crate::primitives::EntryId;

use super::{DecodeError, encode_number, encode_value, take_value};

/// The largest stand-in that takes no memory of its own.
const SHARED_BYTES_MAX: usize = 64 << 10;
/// The size of the smallest command that every node refuses, whatever its `Options::command_bytes_max`. It stands for all
/// larger ones.
const REFUSED_BYTES: u32 = (256 << 20) + 1;

/// The content of the stand-ins that take no memory of their own.
static ZEROS: [u8; SHARED_BYTES_MAX] = [0; SHARED_BYTES_MAX];

/// A command of any size without its content.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Outline {
    bytes: u32,
}

impl Outline {
    fn of(command: &[u8]) -> Self {
        let bytes = u32::try_from(command.len()).unwrap_or(REFUSED_BYTES);
        Self {
            bytes: bytes.min(REFUSED_BYTES),
        }
    }

    /// Returns a command of the same size that consists of zeros.
    fn stand_in(self) -> Bytes {
        let bytes = self.bytes as usize;
        if bytes <= SHARED_BYTES_MAX {
            return Bytes::from_static(&ZEROS[..bytes]);
        }
        vec![0; bytes].into()
    }
}

/// One command: `#[serde(with = "outline::command")]`.
pub(crate) mod command {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(command: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        Outline::of(command).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        let outline = Outline::deserialize(from)?;
        if outline.bytes > REFUSED_BYTES {
            return Err(D::Error::custom(
                "a command is larger than any node accepts",
            ));
        }
        Ok(outline.stand_in())
    }
}

/// A command that is written and read as its outline.
#[derive(Serialize, Deserialize)]
pub(crate) struct Command(#[serde(with = "command")] pub(crate) Bytes);

/// The size of a command of less than 64 KiB.
pub(crate) type Short = [u8; 2];

/// In place of a size: what follows has another form.
const LONG: u16 = u16::MAX;

/// Returns the short form of a command, unless it is too large.
#[inline]
pub(crate) fn short(command: &[u8]) -> Option<Short> {
    let bytes = u16::try_from(command.len()).ok();
    bytes.filter(|bytes| *bytes != LONG).map(u16::to_le_bytes)
}

/// Takes a command in short form; returns `None` if another form follows.
pub(crate) fn take_short(rest: &mut &[u8]) -> Result<Option<Bytes>, DecodeError> {
    let bytes = u16::from_le_bytes(take_value(rest)?);
    if bytes == LONG {
        return Ok(None);
    }
    let outline = Outline {
        bytes: bytes.into(),
    };
    Ok(Some(outline.stand_in()))
}

/// Appends commands to `out`.
pub(crate) fn put_commands(commands: &[Bytes], out: &mut Vec<u8>) {
    encode_number(commands.len() as u64, out);
    for command in commands {
        if let Some(short) = short(command) {
            out.extend_from_slice(&short);
        } else {
            out.extend_from_slice(&LONG.to_le_bytes());
            encode_value(&Outline::of(command), out);
        }
    }
}

/// Takes commands from the beginning of `rest`.
pub(crate) fn take_commands(rest: &mut &[u8]) -> Result<Vec<Bytes>, DecodeError> {
    take_list(rest, |short, rest| {
        short.map_or_else(|| take_value(rest).map(|Command(long)| long), Ok)
    })
}

/// The content of an entry that has no short form. `C` is a configuration, borrowed or owned.
#[derive(Serialize, Deserialize)]
enum Content<C> {
    Noop,
    Command(Command),
    Configuration(C),
}

/// Appends entries to `out`. Those are short that follow the one before in the same term. A message may contain anything.
pub(crate) fn put_entries(mut before: EntryId, entries: &[Entry], out: &mut Vec<u8>) {
    encode_number(entries.len() as u64, out);
    for entry in entries {
        if entry.id == after(before)
            && let Payload::Command(command) = &entry.payload
            && let Some(short) = short(command)
        {
            out.extend_from_slice(&short);
        } else {
            put_long(entry, out);
        }
        before = entry.id;
    }
}

#[cold]
fn put_long(entry: &Entry, out: &mut Vec<u8>) {
    out.extend_from_slice(&LONG.to_le_bytes());
    let content = match &entry.payload {
        Payload::Noop => Content::Noop,
        Payload::Command(command) => Content::Command(Command(command.clone())),
        Payload::Configuration(configuration) => Content::Configuration(&**configuration),
    };
    encode_value(&(entry.id, content), out);
}

/// Takes entries from the beginning of `rest`.
pub(crate) fn take_entries(
    mut before: EntryId,
    rest: &mut &[u8],
) -> Result<Vec<Entry>, DecodeError> {
    take_list(rest, |short, rest| {
        let (id, payload) = if let Some(command) = short {
            (after(before), Payload::Command(command))
        } else {
            let (id, content) = take_value(rest)?;
            let payload = match content {
                Content::Noop => Payload::Noop,
                Content::Command(Command(command)) => Payload::Command(command),
                Content::Configuration(members) => Payload::Configuration(Arc::new(members)),
            };
            (id, payload)
        };
        before = id;
        Ok(Entry { id, payload })
    })
}

fn after(before: EntryId) -> EntryId {
    EntryId {
        term: before.term,
        index: before.index.next(),
    }
}

/// Takes a list. `take` returns an element from its short form, or takes another form.
fn take_list<T>(
    rest: &mut &[u8],
    mut take: impl FnMut(Option<Bytes>, &mut &[u8]) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count: u64 = take_value(rest)?;
    let room = rest.len() / size_of::<Short>();
    let mut list = Vec::with_capacity(usize::try_from(count).map_or(room, |count| count.min(room)));
    for _ in 0..count {
        let short = take_short(rest)?;
        list.push(take(short, rest)?);
    }
    Ok(list)
}

/// Writes a list as a byte string.
fn pack<S: Serializer>(to: S, put: impl FnOnce(&mut Vec<u8>)) -> Result<S::Ok, S::Error> {
    let mut packed = Vec::new();
    put(&mut packed);
    to.serialize_bytes(&packed)
}

/// Reads a list that [`pack`] wrote. `bincode` has one form for byte strings and lists of bytes.
fn unpack<'de, D: Deserializer<'de>, T>(
    from: D,
    take: impl FnOnce(&mut &[u8]) -> Result<T, DecodeError>,
) -> Result<T, D::Error> {
    let packed = Vec::<u8>::deserialize(from)?;
    let mut rest = &packed[..];
    let list = take(&mut rest).map_err(D::Error::custom)?;
    if !rest.is_empty() {
        return Err(D::Error::custom("a list is longer than its elements"));
    }
    Ok(list)
}

/// A list of commands: `#[serde(with = "outline::commands")]`.
pub(crate) mod commands {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(commands: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
        pack(to, |out| put_commands(commands, out))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        unpack(from, take_commands)
    }
}

/// Entries: `#[serde(with = "outline::entries")]`.
pub(crate) mod entries {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(
        entries: &impl AsRef<[Entry]>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        pack(to, |out| put_entries(EntryId::ZERO, entries.as_ref(), out))
    }

    pub(crate) fn deserialize<'de, D, T>(from: D) -> Result<T, D::Error>
    where
        D: Deserializer<'de>,
        T: From<Vec<Entry>>,
    {
        unpack(from, |rest| take_entries(EntryId::ZERO, rest)).map(T::from)
    }
}
