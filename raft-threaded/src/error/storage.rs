//! Errors of work on the files of a node.

use std::io;
use std::path::{Path, PathBuf};

use raft_core::wal::{DiskError, SnapshotError};
use raft_core::{ClusterId, Index, RestoreError};

use crate::error::remote::RemoteError;
use crate::error::{ClientError, StartError};

/// Reasons why a backup, a restore, a salvage, a recording or a change to a stopped node has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The node refused or stopped, or the address for a new one is invalid.
    #[error(transparent)]
    Node(#[from] ClientError),
    /// The node in another process refused, or did not answer.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// A folder cannot be used, or none of its logs can be read.
    #[error(transparent)]
    Folder(#[from] StartError),
    /// The file of a backup or a recording exists, or cannot be written.
    #[error("{}: {error}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The error of the file system.
        error: io::Error,
    },
    /// The stream for a backup cannot be written. It may have received a part.
    #[error("cannot write the backup: {0}")]
    Stream(io::Error),
    /// A snapshot cannot be read or copied, or is damaged.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The node restarted during a backup, and has not caught up again.
    #[error("the backup ends with entry {found}, expected entry {expected}: try again")]
    Behind {
        /// The last entry that was committed before the call.
        expected: Index,
        /// The last entry that the node had applied.
        found: Index,
    },
    /// The log of a stopped node could not be written.
    #[error("the log could not be written: {0}; start again to see what is durable")]
    Log(#[from] DiskError),
    /// The snapshot of a stopped node cannot be read.
    #[error("{0}; this node cannot restore its state, but another surviving node may")]
    NoState(SnapshotError),
    /// The folders of a salvage belong to different clusters.
    #[error(
        "{folder} belongs to cluster {found}, but the folders before it belong to cluster \
         {expected}; give folders of one cluster"
    )]
    OtherCluster {
        /// The folder.
        folder: PathBuf,
        /// The cluster of the folders before it.
        expected: ClusterId,
        /// The cluster of this folder.
        found: ClusterId,
    },
    /// There is no recording, because the state of the node takes too much memory.
    #[error("the node records nothing at the moment, because too many entries wait in its memory")]
    NoRecording,
}

impl StorageError {
    pub(crate) fn file(file: &Path, error: io::Error) -> Self {
        let file = file.to_path_buf();
        Self::File { file, error }
    }

    /// Returns whether the call would succeed with [`Force::Yes`](crate::Force::Yes).
    #[must_use]
    pub const fn could_be_forced(&self) -> bool {
        matches!(self, Self::Node(error) if error.could_be_forced())
    }

    /// Returns whether a restore has failed because the disk of the new store is full.
    pub(crate) const fn is_disk_full(&self) -> bool {
        matches!(
            self,
            Self::Snapshot(SnapshotError::Full { .. }) | Self::Folder(StartError::NoRoom { .. })
        )
    }
}

impl From<RestoreError> for StorageError {
    fn from(error: RestoreError) -> Self {
        Self::Folder(error.into())
    }
}
