//! Reads and replays what servers have recorded.

use std::path::Path;

use raft_core::Term;
use raft_core::record::{Archive, Recording};

pub(crate) fn read(file: &Path) -> Recording {
    Recording::read(&std::fs::read(file).unwrap().into()).unwrap()
}

/// Replays a file. Returns the reason why it was saved, and the last term.
pub(crate) fn replayed(file: &Path) -> (String, Term) {
    let recording = read(file);
    let mut replay = recording.replay();
    let differs = replay.by_ref().position(|step| !step.is_same);
    assert_eq!(differs, None, "the replay differs at this call");
    let term = replay.node().status().term;
    (recording.occasion().reason.clone(), term)
}

pub(crate) fn archive_of(file: Vec<u8>) -> Archive {
    let mut archive = Archive::default();
    archive.add("file", &file.into()).unwrap();
    archive
}
