//! Images of serde types, which are decoded as a check before they are stored.

use alloc::string::String;
use alloc::vec::Vec;
use core::any::type_name;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;
use crate::codec::fingerprint::check_unchanged;
use crate::codec::typed::cause;
use crate::state::image::{Image, ImageError, Sink, Source, read_part, write_part};

use super::command::Serde;

/// An image of any serde type, for small state machines: it is encoded in memory as a whole, and decoded as a check.
impl<T: Serialize + DeserializeOwned + Send + 'static> Image for Serde<T> {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        let encode = |value: &T, out: &mut Vec<u8>| {
            codec::try_encode_value(value, out).map_err(|error| alloc::format!("{error:?}"))
        };
        let decode = |bytes: &[u8]| codec::decode_image(bytes).map_err(cause);
        write_checked(&self.0, encode, decode, sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        codec::decode_image(&read_part(source)?)
            .map(Serde)
            .map_err(|error| ImageError::Malformed(cause(error)))
    }

    fn content_hash(&self) -> Option<u64> {
        codec::state_hash::of_value(&self.0)
    }
}

/// Writes a value as a part, if it decodes as the same value.
pub(super) fn write_checked<T: Serialize>(
    value: &T,
    encode: fn(&T, &mut Vec<u8>) -> Result<(), String>,
    decode: fn(&[u8]) -> Result<T, String>,
    sink: &mut dyn Sink,
) -> Result<(), ImageError> {
    let failed = |cause| ImageError::Unreadable(alloc::format!("`{}`: {cause}", type_name::<T>()));
    let mut bytes = Vec::new();
    encode(value, &mut bytes).map_err(failed)?;
    if sink.is_stored() {
        let read = decode(&bytes).map_err(failed)?;
        check_unchanged(value, &read).map_err(failed)?;
    }
    write_part(sink, &bytes)
}
