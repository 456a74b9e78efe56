//! The encoding of messages and log entries.
//!
//! A message has a small control part (bincode, variable-length integers) and a bulk part of fixed layout with entries
//! or commands. The bulk part is the same for every peer, so an adapter encodes it once and shares it. Decoding slices
//! the frame and copies no payload.
//!
//! Invariant: a length or count in the data is compared with the size of the data before memory is allocated for it.

mod bulk;
mod compact;
mod control;
#[cfg(feature = "described")]
pub(crate) mod described;
mod envelope;
pub(crate) mod extension;
pub(crate) mod fingerprint;
#[doc(hidden)]
pub mod greeting;
pub(crate) mod outline;
mod payload;
pub(crate) mod session;
pub(crate) mod state_hash;
pub(crate) mod typed;
pub(crate) mod variants;
mod wire_form;

use alloc::string::String;
use alloc::vec::Vec;

use bincode::config::Config;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::bulk::{decode_entries, encode_entries};
pub(crate) use self::bulk::{need, put_length};
pub use self::envelope::{
    decode_envelope, decode_envelope_copied, encode_bulk, encode_control, has_bulk,
};
pub(crate) use self::wire_form::WrittenBody;
pub use self::wire_form::{from_wire_form, to_wire_form};

/// The id of this encoding in handshakes and file headers. Another encoding needs another number.
pub const CODEC_ID: u8 = 1;

/// The version of the message format. The files of the log and of snapshots have their own versions.
pub const FORMAT_VERSION: u16 = 1;

/// The minor version of the message format, which counts compatible additions.
///
/// A node ignores messages that only a later minor version knows, as if they were lost. An addition that a
/// cluster depends on needs a new [`FORMAT_VERSION`], or has to wait until every node supports it.
pub const FORMAT_MINOR: u16 = 6;

/// The advice to a node or client that is known to run a release before the last one.
pub const UPGRADE_ADVICE: &str = "upgrade all nodes and clients to 0.1.2 first";

/// The largest size of a control part, and of a configuration in an entry.
const CONTROL_BYTES_MAX: usize = 4 << 20;

/// The reason why data could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The data ends too early.
    #[error("{what} needs {needed} bytes, found {found}")]
    Truncated {
        /// The part that is incomplete.
        what: &'static str,
        /// The number of bytes that the part needs.
        needed: u64,
        /// The number of bytes found.
        found: u64,
    },
    /// There is extra data at the end.
    #[error("{extra} bytes left over after {what}")]
    Trailing {
        /// The part before the extra data.
        what: &'static str,
        /// The number of extra bytes.
        extra: u64,
    },
    /// The control part does not decode.
    #[error("the control part does not decode: {0}")]
    Control(String),
    /// A value is not in its canonical encoding, which is the shortest one.
    #[error("the control part takes {found} bytes, its shortest form {expected}")]
    NotCanonical {
        /// The size of the canonical encoding.
        expected: u64,
        /// The size found.
        found: u64,
    },
    /// The kind of an entry is unknown.
    #[error("entry kind {found}, expected 0 (no-op), 1 (command) or 2 (configuration)")]
    EntryKind {
        /// The kind found.
        found: u8,
    },
    /// The index of an entry exceeds the largest possible one.
    #[error("{count} entries from index {first} on exceed the last possible index")]
    Index {
        /// The index of the first entry.
        first: u64,
        /// The number of entries.
        count: u32,
    },
}

fn config() -> impl Config {
    bincode::config::standard().with_limit::<CONTROL_BYTES_MAX>()
}

/// Appends a small value to `out`.
///
/// # Panics
///
/// Never for the types of this crate: their encoding cannot fail.
pub(crate) fn encode_value<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    let written = try_encode_value(value, out);
    written.unwrap_or_else(|error| unreachable!("encoding into memory failed: {error}"));
}

/// Appends the same as [`encode_value`] does for this number, in fewer instructions.
#[inline]
pub(crate) fn encode_number(number: u64, out: &mut Vec<u8>) {
    match u8::try_from(number) {
        Ok(byte) if byte < 251 => out.push(byte),
        Ok(_) | Err(_) => encode_long_number(number, out),
    }
}

fn encode_long_number(number: u64, out: &mut Vec<u8>) {
    if let Ok(short) = u16::try_from(number) {
        let [a, b] = short.to_le_bytes();
        out.extend_from_slice(&[251, a, b]);
    } else if let Ok(medium) = u32::try_from(number) {
        let [a, b, c, d] = medium.to_le_bytes();
        out.extend_from_slice(&[252, a, b, c, d]);
    } else {
        encode_value(&number, out);
    }
}

/// Appends a value of a user's type, whose encoding may fail. In that case, `out` may contain a part of the value.
pub(crate) fn try_encode_value<T: Serialize>(
    value: &T,
    out: &mut Vec<u8>,
) -> Result<(), bincode::error::EncodeError> {
    bincode::serde::encode_into_writer(value, Appender(out), config())
}

/// Returns the encoding of a small value.
pub(crate) fn value_bytes<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    encode_value(value, &mut out);
    out
}

/// Appends a small value to `out`, preceded by its length.
pub(crate) fn encode_part<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    with_length(out, |out| encode_value(value, out));
}

/// Appends the bytes that `encode` writes, preceded by their length.
#[inline(always)]
pub(crate) fn with_length(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    encode(out);
    let length = u32::try_from(out.len() - start - 4);
    let length = length.unwrap_or_else(|_| unreachable!("a part is smaller than 4 GiB"));
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

/// A writer that appends to a buffer.
struct Appender<'a>(&'a mut Vec<u8>);

impl bincode::enc::write::Writer for Appender<'_> {
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Decodes a value of any size that fills `bytes` exactly. The caller has verified a checksum of `bytes`.
pub(crate) fn decode_unbounded<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_whole(bytes, bincode::config::standard(), "a value")
}

/// The limit for values that are large or have many parts.
const LARGE_BYTES_MAX: usize = 256 << 20;

/// Decodes a value of up to 256 MiB that fills `bytes` exactly.
pub(crate) fn decode_large<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let config = bincode::config::standard().with_limit::<LARGE_BYTES_MAX>();
    decode_whole(bytes, config, "a value")
}

/// Decodes a value at the beginning of `bytes`, and moves `bytes` behind it.
pub(crate) fn take_value<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, DecodeError> {
    let config = bincode::config::standard().with_limit::<LARGE_BYTES_MAX>();
    take_with(bytes, config)
}

fn take_with<T: DeserializeOwned>(
    bytes: &mut &[u8],
    config: impl Config,
) -> Result<T, DecodeError> {
    let (value, used) = bincode::serde::decode_from_slice(bytes, config)
        .map_err(|error| DecodeError::Control(alloc::format!("{error:?}")))?;
    *bytes = &bytes[used..];
    Ok(value)
}

/// Decodes a small value that fills `bytes` exactly and is in its canonical encoding.
pub(crate) fn decode_value<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<T, DecodeError> {
    check_shortest(bytes, decode_whole(bytes, config(), "the control part")?)
}

/// Decodes a command, which may be large, in the same way.
pub(crate) fn decode_command<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<T, DecodeError> {
    if bytes.starts_with(typed::MARKER) {
        return decode_image(bytes);
    }
    check_shortest(bytes, decode_compact(bytes, "a command")?)
}

/// Decodes an image, whose bytes may be those of another type.
pub(crate) fn decode_image<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    if bytes.starts_with(typed::MARKER) {
        let read = T::deserialize(typed::Marked(bytes));
        return read.map_err(|error| DecodeError::Control(alloc::format!("{error}")));
    }
    decode_compact(bytes, "an image")
}

/// Decodes a value of a user's type that fills `bytes` exactly.
fn decode_compact<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, DecodeError> {
    let (value, rest) = compact::decode(bytes)
        .map_err(|error| DecodeError::Control(alloc::format!("{error:?}")))?;
    bulk::finish(what, rest).map(|()| value)
}

fn check_shortest<T: Serialize>(bytes: &[u8], value: T) -> Result<T, DecodeError> {
    let mut size = bincode::enc::write::SizeWriter::default();
    let _ = bincode::serde::encode_into_writer(&value, &mut size, config());
    if size.bytes_written != bytes.len() {
        return Err(DecodeError::NotCanonical {
            expected: size.bytes_written as u64,
            found: bytes.len() as u64,
        });
    }
    Ok(value)
}

fn decode_whole<T: DeserializeOwned>(
    mut bytes: &[u8],
    config: impl Config,
    what: &'static str,
) -> Result<T, DecodeError> {
    let value = take_with(&mut bytes, config)?;
    bulk::finish(what, bytes).map(|()| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_number_encoders_give_the_same_bytes() {
        for bits in 0..64 {
            for number in [(1 << bits) - 1, 1 << bits, (1 << bits) + 250] {
                let mut out = Vec::new();
                encode_number(number, &mut out);
                assert_eq!(out, value_bytes(&number), "{number}");
            }
        }
    }

    /// The zeros are never read, so they take no memory.
    #[test]
    fn an_impossible_length_is_refused_in_small_and_large_images() {
        let length = value_bytes(&(1_u64 << 63));
        for image_bytes in [100, (64 << 20) - 1, 64 << 20, 1 << 30] {
            let mut image = alloc::vec![0; image_bytes];
            image[..length.len()].copy_from_slice(&length);
            let decoded = decode_image::<String>(&image);
            assert!(
                matches!(decoded, Err(DecodeError::Control(_))),
                "{image_bytes}"
            );
        }
    }
}
