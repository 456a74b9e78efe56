//! Commands without their content: the size and a short checksum.
//!
//! Recordings of a node contain these. A command is read back as a stand-in of the same size, which is all that
//! consensus depends on. The checksum is too short to reveal a command, and long enough to notice that two nodes have
//! different commands in one entry.
//!
//! Busy nodes write one for each command, so most take four bytes. The checksum covers only the beginning and the end,
//! where commands differ, so that large ones take no more time.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entry::{Entry, Payload};
use crate::types::EntryId;

use super::{DecodeError, encode_number, encode_value, take_value};

/// The number of checksums.
const CHECKS: usize = 1 << 16;
/// The largest stand-in that takes no memory of its own.
const SHARED_BYTES_MAX: usize = 64 << 10;
/// The size of the smallest command that every node refuses, whatever its `Options::command_bytes_max`. It stands for all
/// larger ones.
const REFUSED_BYTES: u32 = (256 << 20) + 1;

/// Every checksum in order, followed by zeros. A stand-in is a slice that begins with its checksum.
static STAND_INS: [u8; 2 * CHECKS + SHARED_BYTES_MAX] = {
    let mut bytes = [0; 2 * CHECKS + SHARED_BYTES_MAX];
    let mut check: u16 = 0;
    loop {
        let [low, high] = check.to_le_bytes();
        bytes[2 * check as usize] = low;
        bytes[2 * check as usize + 1] = high;
        if check == u16::MAX {
            break bytes;
        }
        check += 1;
    }
};

/// Odd numbers without a pattern.
const FACTORS: [u64; 2] = [0xf135_7aea_2e62_a9c5, 0x9e37_79b9_7f4a_7c15];

/// The number of bytes at the beginning of a command that its checksum covers.
const FIRST: usize = 48;
/// The number of bytes at the end of a command that its checksum covers.
const LAST: usize = 16;

/// Returns the checksum of a command. It is not meant for hostile input.
#[inline]
fn check(command: &[u8]) -> u16 {
    let sum = if let (Some(first), Some(last)) =
        (command.first_chunk::<FIRST>(), command.last_chunk::<LAST>())
    {
        sum(first, last)
    } else {
        sum_of_small(command)
    };
    (sum.wrapping_mul(FACTORS[0]) >> 48) as u16
}

#[inline]
fn sum(first: &[u8; FIRST], last: &[u8; LAST]) -> u64 {
    let (blocks, _) = first.as_chunks();
    mix(blocks.iter().fold(0, mix), last)
}

/// Returns the sum of a command of less than `FIRST` bytes, as if zeros followed.
#[inline(never)]
fn sum_of_small(command: &[u8]) -> u64 {
    let mut first = [0; FIRST];
    first[..command.len()].copy_from_slice(command);
    sum(&first, &[0; LAST])
}

/// Adds a block to a sum. The product does not depend on the sum, so that the processor works on several blocks at once.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
fn mix(sum: u64, block: &[u8; 16]) -> u64 {
    let block = u128::from_le_bytes(*block);
    let low = block as u64 ^ FACTORS[0];
    let high = (block >> 64) as u64 ^ FACTORS[1];
    let product = u128::from(low) * u128::from(high);
    sum.rotate_left(23) ^ product as u64 ^ (product >> 64) as u64
}

/// A command of any size without its content.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Outline {
    bytes: u32,
    check: [u8; 2],
}

impl Outline {
    fn of(command: &[u8]) -> Self {
        let bytes = u32::try_from(command.len()).unwrap_or(REFUSED_BYTES);
        Self {
            bytes: bytes.min(REFUSED_BYTES),
            check: check(command).to_le_bytes(),
        }
    }

    /// Returns a command of the same size that begins with the checksum.
    fn stand_in(self) -> Bytes {
        let bytes = self.bytes as usize;
        if bytes <= SHARED_BYTES_MAX {
            let start = 2 * usize::from(u16::from_le_bytes(self.check));
            return Bytes::from_static(&STAND_INS[start..start + bytes]);
        }
        let mut large = vec![0; bytes];
        large[..2].copy_from_slice(&self.check);
        large.into()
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

/// The size and the checksum of a command of less than 64 KiB.
pub(crate) type Short = [u8; 4];

/// In place of a size: what follows has another form.
const LONG: u16 = u16::MAX;

/// Returns the short form of a command, unless it is too large.
#[inline]
pub(crate) fn short(command: &[u8]) -> Option<Short> {
    let bytes = u16::try_from(command.len()).ok();
    let bytes = bytes.filter(|bytes| *bytes != LONG)?;
    Some((u32::from(check(command)) << 16 | u32::from(bytes)).to_le_bytes())
}

/// Takes a command in short form; returns `None` if another form follows.
pub(crate) fn take_short(rest: &mut &[u8]) -> Result<Option<Bytes>, DecodeError> {
    let bytes = u16::from_le_bytes(take_value(rest)?);
    if bytes == LONG {
        return Ok(None);
    }
    let outline = Outline {
        bytes: bytes.into(),
        check: take_value(rest)?,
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes with other builds record the same entries, and `raft-sim incident` compares them.
    #[test]
    fn the_checksum_is_that_of_the_ends_with_zeros_between_them() {
        let content: Vec<u8> = (0..200).map(|place| place ^ 0x5a).collect();
        for length in 0..content.len() {
            let command = &content[..length];
            let mut sample = [0; FIRST + LAST];
            let first = length.min(FIRST);
            sample[..first].copy_from_slice(&command[..first]);
            if length >= FIRST {
                sample[FIRST..].copy_from_slice(&command[length - LAST..]);
            }
            let sum = sample.as_chunks().0.iter().fold(0, mix);
            let [.., low, high] = sum.wrapping_mul(FACTORS[0]).to_le_bytes();
            let [a, b] = u16::try_from(length).unwrap().to_le_bytes();
            assert_eq!(short(command), Some([a, b, low, high]), "{length} bytes");
        }
    }

    #[test]
    fn the_checksum_depends_on_the_beginning_and_the_end() {
        for length in [1, 15, 16, 47, 48, 49, 64, 100, 1_000] {
            let command = vec![7; length];
            for place in (0..length).filter(|place| *place < FIRST || *place >= length - LAST) {
                let mut other = command.clone();
                other[place] ^= 1;
                assert_ne!(check(&command), check(&other), "byte {place} of {length}");
            }
        }
    }
}
