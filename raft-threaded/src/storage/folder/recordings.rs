//! Recordings of a node in files.
//!
//! Read first: [`raft_core::record`], which says what a recording contains.

use std::path::Path;

use bytes::Bytes;

use crate::error::storage::StorageError;
use crate::storage::disk::new_file::NewFile;

/// Writes the pieces of a recording to a new file.
///
/// # Errors
///
/// If there are none, or the file exists or cannot be written. Nothing is left of it.
pub fn save_recording(to: &Path, pieces: &[Bytes]) -> Result<(), StorageError> {
    if pieces.is_empty() {
        return Err(StorageError::NoRecording);
    }
    let write = || {
        let mut file = NewFile::create(to)?;
        for piece in pieces {
            file.append(piece)?;
        }
        file.publish()
    };
    write().map_err(|error| StorageError::file(to, error))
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
        assert!(matches!(again, Err(StorageError::File { .. })), "{again:?}");
        let nothing = save_recording(&folder.path().join("b.rec"), &[]);
        assert!(matches!(nothing, Err(StorageError::NoRecording)));
    }
}
