//! The first words between two nodes, behind a header with the versions of the format.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Buf;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{CODEC_ID, FORMAT_MINOR, FORMAT_VERSION, UPGRADE_ADVICE};

/// The first bytes. As a length they would exceed every limit, so no message begins with them.
pub const MAGIC: [u8; 8] = *b"raft-tcp";
/// The lowest minor version of the format that a peer may have: that of the last release.
const MINOR_MIN: u16 = 6;

/// The reason why the first words cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GreetingError {
    /// The sender is not a node.
    #[error("this port is for raft peers; clients connect to the client port")]
    NotAPeer,
    /// The sender uses another format version.
    #[error(
        "format {version}.{minor} with codec {codec}, expected format {FORMAT_VERSION}.{FORMAT_MINOR} with codec {CODEC_ID}"
    )]
    Version {
        /// Its format version.
        version: u16,
        /// Its minor format version.
        minor: u16,
        /// The id of its codec.
        codec: u8,
    },
    /// The sender runs a release that is too old.
    #[error(
        "format {FORMAT_VERSION}.{minor}, expected at least {FORMAT_VERSION}.{MINOR_MIN}: {UPGRADE_ADVICE}"
    )]
    Outdated {
        /// Its minor format version.
        minor: u16,
    },
    /// The words cannot be decoded.
    #[error("invalid hello: {0}")]
    Malformed(String),
}

/// Encodes words behind the header.
pub fn encode(words: &impl Serialize) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
    out.extend_from_slice(&FORMAT_MINOR.to_le_bytes());
    out.push(CODEC_ID);
    let body = bincode::serde::encode_to_vec(words, bincode::config::standard());
    out.extend(body.unwrap_or_default());
    out
}

/// Decodes the result of [`encode`].
///
/// # Errors
///
/// If the header has another format, or the words are not of this type.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, GreetingError> {
    let (minor, rest) = open(bytes)?;
    let config = bincode::config::standard().with_limit::<4096>();
    match bincode::serde::decode_from_slice(rest, config) {
        // A later minor version may append fields that this version ignores.
        Ok((words, used)) if used == rest.len() || minor > FORMAT_MINOR => Ok(words),
        Ok((_, used)) => Err(GreetingError::Malformed(format!(
            "{} unexpected bytes at the end",
            rest.len() - used
        ))),
        Err(error) => Err(GreetingError::Malformed(error.to_string())),
    }
}

/// Returns whether the sender uses a later minor version, whose messages may be unknown here.
pub fn is_of_later_version(bytes: &[u8]) -> bool {
    open(bytes).is_ok_and(|(minor, _)| minor > FORMAT_MINOR)
}

/// Checks the header. Returns the minor version of the sender and the remaining bytes.
fn open(bytes: &[u8]) -> Result<(u16, &[u8]), GreetingError> {
    let Some(mut rest) = bytes.strip_prefix(&MAGIC) else {
        return Err(GreetingError::NotAPeer);
    };
    if rest.len() < 5 {
        return Err(GreetingError::Malformed("truncated".to_string()));
    }
    let version = rest.get_u16_le();
    let minor = rest.get_u16_le();
    let codec = rest.get_u8();
    if version != FORMAT_VERSION || codec != CODEC_ID {
        return Err(GreetingError::Version {
            version,
            minor,
            codec,
        });
    }
    if minor < MINOR_MIN {
        return Err(GreetingError::Outdated { minor });
    }
    Ok((minor, rest))
}
