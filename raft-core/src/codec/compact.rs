//! The decoder of users' types in the compact encoding, which is that of bincode.
//!
//! The bytes of another type can pass for any length. The decoder of bincode allocates memory for a length before it reads
//! the data, which can abort the process.
//!
//! Invariant: no length reaches the allocator or a visitor unless the rest of the bytes can hold it.

use alloc::string::String;
use alloc::vec::Vec;

use bincode::Decode;
use bincode::error::DecodeError;
use bincode::serde::DecodeError as Unsupported;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

type Decoded<T> = Result<T, DecodeError>;

/// The most elements of a collection that take no bytes, such as `()`. Without a limit, decoding might never end.
const EMPTY_ELEMENTS_MAX: usize = 1 << 24;

/// The most stack for the nesting of a value: half of what a thread usually has. A limit on the levels would have to
/// allow for the largest frames, and so refuse stored values that need far less.
const STACK_BYTES_MAX: usize = 1 << 20;

/// Decodes a value at the beginning of `bytes`. Returns it with the rest.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Decoded<(T, &[u8])> {
    let mut decoder = Decoder {
        rest: bytes,
        stack_start: stack_position(),
    };
    let value = T::deserialize(&mut decoder)?;
    Ok((value, decoder.rest))
}

fn stack_position() -> usize {
    let local = 0_u8;
    core::ptr::from_ref(&local).addr()
}

struct Decoder<'de> {
    rest: &'de [u8],
    stack_start: usize,
}

/// The elements of a collection, or the fields of a tuple or struct.
struct Parts<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl<'de> Decoder<'de> {
    /// Takes a value of a bounded size.
    #[inline]
    fn take<T: Decode<()>>(&mut self) -> Decoded<T> {
        let (value, used) = bincode::decode_from_slice(self.rest, bincode::config::standard())?;
        self.rest = &self.rest[used..];
        Ok(value)
    }

    /// Fails before a recursive type overflows the stack. Each such type recurses through an option, a collection or an enum.
    fn check_nesting(&self) -> Decoded<()> {
        if stack_position().abs_diff(self.stack_start) > STACK_BYTES_MAX {
            return Err(DecodeError::Other("the value is nested too deeply"));
        }
        Ok(())
    }

    /// Takes the length of something that needs at least that many bytes, less `spare`.
    fn take_length(&mut self, spare: usize) -> Decoded<usize> {
        let length: usize = self.take()?;
        match length.saturating_sub(self.rest.len()) {
            additional if additional > spare => Err(DecodeError::UnexpectedEnd { additional }),
            _ => Ok(length),
        }
    }

    fn take_bytes(&mut self) -> Decoded<Vec<u8>> {
        let length = self.take_length(0)?;
        let (bytes, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(bytes.to_vec())
    }

    const fn parts(&mut self, count: usize) -> Parts<'_, 'de> {
        Parts {
            decoder: self,
            left: count,
        }
    }
}

macro_rules! primitives {
    ($($method:ident $visit:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
            visitor.$visit(self.take()?)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    primitives! {
        deserialize_i8 visit_i8
        deserialize_i16 visit_i16
        deserialize_i32 visit_i32
        deserialize_i64 visit_i64
        deserialize_i128 visit_i128
        deserialize_u8 visit_u8
        deserialize_u16 visit_u16
        deserialize_u32 visit_u32
        deserialize_u64 visit_u64
        deserialize_u128 visit_u128
        deserialize_f32 visit_f32
        deserialize_f64 visit_f64
        deserialize_bool visit_bool
        deserialize_char visit_char
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Decoded<V::Value> {
        Err(DecodeError::Serde(Unsupported::AnyNotSupported))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Decoded<V::Value> {
        Err(DecodeError::Serde(Unsupported::IdentifierNotSupported))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Decoded<V::Value> {
        Err(DecodeError::Serde(Unsupported::IgnoredAnyNotSupported))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match String::from_utf8(self.take_bytes()?) {
            Ok(text) => visitor.visit_string(text),
            Err(error) => Err(DecodeError::Utf8 {
                inner: error.utf8_error(),
            }),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        self.deserialize_byte_buf(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        visitor.visit_byte_buf(self.take_bytes()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        self.check_nesting()?;
        match self.take::<Option<()>>()? {
            Some(()) => visitor.visit_some(self),
            None => visitor.visit_none(),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Decoded<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Decoded<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        self.check_nesting()?;
        let count = self.take_length(EMPTY_ELEMENTS_MAX)?;
        visitor.visit_seq(self.parts(count))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        self.check_nesting()?;
        let count = self.take_length(EMPTY_ELEMENTS_MAX)?;
        visitor.visit_map(self.parts(count))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Decoded<V::Value> {
        visitor.visit_seq(self.parts(count))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        count: usize,
        visitor: V,
    ) -> Decoded<V::Value> {
        self.deserialize_tuple(count, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Decoded<V::Value> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Decoded<V::Value> {
        self.check_nesting()?;
        visitor.visit_enum(self)
    }
}

impl<'de> SeqAccess<'de> for Parts<'_, 'de> {
    type Error = DecodeError;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Decoded<Option<T::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    // A visitor may reserve memory for so many elements.
    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(self.decoder.rest.len()))
    }
}

impl<'de> MapAccess<'de> for Parts<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Decoded<Option<T::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Decoded<T::Value> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        SeqAccess::size_hint(self)
    }
}

impl<'de> EnumAccess<'de> for &mut Decoder<'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Decoded<(T::Value, Self)> {
        let index: u32 = self.take()?;
        let variant: Decoded<_> = seed.deserialize(index.into_deserializer());
        Ok((variant?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Decoded<()> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Decoded<T::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Decoded<V::Value> {
        self.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], visitor: V) -> Decoded<V::Value> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;
    use alloc::collections::BTreeMap;
    use alloc::ffi::CString;
    use core::net::IpAddr;

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::codec::value_bytes;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Variant {
        Unit,
        Newtype(Newtype),
        Tuple(Pair, Unit),
        Struct { number: u32 },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Unit;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Newtype(u32);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Pair(u32, ());

    /// Returns whether the encoding of a value decodes as one with the same encoding.
    fn survives<T: Serialize + DeserializeOwned>(value: &T) -> bool {
        let bytes = value_bytes(value);
        decode::<T>(&bytes).is_ok_and(|(read, rest)| rest.is_empty() && value_bytes(&read) == bytes)
    }

    #[test]
    fn bytes_that_pass_for_endless_nesting_are_an_error() {
        #[derive(Serialize, Deserialize)]
        struct List(Option<Box<Self>>);
        #[derive(Serialize, Deserialize)]
        struct Tree(Vec<Self>);
        #[derive(Serialize, Deserialize)]
        enum Number {
            Zero,
            Next(Box<Self>),
        }

        let mut bytes = alloc::vec![1; 10 << 20];
        assert!(decode::<List>(&bytes).is_err());
        assert!(decode::<Tree>(&bytes).is_err());
        assert!(decode::<Number>(&bytes).is_err());
        bytes[200] = 0;
        assert!(decode::<List>(&bytes).is_ok());
    }

    properties! {
        fn it_decodes_what_bincode_encodes(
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
                Variant::Struct { number },
            ];
            let empty_elements = alloc::vec![(); bytes.len()];
            survives(&(signed, unsigned, others, map, CString::new(bytes).ok(), variants, empty_elements))
        }
    }
}
