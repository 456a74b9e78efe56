//! The comparison of a value of a user's type with its decoded copy, without `PartialEq`.
//!
//! A fingerprint is a hash of the numbers, strings, variants and lengths in a value, whatever their order and that of their
//! bytes: hash maps have none, even as text.
//!
//! Invariant: two values count as equal only if both have a fingerprint.

use alloc::format;
use alloc::string::String;

use bincode::Encode;
use bincode::error::EncodeError;
use serde::{Serialize, Serializer, ser};

const CHANGED: &str = "it decodes as another value, as with `Some(None)`, an untagged enum whose variants are alike, a \
                       flattened `Option`, or a skipped field whose default differs";

/// Checks that `read` has the contents of `original`, as far as serde sees them.
pub(crate) fn check_unchanged<T: Serialize>(original: &T, read: &T) -> Result<(), String> {
    let is_same = |form| Ok(fingerprint(original, form)? == fingerprint(read, form)?);
    // The binary form takes less time, but a type may have only the other one.
    let is_same: Result<bool, EncodeError> = is_same(Form::Binary).or_else(|_| is_same(Form::Text));
    match is_same {
        Ok(true) => Ok(()),
        Ok(false) => Err(CHANGED.into()),
        Err(error) => Err(format!(
            "it cannot be compared with its decoded copy, because `serialize` fails: {error:?}"
        )),
    }
}

/// The form that types such as addresses and times choose by `Serializer::is_human_readable`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Binary,
    Text,
}

fn fingerprint<T: Serialize>(value: &T, form: Form) -> Result<u64, EncodeError> {
    let mut hasher = Hasher { sum: Sum(0), form };
    value.serialize(&mut hasher)?;
    Ok(hasher.sum.0)
}

struct Sum(u64);

impl bincode::enc::write::Writer for Sum {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        let sum = sum_of_squares(bytes);
        let hash = (sum ^ (bytes.len() as u64) << 40).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = self.0.wrapping_add(hash.wrapping_mul(hash >> 29));
        Ok(())
    }
}

/// Sums without an iterator, for which a debug build makes several calls per byte. Commands are encoded in the thread that
/// sends heartbeats, so a few megabytes of them would cost such a build its leadership.
#[inline]
const fn sum_of_squares(mut bytes: &[u8]) -> u64 {
    let mut sum = 0_u64;
    while let [byte, rest @ ..] = bytes {
        sum = sum.wrapping_add(*byte as u64 * *byte as u64);
        bytes = rest;
    }
    sum
}

/// Adds up the parts of the compact encoding. Unlike the serializer of that encoding, it accepts sequences and maps of unknown
/// length, such as structs with `flatten`.
struct Hasher {
    sum: Sum,
    form: Form,
}

type Added = Result<(), EncodeError>;

impl Hasher {
    #[inline]
    fn add(&mut self, part: impl Encode) -> Added {
        bincode::encode_into_writer(part, &mut self.sum, super::config())
    }
}

/// A sequence or a map. The order of parts does not matter, so its length is added at its end.
struct Counted<'a> {
    hasher: &'a mut Hasher,
    length: usize,
}

macro_rules! primitives {
    ($($method:ident($kind:ty))*) => {$(
        fn $method(self, value: $kind) -> Added {
            self.add(value)
        }
    )*};
}

impl<'a> Serializer for &'a mut Hasher {
    type Ok = ();
    type Error = EncodeError;
    type SerializeSeq = Counted<'a>;
    type SerializeMap = Counted<'a>;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    primitives! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64) serialize_bool(bool) serialize_char(char)
        serialize_str(&str) serialize_bytes(&[u8])
    }

    fn is_human_readable(&self) -> bool {
        self.form == Form::Text
    }

    fn serialize_none(self) -> Added {
        self.add(0_u8)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Added {
        self.add(1_u8)?;
        value.serialize(self)
    }

    fn serialize_unit(self) -> Added {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Added {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &str, variant: u32, _: &str) -> Added {
        self.add(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Added {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        variant: u32,
        _: &str,
        value: &T,
    ) -> Added {
        self.add(variant)?;
        value.serialize(self)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Counted<'a>, EncodeError> {
        Ok(Counted {
            hasher: self,
            length: 0,
        })
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Counted<'a>, EncodeError> {
        self.serialize_seq(length)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, EncodeError> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, EncodeError> {
        Ok(self)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, EncodeError> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        variant: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, EncodeError> {
        self.add(variant).map(|()| self)
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        variant: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, EncodeError> {
        self.add(variant).map(|()| self)
    }
}

impl ser::SerializeSeq for Counted<'_> {
    type Ok = ();
    type Error = EncodeError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, element: &T) -> Added {
        self.length += 1;
        element.serialize(&mut *self.hasher)
    }

    fn end(self) -> Added {
        self.hasher.add(self.length)
    }
}

impl ser::SerializeMap for Counted<'_> {
    type Ok = ();
    type Error = EncodeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Added {
        ser::SerializeSeq::serialize_element(self, key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Added {
        value.serialize(&mut *self.hasher)
    }

    fn end(self) -> Added {
        ser::SerializeSeq::end(self)
    }
}

/// Implements the traits for tuples and structs, of which only the values count.
macro_rules! fields {
    ($($compound:ident::$method:ident($($name:ty)?))*) => {$(
        impl ser::$compound for &mut Hasher {
            type Ok = ();
            type Error = EncodeError;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Added {
                value.serialize(&mut **self)
            }

            fn end(self) -> Added {
                Ok(())
            }
        }
    )*};
}

fields! {
    SerializeTuple::serialize_element()
    SerializeTupleStruct::serialize_field()
    SerializeTupleVariant::serialize_field()
    SerializeStruct::serialize_field(&str)
    SerializeStructVariant::serialize_field(&str)
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;
    use core::net::IpAddr;

    use super::*;

    #[derive(Serialize)]
    enum Variant {
        Unit,
        Newtype(Newtype),
        Tuple(Pair, Unit),
        Struct { named: Named },
    }

    #[derive(Serialize)]
    struct Unit;

    #[derive(Serialize)]
    struct Newtype(u32);

    #[derive(Serialize)]
    struct Pair(u32, ());

    #[derive(Serialize)]
    struct Named {
        number: u32,
    }

    struct Raw(Vec<u8>);

    impl Serialize for Raw {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_bytes(&self.0)
        }
    }

    properties! {
        fn a_fingerprint_is_the_sum_of_the_compact_encoding(
            signed: (i8, i16, i32, i64, i128),
            unsigned: (u8, u16, u32, u64, u128),
            others: (f32, f64, bool, char, String, IpAddr),
            map: BTreeMap<u8, Vec<Option<u16>>>,
            bytes: Vec<u8>
        ) -> bool {
            let number = unsigned.2;
            let variants = [
                Variant::Unit,
                Variant::Newtype(Newtype(number)),
                Variant::Tuple(Pair(number, ()), Unit),
                Variant::Struct { named: Named { number } },
            ];
            let value = (signed, unsigned, others, map, Raw(bytes), variants);
            let mut sum = Sum(0);
            let encoded = bincode::serde::encode_into_writer(&value, &mut sum, crate::codec::config());
            encoded.is_ok() && fingerprint(&value, Form::Binary).ok() == Some(sum.0)
        }
    }
}
