//! Errors from writing, reading and receiving snapshots.

use alloc::string::String;

use crate::state::image::ImageError;
use crate::wal::disk::DiskError;
use crate::wal::segments::error::RecoveryError;

/// Reason why a snapshot cannot be written, read or received.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// There is no space left. The part that was written is removed.
    #[error("no space left for the snapshot {name}; free disk space before the next one")]
    Full {
        /// The file.
        name: String,
    },
    /// There is no such snapshot.
    #[error("there is no snapshot {name}")]
    Missing {
        /// The file that would hold it.
        name: String,
    },
    /// The contents of the file have changed.
    #[error(
        "the snapshot is damaged: {file} at offset {offset}: expected {expected}, found {found}"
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
    /// The file was written by another version.
    #[error("{file} has format {version} with codec {codec}, expected format 1 with codec 1")]
    Version {
        /// The file.
        file: String,
        /// Its format version.
        version: u16,
        /// Its codec.
        codec: u8,
    },
    /// The received bytes leave a gap.
    #[error("bytes at offset {found} were received, expected at offset {expected}")]
    OutOfPlace {
        /// Expected offset.
        expected: u64,
        /// Offset of the received bytes.
        found: u64,
    },
    /// The received file is incomplete, or longer than announced.
    #[error("{found} bytes of the snapshot were received, expected {expected}")]
    Length {
        /// Announced length.
        expected: u64,
        /// Received length.
        found: u64,
    },
    /// This snapshot is not being received.
    #[error("the snapshot {name} is not being received")]
    NotReceiving {
        /// The file that would hold it.
        name: String,
    },
    /// The state machine's image could not be written or read.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The disk failed.
    #[error(transparent)]
    Disk(DiskError),
}

impl From<DiskError> for SnapshotError {
    fn from(error: DiskError) -> Self {
        match error {
            DiskError::Full { name } => Self::Full { name },
            DiskError::NotFound { name } => Self::Missing { name },
            DiskError::Failed { .. } => Self::Disk(error),
        }
    }
}

impl SnapshotError {
    /// Returns whether the error says nothing about the snapshot, so that another attempt may
    /// succeed: a disk is full or has failed, possibly that of the state machine's own store.
    #[must_use]
    pub const fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::Full { .. } | Self::Disk(_) | Self::Image(ImageError::Disk(_))
        )
    }

    /// Converts an error from reading a snapshot that the log needs.
    pub(crate) fn into_recovery(self) -> RecoveryError {
        match self {
            Self::Damaged {
                file,
                offset,
                expected,
                found,
            } => RecoveryError::Damaged {
                file,
                offset,
                expected,
                found,
            },
            Self::Missing { name } => RecoveryError::Damaged {
                file: name,
                offset: 0,
                expected: String::from("the snapshot after which the log begins"),
                found: String::from("no file"),
            },
            Self::Version {
                file,
                version,
                codec,
            } => RecoveryError::Version {
                file,
                version,
                codec,
            },
            Self::Disk(error) => error.into(),
            Self::Full { .. }
            | Self::OutOfPlace { .. }
            | Self::Length { .. }
            | Self::NotReceiving { .. }
            | Self::Image(_) => unreachable!("reading a snapshot failed with: {self}"),
        }
    }
}
