//! The variants of a command that is an enum, as serde tells them.

use alloc::vec::Vec;

use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor, value};

/// A variant as the log identifies it: by its index, or by a hash of its name.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Variant(pub(crate) u32);

/// The bit that marks a hash.
const NAMED: u32 = 1 << 31;

impl Variant {
    pub(crate) const fn indexed(index: u32) -> Self {
        Self(index & !NAMED)
    }

    #[cfg(feature = "described")]
    pub(crate) fn named(name: &str) -> Self {
        Self(crc32fast::hash(name.as_bytes()) | NAMED)
    }

    /// Returns whether a program with these variants certainly lacks this one. One that identifies them in the other way
    /// may read both encodings.
    pub(crate) fn is_missing_in(self, others: &[Self]) -> bool {
        let is_alike = |other: &Self| other.0 & NAMED == self.0 & NAMED;
        others.iter().any(is_alike) && !others.contains(&self)
    }
}

/// Returns the names of the variants of `T`; none if it is no enum, or has serde's attribute `tag` or `untagged`.
pub(crate) fn names_of<T: DeserializeOwned>() -> Vec<&'static str> {
    let mut names = Vec::new();
    drop(T::deserialize(Probe(&mut names)));
    names
}

/// Notes the variants that a type expects, and then fails.
struct Probe<'a>(&'a mut Vec<&'static str>);

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("a probe has no value"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0.extend(variants);
        self.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq
        tuple tuple_struct map struct identifier ignored_any
    }
}
