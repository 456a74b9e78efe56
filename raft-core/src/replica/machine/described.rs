//! The self-describing wrapper of serde types, and the way to it from the compact one.

use alloc::{fmt, vec::Vec};

use bytes::Bytes;
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeTuple};

use crate::codec::described::{decode, decode_leniently, encode, encode_or_refusal, variant_name};
use crate::codec::typed::MARKED;
use crate::codec::variants::{Variant, names_of};
use crate::state::image::{Image, ImageError, Sink, Source, read_part};

use super::command::{Command, CommandError};
use super::serde_image::write_checked;

/// Makes a command, a query or an image of any serde type, in an encoding with the names of fields and variants.
///
/// Types may use serde's attributes, and may [change](crate::guide::state_machine#upgrades). An unknown field or variant
/// is an error. Its own `Serialize` and `Deserialize` serve only to send it as a query: do not nest it in other types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Described<T>(pub T);

impl<T> From<T> for Described<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

impl<T: Serialize + DeserializeOwned> Described<T> {
    /// Encodes a reply, for [`StateMachine::encode_reply`](super::StateMachine::encode_reply).
    pub fn encode_reply(reply: &T) -> Option<Bytes> {
        Some(encode_or_refusal(reply))
    }

    /// Decodes a reply. It may have unknown fields, so that old clients understand new servers.
    pub fn decode_reply(bytes: &Bytes) -> Option<T> {
        decode_leniently(bytes).ok()
    }
}

impl<T: Serialize + DeserializeOwned> Command for Described<T> {
    fn encode(&self) -> Bytes {
        encode_or_refusal(&self.0)
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        decode(bytes).map(Self).map_err(CommandError)
    }

    fn decode_leniently(bytes: &Bytes) -> Result<Self, CommandError> {
        decode_leniently(bytes).map(Self).map_err(CommandError)
    }

    fn variants() -> Vec<Variant> {
        names_of::<T>().into_iter().map(Variant::named).collect()
    }

    fn variant_in(encoded: &[u8]) -> Option<Variant> {
        variant_name(encoded).map(Variant::named)
    }
}

impl<T: Serialize + DeserializeOwned + Send + 'static> Image for Described<T> {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        write_checked(&self.0, encode, decode, sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let read = decode(&read_part(source)?);
        read.map(Self).map_err(ImageError::Malformed)
    }

    fn content_hash(&self) -> Option<u64> {
        crate::codec::state_hash::of_value(&self.0)
    }
}

impl<T: Serialize + DeserializeOwned> Serialize for Described<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // A tuple has no length before it, so a query has the bytes of a command.
        let bytes = self.encode();
        let mut tuple = serializer.serialize_tuple(bytes.len())?;
        bytes
            .iter()
            .try_for_each(|item| tuple.serialize_element(item))?;
        tuple.end()
    }
}

impl<'de, T: Serialize + DeserializeOwned> Deserialize<'de> for Described<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = deserializer.deserialize_newtype_struct(MARKED, Encoded)?;
        decode(&bytes).map(Self).map_err(de::Error::custom)
    }
}

struct Encoded;

impl de::Visitor<'_> for Encoded {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the encoding of `Described`")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.to_vec())
    }
}

/// Reads both encodings, in a program that moves from [`Serde`](crate::replica::Serde) to [`Described`].
///
/// Commands and images are `Serde<Migrating<O, N>>`. Queries and replies need no wrapper. Do not nest it in other types.
/// Write `New` only after the members have [agreed](crate::guide::state_machine#upgrades) on a version that knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged, bound = "O: Serialize, N: Serialize + DeserializeOwned")]
pub enum Migrating<O, N = O> {
    /// Has the bytes of `Serde<O>`.
    Old(O),
    /// Has the bytes of `Described<N>`.
    New(Described<N>),
}

impl<'de, O: Deserialize<'de>, N> Deserialize<'de> for Migrating<O, N>
where
    N: Serialize + DeserializeOwned,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Of the two decoders of this crate, only that of marked bytes calls itself human-readable.
        match deserializer.is_human_readable() {
            true => Described::deserialize(deserializer).map(Self::New),
            false => O::deserialize(deserializer).map(Self::Old),
        }
    }
}
