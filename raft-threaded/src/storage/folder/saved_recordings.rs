//! The recordings that a server saves in its data folder by itself, and their limits.
//!
//! Invariant: each cause has a budget of its own, so routine events never displace an incident.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft_core::NodeId;

use super::listing::{create_subfolder, files_in, next_numbered};
use super::recordings::save_recording;
use crate::storage::disk::file::space_of;

/// The folder with the notes of a node, and with most of its recordings.
pub(super) const HISTORY: &str = "history";

/// The part of the disk that the recordings of one cause take at most.
const DISK_DIVISOR: u64 = 20;
/// A recording is saved only if so many of its size would fit. The log needs the space more.
const SPARE_COPIES: u64 = 10;

/// The reason why a server saves a recording.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A panic, a halt, or an alert about a disk, a node or a state machine.
    BrokenPromise,
    /// An unplanned change of leader, or a lasting outage.
    Incident,
    /// A clean stop.
    Stop,
}

/// The place and the limits of the recordings of one cause. Their names are in the order of time.
struct Budget {
    folder: &'static str,
    name_end: &'static str,
    files_max: usize,
    bytes_max: u64,
    /// The number of the oldest files that are never removed, because later events may follow from them.
    first_kept: usize,
}

impl Cause {
    const ALL: [Self; 3] = [Self::BrokenPromise, Self::Incident, Self::Stop];

    const fn budget(self) -> Budget {
        match self {
            Self::BrokenPromise => Budget {
                folder: "recordings",
                name_end: ".rec",
                files_max: 4,
                bytes_max: 128 << 20,
                first_kept: 1,
            },
            Self::Incident => Budget {
                folder: HISTORY,
                name_end: "-incident.rec",
                files_max: 32,
                bytes_max: 128 << 20,
                first_kept: 0,
            },
            Self::Stop => Budget {
                folder: HISTORY,
                name_end: "-stop.rec",
                files_max: 2,
                bytes_max: 32 << 20,
                first_kept: 0,
            },
        }
    }

    /// Returns its recordings in a data folder, oldest first.
    pub(crate) fn files(self, data: &Path) -> Vec<PathBuf> {
        let budget = self.budget();
        files_in(&data.join(budget.folder), budget.name_end)
    }
}

/// A new recording.
#[derive(Debug)]
pub(crate) struct Saved {
    pub(crate) file: PathBuf,
    /// The older ones that were removed to make room.
    pub(crate) removed: Vec<PathBuf>,
}

/// Returns the recordings of all causes.
pub(super) fn all(data: &Path) -> impl Iterator<Item = PathBuf> {
    Cause::ALL.into_iter().flat_map(|cause| cause.files(data))
}

/// Saves a recording of a node, at a time in milliseconds since 1970.
pub(crate) fn save(
    data: &Path,
    cause: Cause,
    node: NodeId,
    unix_millis: u64,
    pieces: &[Bytes],
) -> io::Result<Saved> {
    let budget = cause.budget();
    let mut bytes = pieces.iter().map(Bytes::len).sum::<usize>() as u64;
    // If the disk reports no size, only the fixed limits apply.
    let space = space_of(data, bytes);
    let bytes_max = space.map_or(budget.bytes_max, |space| {
        budget.bytes_max.min(space.total_bytes / DISK_DIVISOR)
    });
    let is_scarce =
        space.is_some_and(|space| space.almost_full || space.free_bytes < SPARE_COPIES * bytes);
    if bytes > bytes_max || is_scarce {
        return Err(io::Error::other("the disk has too little space"));
    }
    let folder = create_subfolder(data, budget.folder)?;
    let file = match cause {
        Cause::BrokenPromise => {
            folder.join(format!("node-{node}-{unix_millis:013}{}", budget.name_end))
        }
        Cause::Incident | Cause::Stop => next_numbered(&folder, budget.name_end),
    };
    let mut removed: Vec<PathBuf> = cause
        .files(data)
        .into_iter()
        .skip(budget.first_kept)
        .collect();
    save_recording(&file, pieces).map_err(io::Error::other)?;
    let latest = removed
        .iter()
        .rev()
        .take(budget.files_max - budget.first_kept - 1);
    let kept = latest.take_while(|file| {
        bytes += file.metadata().map_or(0, |metadata| metadata.len());
        bytes <= bytes_max
    });
    removed.truncate(removed.len() - kept.count());
    removed.iter().try_for_each(fs::remove_file)?;
    Ok(Saved { file, removed })
}

/// Removes all recordings durably, because they may contain the commands of clients.
pub(crate) fn remove_all(data: &Path) -> io::Result<()> {
    for Budget {
        folder, name_end, ..
    } in Cause::ALL.map(Cause::budget)
    {
        let folder = data.join(folder);
        // A process that was killed leaves parts on a file system without unnamed files.
        let files = [files_in(&folder, name_end), files_in(&folder, ".part")].concat();
        if !files.is_empty() {
            files.iter().try_for_each(fs::remove_file)?;
            fs::File::open(&folder)?.sync_all()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(data: &Path) -> Vec<String> {
        let files = all(data).map(|file| file.strip_prefix(data).unwrap().display().to_string());
        files.collect()
    }

    #[test]
    fn each_cause_keeps_its_own_recordings() {
        let data = tempfile::tempdir().unwrap();
        let pieces = [Bytes::from_static(b"a recording")];
        save(data.path(), Cause::Incident, NodeId(3), 0, &pieces).unwrap();
        for millis in 1..=7 {
            for cause in [Cause::BrokenPromise, Cause::Stop] {
                save(data.path(), cause, NodeId(3), millis, &pieces).unwrap();
            }
        }
        let expected = [
            "recordings/node-3-0000000000001.rec",
            "recordings/node-3-0000000000005.rec",
            "recordings/node-3-0000000000006.rec",
            "recordings/node-3-0000000000007.rec",
            "history/00000001-incident.rec",
            "history/00000006-stop.rec",
            "history/00000007-stop.rec",
        ];
        assert_eq!(names(data.path()), expected);
        remove_all(data.path()).unwrap();
        assert!(names(data.path()).is_empty());
    }

    #[test]
    fn no_recording_brings_a_deleted_data_folder_back() {
        let parent = tempfile::tempdir().unwrap();
        let data = parent.path().join("deleted");
        for cause in Cause::ALL {
            save(&data, cause, NodeId(1), 0, &[Bytes::from_static(b"a")]).unwrap_err();
        }
        assert!(!data.exists());
    }
}
