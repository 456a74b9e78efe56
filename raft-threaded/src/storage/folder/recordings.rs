//! Recordings of a node in files.
//!
//! Read first: [`raft_core::record`], which says what a recording contains.
//!
//! Invariant: a server keeps a limited number of files. The first one stays, because later incidents may follow from it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft_core::NodeId;

use crate::storage::disk::new_file::NewFile;
use crate::storage::disk::private;
use crate::types::error::ClientError;
use crate::types::remote_error::RemoteError;

/// The number of files that a server keeps.
const FILES_MAX: usize = 4;
/// The folder for these files in the data folder.
const FOLDER: &str = "recordings";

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

/// Returns the recordings that a server has saved by itself, oldest first.
pub(crate) fn saved(data: &Path) -> Vec<String> {
    let files = fs::read_dir(data.join(FOLDER)).into_iter().flatten();
    let files = files.filter_map(|file| Some(file.ok()?.path().display().to_string()));
    let mut files: Vec<String> = files.filter(|file| file.ends_with(".rec")).collect();
    files.sort_unstable();
    files
}

/// Saves a recording of a node in its data folder, and removes older ones. Returns the new file.
pub(crate) fn save_in(
    data: &Path,
    node: NodeId,
    unix_millis: u64,
    pieces: &[Bytes],
) -> Result<PathBuf, RecordError> {
    let folder = data.join(FOLDER);
    let file = folder.join(format!("node-{node}-{unix_millis:013}.rec"));
    let made = private::create_folder(&folder).and_then(|()| {
        let files = saved(data);
        let surplus = (files.len() + 1).saturating_sub(FILES_MAX);
        let mut dropped = files.iter().skip(1).take(surplus);
        dropped.try_for_each(fs::remove_file)
    });
    made.map_err(|error| RecordError::of(&folder, error))?;
    save_recording(&file, pieces)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_keeps_the_first_recording_and_the_latest_ones() {
        let folder = tempfile::tempdir().unwrap();
        for millis in 1..=7 {
            let pieces = [Bytes::from_static(b"a recording")];
            save_in(folder.path(), NodeId(3), millis, &pieces).unwrap();
        }
        let kept = saved(folder.path());
        let kept: Vec<&str> = kept.iter().map(|file| &file[file.len() - 5..]).collect();
        assert_eq!(kept, ["1.rec", "5.rec", "6.rec", "7.rec"]);
    }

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
