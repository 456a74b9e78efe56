//! Recordings of a node in files: on request, and by themselves when the node stops or promises were broken.
//!
//! Read first: [`raft_core::record`], which says what a recording contains.
//!
//! Invariant: a server keeps a limited number of files. The first one stays, because later incidents may follow from it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::SystemTime;

use bytes::Bytes;
use raft_core::record::Occasion;
use raft_core::replica::StateMachine;
use raft_core::{Alert, HaltReason, Span, Time};
use tracing::{error, warn};

use crate::base::clock;
use crate::runtime::group::ReplicaThread;
use crate::storage::disk::new_file::NewFile;
use crate::types::error::ClientError;

/// The memory for the latest calls of a node.
pub(crate) const MEMORY_BYTES: usize = 32 << 20;
/// The number of files that a server keeps.
const FILES_MAX: usize = 4;
/// The folder for these files in the data folder.
const FOLDER: &str = "recordings";
/// The time after an alert in which further alerts cause no recording: it would contain nearly the same.
const PAUSE: Span = Span::from_millis(600_000);

/// Reasons why a recording was not saved.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The server has stopped.
    #[error(transparent)]
    Node(#[from] ClientError),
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
    write().map_err(|error| RecordError::File {
        file: to.to_path_buf(),
        error,
    })
}

/// Returns the recordings that a server has saved by itself, oldest first.
pub(crate) fn saved(data: &Path) -> Vec<String> {
    let files = fs::read_dir(data.join(FOLDER)).into_iter().flatten();
    let files = files.filter_map(|file| Some(file.ok()?.path().display().to_string()));
    let mut files: Vec<String> = files.filter(|file| file.ends_with(".rec")).collect();
    files.sort_unstable();
    files
}

/// A recording to be saved in the data folder.
struct Incident {
    data: PathBuf,
    node: u64,
    unix_nanos: u64,
    pieces: Vec<Bytes>,
}

impl Incident {
    fn save(&self) {
        match self.try_save() {
            Ok(file) => {
                error!(file = %file.display(), "recorded what led to this: see `raft-sim incident`")
            }
            Err(error) => warn!(%error, "cannot save a recording of what led to this"),
        }
    }

    fn try_save(&self) -> Result<PathBuf, RecordError> {
        let folder = self.data.join(FOLDER);
        let (node, millis) = (self.node, self.unix_nanos / 1_000_000);
        let file = folder.join(format!("node-{node}-{millis:013}.rec"));
        let made = fs::create_dir_all(&folder).and_then(|()| {
            let files = saved(&self.data);
            let surplus = (files.len() + 1).saturating_sub(FILES_MAX);
            let mut dropped = files.iter().skip(1).take(surplus);
            dropped.try_for_each(fs::remove_file)
        });
        made.map_err(|error| RecordError::File {
            file: folder,
            error,
        })?;
        save_recording(&file, &self.pieces)?;
        Ok(file)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "people compare recordings with logs and other machines"
)]
fn unix_nanos() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.map_or(0, |now| u64::try_from(now.as_nanos()).unwrap_or(0))
}

impl<S: StateMachine, F> ReplicaThread<S, F> {
    /// Returns the latest calls of the node as the pieces of a file; none if there is no recording.
    pub(crate) fn recording(&self, reason: &str) -> Vec<Bytes> {
        let occasion = Occasion::new(reason, clock::now(), unix_nanos());
        self.replica.recording(&occasion).unwrap_or_default()
    }

    fn incident(&self, reason: &str) -> Option<Incident> {
        Some(Incident {
            data: self.resources.data()?.to_path_buf(),
            node: self.replica.status().identity.member.node.0,
            unix_nanos: unix_nanos(),
            pieces: self.recording(reason),
        })
    }

    /// Saves a recording before the server stops, unless an operator wanted that. A failing disk could delay the stop for
    /// long.
    pub(crate) fn record_halt(&self, reason: HaltReason) {
        if !matches!(reason, HaltReason::Emptied | HaltReason::StorageFailed)
            && let Some(incident) = self.incident(&format!("the node halted: {reason}"))
        {
            incident.save();
        }
    }

    /// Saves a recording after a panic.
    pub(crate) fn record_panic(&self) {
        if let Some(incident) = self.incident("the server panicked") {
            incident.save();
        }
    }

    /// Saves a recording if an alert means that a disk, a node or a state machine broke its promises. The node goes on
    /// meanwhile.
    pub(crate) fn record_alert(&mut self, alert: &Alert) {
        let is_broken = matches!(
            alert,
            Alert::TwoLeaders { .. } | Alert::Forgot { .. } | Alert::StatesDiffer { .. }
        );
        let now = self.state.now;
        let is_known = |at: Time| now < at + PAUSE;
        if !is_broken || self.state.recorded.is_some_and(is_known) {
            return;
        }
        self.state.recorded = Some(now);
        if let Some(incident) = self.incident(&alert.to_string()) {
            let thread = thread::Builder::new().name("raft-recording".to_string());
            if let Err(error) = thread.spawn(move || incident.save()) {
                warn!(%error, "cannot start a thread to save a recording");
            }
        }
    }
}

/// Saves a recording if the thread panics. Its last call is the one that panicked.
impl<S: StateMachine, F> Drop for ReplicaThread<S, F> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.record_panic();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_keeps_the_first_recording_and_the_latest_ones() {
        let folder = tempfile::tempdir().unwrap();
        for millis in 1..=7 {
            let incident = Incident {
                data: folder.path().to_path_buf(),
                node: 3,
                unix_nanos: millis * 1_000_000,
                pieces: vec![Bytes::from_static(b"a recording")],
            };
            incident.try_save().unwrap();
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
