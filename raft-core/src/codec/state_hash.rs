//! Hashes of states that are the same on every node, whatever the order of a hash map there.
//!
//! A hash set looks like a list to serde, and a program may copy a hash map into a list or a text. So the order of
//! elements, of words and of raw bytes never counts. The pairing of keys and values does, and so does the place of a field.
//!
//! Invariant: a value that consists only of zeros, `None` and empty collections has the hash 0, so adding such a field
//! changes no hash.

use bincode::error::EncodeError;
use serde::{Serialize, Serializer, ser};

type Hashed = Result<u64, EncodeError>;

/// Returns the hash of a value; `None` if it cannot be serialized.
pub(crate) fn of_value<T: Serialize>(value: &T) -> Option<u64> {
    value.serialize(Hasher).ok()
}

/// Returns the hash of bytes in any order. Zeros do not count. The hashes of pieces add up to that of the whole.
pub(crate) fn of_bytes(bytes: &[u8]) -> u64 {
    let hashes = bytes.iter().map(|byte| scramble(u64::from(*byte)));
    hashes.fold(0, u64::wrapping_add)
}

/// Continues a hash with bytes whose order counts. Leading zeros do not.
pub(crate) fn in_order(hash: u64, bytes: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| scramble(hash ^ u64::from(*byte));
    bytes.iter().fold(hash, add)
}

/// The finalizer of SplitMix64: a permutation of all numbers that keeps 0.
const fn scramble(mut number: u64) -> u64 {
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Returns the hash of a part that counts even if it is blank, such as an element of a list.
const fn present(hash: u64) -> u64 {
    scramble(hash.wrapping_add(0x9e37_79b9_7f4a_7c15))
}

/// Binds a hash to a place or a name, and keeps 0.
const fn placed(place: u64, hash: u64) -> u64 {
    scramble(hash.wrapping_mul(present(place) | 1))
}

fn of_text(text: &str) -> u64 {
    let words = text.as_bytes().split(|byte| !byte.is_ascii_alphanumeric());
    let hashes = words.map(|word| in_order(0, word));
    hashes.fold(of_bytes(text.as_bytes()), u64::wrapping_add)
}

/// Returns the hash of the choice of a variant. The first one is blank.
fn of_variant(index: u32, name: &str) -> u64 {
    match index {
        0 => 0,
        _ => present(of_text(name)),
    }
}

struct Hasher;

/// The parts of a value so far.
#[derive(Default)]
struct Parts {
    sum: u64,
    count: u64,
    /// The hash of the latest key of a map.
    key: u64,
}

impl Parts {
    fn of_variant(index: u32, name: &str) -> Self {
        Self {
            sum: of_variant(index, name),
            ..Self::default()
        }
    }

    const fn add(&mut self, hash: u64) {
        self.sum = self.sum.wrapping_add(hash);
        self.count += 1;
    }
}

macro_rules! numbers {
    ($($method:ident($kind:ty))*) => {$(
        fn $method(self, number: $kind) -> Hashed {
            // The leading zeros come first, so that the width of an unsigned number does not count.
            let mut bytes = number.to_le_bytes();
            bytes.reverse();
            Ok(in_order(0, &bytes))
        }
    )*};
}

impl Serializer for Hasher {
    type Ok = u64;
    type Error = EncodeError;
    type SerializeSeq = Parts;
    type SerializeMap = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    numbers! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64)
    }

    fn serialize_bool(self, value: bool) -> Hashed {
        self.serialize_u8(value.into())
    }

    fn serialize_char(self, value: char) -> Hashed {
        self.serialize_u32(value.into())
    }

    fn serialize_str(self, text: &str) -> Hashed {
        Ok(of_text(text))
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Hashed {
        Ok(of_bytes(bytes).wrapping_add(bytes.len() as u64))
    }

    fn serialize_none(self) -> Hashed {
        Ok(0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Hashed {
        value.serialize(self).map(present)
    }

    fn serialize_unit(self) -> Hashed {
        Ok(0)
    }

    fn serialize_unit_struct(self, _: &str) -> Hashed {
        Ok(0)
    }

    fn serialize_unit_variant(self, _: &str, index: u32, name: &str) -> Hashed {
        Ok(of_variant(index, name))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Hashed {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        index: u32,
        name: &str,
        value: &T,
    ) -> Hashed {
        Ok(of_variant(index, name).wrapping_add(value.serialize(self)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts, EncodeError> {
        Ok(Parts::default())
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts, EncodeError> {
        Ok(Parts::default())
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts, EncodeError> {
        Ok(Parts::default())
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Parts, EncodeError> {
        Ok(Parts::default())
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Parts, EncodeError> {
        Ok(Parts::default())
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        index: u32,
        name: &str,
        _: usize,
    ) -> Result<Parts, EncodeError> {
        Ok(Parts::of_variant(index, name))
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        index: u32,
        name: &str,
        _: usize,
    ) -> Result<Parts, EncodeError> {
        Ok(Parts::of_variant(index, name))
    }
}

impl ser::SerializeSeq for Parts {
    type Ok = u64;
    type Error = EncodeError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), EncodeError> {
        self.add(present(element.serialize(Hasher)?));
        Ok(())
    }

    fn end(self) -> Hashed {
        Ok(self.sum)
    }
}

impl ser::SerializeMap for Parts {
    type Ok = u64;
    type Error = EncodeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), EncodeError> {
        self.key = key.serialize(Hasher)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), EncodeError> {
        self.add(placed(self.key, present(value.serialize(Hasher)?)));
        Ok(())
    }

    fn end(self) -> Hashed {
        Ok(self.sum)
    }
}

/// Implements the traits for tuples, whose fields have a position.
macro_rules! tuples {
    ($($compound:ident::$method:ident)*) => {$(
        impl ser::$compound for Parts {
            type Ok = u64;
            type Error = EncodeError;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), EncodeError> {
                self.add(placed(self.count, value.serialize(Hasher)?));
                Ok(())
            }

            fn end(self) -> Hashed {
                Ok(self.sum)
            }
        }
    )*};
}

tuples! {
    SerializeTuple::serialize_element
    SerializeTupleStruct::serialize_field
    SerializeTupleVariant::serialize_field
}

/// Implements the traits for structs, whose fields have a name.
macro_rules! structs {
    ($($compound:ident)*) => {$(
        impl ser::$compound for Parts {
            type Ok = u64;
            type Error = EncodeError;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), EncodeError> {
                self.add(placed(of_text(name), value.serialize(Hasher)?));
                Ok(())
            }

            fn end(self) -> Hashed {
                Ok(self.sum)
            }
        }
    )*};
}

structs! { SerializeStruct SerializeStructVariant }

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::string::String;
    use alloc::vec::Vec;

    use super::*;

    fn differ<T: Serialize>(one: T, other: T) -> bool {
        of_value(&one).unwrap() != of_value(&other).unwrap()
    }

    #[test]
    fn a_value_without_data_is_blank() {
        let collections = (String::new(), Vec::<u8>::new(), BTreeMap::<u8, u8>::new());
        let value = (0_u64, false, None::<u8>, [0_u8; 4], (), collections);
        assert_eq!(of_value(&value), Some(0));
    }

    #[test]
    fn the_order_of_elements_and_of_words_does_not_count() {
        assert!(!differ(&[("a", 1), ("b", 2)][..], &[("b", 2), ("a", 1)]));
        assert!(!differ(r#"{"a":1,"b":2}"#, r#"{"b":2,"a":1}"#));
    }

    #[test]
    fn values_with_the_same_parts_in_other_places_differ() {
        let map = |a, b| BTreeMap::from([("a", a), ("b", b)]);
        assert!(differ(map(1, 2), map(2, 1)));
        assert!(differ((1, 0), (0, 1)));
        assert!(differ(1_u64, 256));
        assert!(differ("ab", "ba"));
        assert!(differ(None, Some(0)));
        assert!(differ(&[][..], &[0]));
        assert!(differ(Ok(0), Err(0)));
    }
}
