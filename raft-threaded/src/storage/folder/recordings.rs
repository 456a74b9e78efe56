//! Recordings of a node in files.
//!
//! Read first: [`raft_core::record`], which says what a recording contains.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::error::ClientError;
use crate::error::remote::RemoteError;
use crate::storage::disk::new_file::NewFile;

/// Reasons why a recording was not saved.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The server has stopped.
    #[error(transparent)]
    Node(#[from] ClientError),
    /// The node in another process refused, or did not answer.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// There is no recording, because the state of the node takes too much memory.
    #[error("the node records nothing at the moment, because too many entries wait in its memory")]
    Nothing,
    /// The file exists, or cannot be written.
    #[error("{}: {error}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The error of the file system.
        error: io::Error,
    },
}

impl RecordError {
    pub(super) fn of(file: &Path, error: io::Error) -> Self {
        let file = file.to_path_buf();
        Self::File { file, error }
    }
}

/// Writes the pieces of a recording to a new file.
///
/// # Errors
///
/// If there are none, or the file exists or cannot be written. Nothing is left of it.
pub fn save_recording(to: &Path, pieces: &[Bytes]) -> Result<(), RecordError> {
    if pieces.is_empty() {
        return Err(RecordError::Nothing);
    }
    let write = || {
        let mut file = NewFile::create(to)?;
        for piece in pieces {
            file.append(piece)?;
        }
        file.publish()
    };
    write().map_err(|error| RecordError::of(to, error))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_recording_never_overwrites_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path().join("a.rec");
        let pieces = [Bytes::from_static(b"one"), Bytes::from_static(b"two")];
        save_recording(&to, &pieces).unwrap();
        assert_eq!(fs::read(&to).unwrap(), b"onetwo");
        let again = save_recording(&to, &pieces);
        assert!(matches!(again, Err(RecordError::File { .. })), "{again:?}");
        let nothing = save_recording(&folder.path().join("b.rec"), &[]);
        assert!(matches!(nothing, Err(RecordError::Nothing)));
    }
}
