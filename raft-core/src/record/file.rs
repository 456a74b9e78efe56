//! The file of a recording.
//!
//! It begins with [`MAGIC`], the format, and the version of the program that wrote it. Then sections follow, each with its
//! length and a CRC-32: a header with the number of parts, and the parts.
//!
//! Invariant: [`Recording::read`] checks everything, so that a replay finds no error.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use crate::codec::{DecodeError, decode_large, take_value, value_bytes};
use crate::node::Node;
use crate::primitives::{Identity, Time};

use super::call::{Call, Context};
use super::replay::Replay;
use super::ring::CHECKPOINT;

/// The first bytes of a recording.
const MAGIC: &[u8; 8] = b"raft-rec";
/// The number of the format. It changes with the form of a call or of a checkpoint.
pub(super) const FORMAT: u16 = 18;
/// The version of this crate. Another version may act differently, so it replays no recording of this one.
const VERSION: &str = env!("CARGO_PKG_VERSION");
const SECTION_HEADER_BYTES: usize = 8;

/// Why and when a recording was saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Occasion {
    /// The reason for saving it, for operators.
    pub reason: String,
    /// The time on the node's clock.
    pub at: Time,
    /// The same time in nanoseconds since 1970, or 0 if it is unknown.
    pub unix_nanos: u64,
}

impl Occasion {
    /// Creates an occasion.
    #[must_use]
    pub fn new(reason: impl Into<String>, at: Time, unix_nanos: u64) -> Self {
        Self {
            reason: reason.into(),
            at,
            unix_nanos,
        }
    }
}

/// The reason why a file is not a recording that this version can replay.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordingError {
    /// The file is something else.
    #[error("this is no recording of a node")]
    Foreign,
    /// Another version wrote the recording.
    #[error(
        "version {found} wrote this recording, and this is version {own}; replay it with {found}"
    )]
    Version {
        /// The version that wrote the recording, with its format.
        found: String,
        /// The version of this program, with its format.
        own: String,
    },
    /// The file ends too early.
    #[error("the recording is cut: {what} needs {needed} bytes, found {found}")]
    Cut {
        /// The part that is incomplete.
        what: String,
        /// The number of bytes that it needs.
        needed: u64,
        /// The number of bytes found.
        found: u64,
    },
    /// A checksum is wrong.
    #[error("the recording is damaged in {what}; copy it again")]
    Damaged {
        /// The damaged part.
        what: String,
    },
    /// The checksums are right, and the content is not.
    #[error("{what} of the recording does not decode: {cause}")]
    Content {
        /// The part with the error.
        what: String,
        /// The error.
        cause: DecodeError,
    },
}

/// A recording that was read from a file.
#[derive(Clone, Debug)]
pub struct Recording {
    occasion: Occasion,
    identity: Identity,
    parts: Vec<Bytes>,
}

/// Returns the file with these parts, in pieces.
pub(super) fn write(occasion: &Occasion, parts: Vec<Bytes>) -> Vec<Bytes> {
    let mut start = Vec::from(MAGIC);
    start.extend_from_slice(&FORMAT.to_le_bytes());
    start.extend(value_bytes(&VERSION));
    let header = value_bytes(&(occasion, parts.len() as u64)).into();
    let mut file = Vec::from([Bytes::from(start)]);
    for section in core::iter::once(header).chain(parts) {
        put_section(Vec::from([section]), &mut file);
    }
    file
}

/// Appends a section whose content is in pieces.
pub(super) fn put_section(content: Vec<Bytes>, file: &mut Vec<Bytes>) {
    let length = u32::try_from(content.iter().map(Bytes::len).sum::<usize>());
    let length = length.unwrap_or_else(|_| unreachable!("a section is smaller than 4 GiB"));
    let mut crc = crc32fast::Hasher::new();
    content.iter().for_each(|piece| crc.update(piece));
    let header = [length, crc.finalize()].map(u32::to_le_bytes);
    file.push(header.concat().into());
    file.extend(content);
}

impl Recording {
    /// Reads a file and checks all of its recording. [`Archive`](super::Archive) also reads its attachments.
    ///
    /// # Errors
    ///
    /// If the file is damaged, incomplete, something else, or from another version.
    #[inline]
    pub fn read(file: &Bytes) -> Result<Self, RecordingError> {
        Self::with_rest(file).map(|(recording, _)| recording)
    }

    /// Does the same as [`Recording::read`], and also returns the bytes of the attachments.
    #[inline]
    pub(super) fn with_rest(file: &Bytes) -> Result<(Self, Bytes), RecordingError> {
        let mut rest = file.clone();
        check_version(&mut rest)?;
        let header = section(&mut rest, "the header")?;
        let (occasion, count): (_, u64) =
            decode_large(&header).map_err(|cause| content("the header", cause))?;
        let mut parts = Vec::new();
        let mut identity = None;
        for number in 1..=count {
            let what = alloc::format!("part {number} of {count}");
            let part = section(&mut rest, &what)?;
            let node = check_part(&part).map_err(|cause| content(&what, cause))?;
            identity.get_or_insert(node.status().identity);
            parts.push(part);
        }
        if !rest.is_empty() && !rest.starts_with(super::archive::MAGIC) {
            let extra = rest.len() as u64;
            let what = "the last part";
            return Err(content(what, DecodeError::Trailing { what, extra }));
        }
        let Some(identity) = identity else {
            let empty = DecodeError::Control("there is no part".into());
            return Err(content("the header", empty));
        };
        let recording = Self {
            occasion,
            identity,
            parts,
        };
        Ok((recording, rest))
    }

    /// Returns why and when the recording was saved.
    #[must_use]
    pub const fn occasion(&self) -> &Occasion {
        &self.occasion
    }

    /// Returns the identity of the node when the recording began.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.identity
    }

    /// Runs the node again, from the first call.
    #[must_use]
    #[inline]
    pub fn replay(&self) -> Replay<'_> {
        Replay::new(&self.parts)
    }
}

/// Returns the error for a part of the file that does not decode.
fn content(what: &str, cause: DecodeError) -> RecordingError {
    let what = what.to_string();
    RecordingError::Content { what, cause }
}

/// Removes the beginning of a file from `rest`. Fails unless it is a recording of this version and format.
fn check_version(rest: &mut Bytes) -> Result<(), RecordingError> {
    let magic = rest.len().min(MAGIC.len());
    if rest.split_to(magic) != MAGIC[..] {
        return Err(RecordingError::Foreign);
    }
    need("the version", 2, rest)?;
    let format = rest.get_u16_le();
    let mut after = &rest[..];
    let version: String = take_value(&mut after).map_err(|cause| content("the version", cause))?;
    if format != FORMAT || version != VERSION {
        return Err(RecordingError::Version {
            found: release_name(&version, format),
            own: release_name(VERSION, FORMAT),
        });
    }
    *rest = rest.slice(rest.len() - after.len()..);
    Ok(())
}

/// Names the program that writes recordings with this version and format.
///
/// Several releases have the version 0.1.0. The format tells them apart, and
/// `docs/compatibility.md` has their commits.
fn release_name(version: &str, format: u16) -> String {
    match (version, format) {
        ("0.1.0", 2) => alloc::format!("{version} (second release, format {format})"),
        ("0.1.0", 5) => alloc::format!("{version} (third release, format {format})"),
        _ => alloc::format!("{version} (format {format})"),
    }
}

/// Fails if `rest` has fewer than `needed` bytes for the part `what`.
fn need(what: &str, needed: usize, rest: &Bytes) -> Result<(), RecordingError> {
    if rest.len() < needed {
        return Err(RecordingError::Cut {
            what: what.to_string(),
            needed: needed as u64,
            found: rest.len() as u64,
        });
    }
    Ok(())
}

/// Removes a section from `rest`, and returns its content if the checksum is right. `what` names it in errors.
pub(super) fn section(rest: &mut Bytes, what: &str) -> Result<Bytes, RecordingError> {
    need(what, SECTION_HEADER_BYTES, rest)?;
    let length = rest.get_u32_le() as usize;
    let crc = rest.get_u32_le();
    need(what, length, rest)?;
    let section = rest.split_to(length);
    if crc32fast::hash(&section) != crc {
        let what = what.to_string();
        return Err(RecordingError::Damaged { what });
    }
    Ok(section)
}

/// Decodes a part without running it, and returns its checkpoint.
#[inline]
fn check_part(part: &Bytes) -> Result<Node, DecodeError> {
    let (node, mut context, mut rest) = open_part(part)?;
    while !rest.is_empty() {
        let _: (Call, _) = context.take(&mut rest)?;
    }
    Ok(node)
}

/// Returns the checkpoint of a part, the context of its calls, and the calls.
#[inline]
pub(super) fn open_part(part: &[u8]) -> Result<(Node, Context, &[u8]), DecodeError> {
    let cut = |needed: u64| DecodeError::Truncated {
        what: "a checkpoint",
        needed,
        found: part.len() as u64,
    };
    let split = part.split_first_chunk::<CHECKPOINT>();
    let (length, rest) = split.ok_or_else(|| cut(CHECKPOINT as u64))?;
    let length = u64::from_le_bytes(*length);
    let checkpoint = rest.split_at_checked(usize::try_from(length).unwrap_or(usize::MAX));
    let (checkpoint, mut rest) = checkpoint.ok_or_else(|| cut(length))?;
    let node = Node::load(checkpoint)?;
    let now: Time = take_value(&mut rest)?;
    Ok((node, Context::new(now), rest))
}
