//! Shared parts of the encodings of users' types: the marker that tells them apart, and the comparison of values.

use alloc::string::{String, ToString};

use serde::de::{Error as _, Visitor, value};
use serde::{Deserializer, Serialize};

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

/// The cause if a decoded value has another fingerprint than the original.
pub(crate) const CHANGED: &str = "it decodes as another value, as with `Some(None)`, an untagged enum whose variants are \
                                  alike, or a skipped field whose default differs";

/// Returns a hash of the numbers, strings and variants in a value, whatever their order and that of their bytes: hash
/// maps have none, even as text. Values with `flatten` have no hash.
pub(crate) fn fingerprint<T: Serialize>(value: &T) -> Option<u64> {
    let mut sum = Sum(0);
    bincode::serde::encode_into_writer(value, &mut sum, super::config()).ok()?;
    Some(sum.0)
}

struct Sum(u64);

impl bincode::enc::write::Writer for Sum {
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        let sum: u64 = bytes.iter().map(|byte| u64::from(*byte).pow(2)).sum();
        let hash = (sum ^ (bytes.len() as u64) << 40).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = self.0.wrapping_add(hash.wrapping_mul(hash >> 29));
        Ok(())
    }
}
