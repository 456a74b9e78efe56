//! Typed commands, which the core handles as opaque bytes.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;
use crate::codec::variants::{Variant, names_of};

/// A command that can be written to the log and read back.
pub trait Command: Sized {
    /// Returns the bytes of the command. Equal commands must have equal bytes.
    fn encode(&self) -> Bytes;

    /// Appends the bytes of the command to `out`: the same as [`Command::encode`], without a separate allocation.
    fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encode());
    }

    /// Returns whether the command can be decoded from `encoded`, its own encoding. A command that cannot is refused
    /// before it is replicated, because every replica would stop at it.
    ///
    /// By default this decodes the bytes. A type whose values can always be decoded may simply return true.
    fn is_readable(&self, encoded: &Bytes) -> bool {
        Self::decode(encoded).is_ok()
    }

    /// Decodes a command.
    ///
    /// # Errors
    ///
    /// If the bytes are not a command of this program, for instance because a later version wrote them.
    fn decode(bytes: &Bytes) -> Result<Self, CommandError>;

    /// Decodes an event or a reply in a client, which may ignore what a later version has added. By default this is
    /// [`Command::decode`].
    ///
    /// # Errors
    ///
    /// If the bytes are not a value of this type.
    fn decode_leniently(bytes: &Bytes) -> Result<Self, CommandError> {
        Self::decode(bytes)
    }

    /// Returns the variants of a command that is an enum, so that a leader can refuse those that a member lacks.
    #[doc(hidden)]
    fn variants() -> Vec<Variant> {
        Vec::new()
    }

    /// Returns the variant of an encoded command, if the type has [`Command::variants`].
    #[doc(hidden)]
    fn variant_in(_encoded: &[u8]) -> Option<Variant> {
        None
    }

    /// Returns whether the program proposes this command itself, and reads depend on it. It then
    /// passes while the commands of clients wait for voters.
    fn is_upkeep(&self) -> bool {
        false
    }
}

/// The bytes are not a command of this program.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a command: {0}")]
pub struct CommandError(pub String);

impl Command for Bytes {
    fn encode(&self) -> Bytes {
        self.clone()
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn is_readable(&self, _encoded: &Bytes) -> bool {
        true
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        Ok(bytes.clone())
    }
}

/// Makes a command or an image of any serde type, in a compact encoding without names. `Described` has names.
///
/// Types therefore must not omit fields when they are written, nor look ahead when they are read: do not use
/// `skip_serializing_if`, `flatten`, `untagged`, `tag` and similar attributes. Most such commands are refused when
/// they are proposed, but some may be decoded as a different command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Serde<T>(pub T);

impl<T> From<T> for Serde<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

impl<T: Serialize + DeserializeOwned> Command for Serde<T> {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        Bytes::from(out)
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        let before = out.len();
        if codec::try_encode_value(&self.0, out).is_err() {
            // No valid command begins with this byte, so the command is refused as unreadable.
            out.truncate(before);
            out.push(u8::MAX);
        }
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        decode_command(bytes).map(Serde)
    }

    fn variants() -> Vec<Variant> {
        let indexes = (0..).take(names_of::<T>().len());
        indexes.map(Variant::indexed).collect()
    }

    fn variant_in(mut encoded: &[u8]) -> Option<Variant> {
        codec::take_value(&mut encoded).ok().map(Variant::indexed)
    }
}

/// Decodes a value of any serde type from a command.
pub(super) fn decode_command<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<T, CommandError> {
    codec::decode_command(bytes).map_err(|error| CommandError(codec::typed::cause(error)))
}

/// Encodes a value of any serde type, for [`StateMachine::encode_reply`](crate::replica::StateMachine::encode_reply).
pub fn encode_reply<T: Serialize>(reply: &T) -> Bytes {
    Bytes::from(codec::value_bytes(reply))
}

/// Decodes the output of [`encode_reply`]; returns `None` for other bytes.
#[must_use]
pub fn decode_reply<T: Serialize + DeserializeOwned>(bytes: &Bytes) -> Option<T> {
    codec::decode_command(bytes).ok()
}
