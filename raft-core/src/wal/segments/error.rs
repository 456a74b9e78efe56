//! Errors from opening a log.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use crate::codec::CODEC_ID;
use crate::error::OptionsError;
use crate::primitives::Identity;
use crate::wal::disk::DiskError;

use super::segment::{SHARED_VERSION, VERSION, segment_name};

/// Reason why a log cannot be opened. An operator has to act. Unless the disk failed in the middle, nothing was
/// changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// There is no log.
    #[error("there is no log here")]
    Empty,
    /// The directory already holds a log.
    #[error("a log exists already: {file}")]
    Exists {
        /// One of its files.
        file: String,
    },
    /// A file with the name of a segment has other contents.
    #[error("{file} is not a segment of this log: it does not begin with \"raft-wal\"")]
    NotALog {
        /// The file.
        file: String,
    },
    /// The file was written by another version, or is a host's log where a server's was expected, or the reverse.
    #[error("{file} has format {version} with codec {codec}, expected {}", expected_format(*.version, *.codec))]
    Version {
        /// The file.
        file: String,
        /// Its format version.
        version: u16,
        /// Its codec.
        codec: u8,
    },
    /// The log contains a record that only a later version can read. The log is intact.
    #[error(
        "{file} has a record of kind {kind} at offset {offset}, which a later version wrote: start that version or a \
         newer one; the log is intact"
    )]
    UnknownRecord {
        /// The file.
        file: String,
        /// Offset in the file.
        offset: u64,
        /// The record's kind.
        kind: u8,
    },
    /// Synced data is missing or damaged. The store must not vote again, because the record of its last vote may be
    /// lost.
    #[error(
        "the log is damaged: {file} at offset {offset}: expected {expected}, found {found}; keep all files: what can \
         still be read can be salvaged into a new store, and this one must not vote again"
    )]
    Damaged {
        /// The file.
        file: String,
        /// Offset in the file.
        offset: u64,
        /// Expected contents.
        expected: String,
        /// Actual contents.
        found: String,
    },
    /// A segment belongs to another store.
    #[error("{file} belongs to {found:?}, the rest of the log to {expected:?}")]
    Foreign {
        /// The file.
        file: String,
        /// Identity of the rest of the log.
        expected: Box<Identity>,
        /// Identity in the file.
        found: Box<Identity>,
    },
    /// An option is out of range.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Returns what was expected in place of a format. Each kind of log refuses the format of the other.
const fn expected_format(version: u16, codec: u8) -> &'static str {
    match (version, codec) {
        (VERSION, CODEC_ID) => {
            "format 2, the shared log of a host; this is the log of a single server"
        }
        (SHARED_VERSION, CODEC_ID) => "format 1 with codec 1; format 2 is the shared log of a host",
        _ => "format 1 with codec 1",
    }
}

/// Returns the error for a segment without a file.
pub(crate) fn missing_segment(segment: u64) -> RecoveryError {
    let found = "no file; if it was moved, put it back";
    damaged(segment, 0, "a segment", found)
}

/// Returns the error for a damaged segment.
pub(crate) fn damaged(
    segment: u64,
    offset: u64,
    expected: impl core::fmt::Display,
    found: impl core::fmt::Display,
) -> RecoveryError {
    RecoveryError::Damaged {
        file: segment_name(segment),
        offset,
        expected: format!("{expected}"),
        found: format!("{found}"),
    }
}
