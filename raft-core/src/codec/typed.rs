//! Shared parts of the encodings of users' types: the marker that tells them apart, and the causes of errors.

use alloc::string::{String, ToString};

use serde::Deserializer;
use serde::de::{Error as _, Visitor, value};

use super::DecodeError;

/// The first bytes of every `Described` value. `Serde` refuses bytes that begin with them.
pub(crate) const MARKER: &[u8] = b"\xff\xffdesc\xff\x01";
/// The name by which `Described` asks [`Marked`] for its bytes. No derived type has it.
pub(crate) const MARKED: &str = "$raft_core::Described";

/// Bytes that begin with [`MARKER`]. No type but `Described` can be decoded from them.
pub(super) struct Marked<'a>(pub(super) &'a [u8]);

impl<'de> Deserializer<'de> for Marked<'_> {
    type Error = value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("expected `Serde`, found `Described`"))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        match name {
            MARKED => visitor.visit_bytes(self.0),
            _ => self.deserialize_any(visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq
        tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// Returns why a value of a user's type does not decode.
pub(crate) fn cause(error: DecodeError) -> String {
    if let DecodeError::Control(cause) = error {
        cause
    } else if let DecodeError::NotCanonical { expected, found } = error {
        alloc::format!("{found} bytes decode as a value whose encoding has {expected}")
    } else {
        error.to_string()
    }
}

/// Follows the marker if a value has no encoding, before the cause. MessagePack never uses this byte.
pub(super) const REFUSED: u8 = 0xc1;

/// Returns the cause, if bytes stand for a value without an encoding.
pub(crate) fn refusal_in(bytes: &[u8]) -> Option<String> {
    let cause = bytes.strip_prefix(MARKER)?.strip_prefix(&[REFUSED])?;
    Some(String::from_utf8_lossy(cause).chars().take(200).collect())
}
