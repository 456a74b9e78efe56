//! Limits for which a disk refuses writes or new files although it has free space.
//!
//! The log treats a lack of inodes or quota as a full disk, and the errors for that carry no cause.
//! So the process remembers its recent refusals here, for messages only.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use raft_core::{Span, Time};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::mutex::lock;
use crate::os::{clock, descriptors};

/// How long a refusal counts. A full log tries again more often.
const REMEMBERED: Span = Span::from_millis(5_000);

/// With less free space, that is what lacks: XFS and ZFS derive their free inodes from it.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// The latest refusal in each data folder.
static REFUSALS: Mutex<Vec<Refusal>> = Mutex::new(Vec::new());

struct Refusal {
    folder: PathBuf,
    limit: DiskLimit,
    until: Time,
}

/// A limit other than free space, with its remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DiskLimit {
    #[error("the file system has no free inodes (`df -i`); delete other files, however small")]
    Inodes,
    #[error(
        "the disk quota of the user, group or project is used up (`quota`); raise it, or delete \
         other files that count for it"
    )]
    Quota,
    #[error(
        "the file size limit of this process is {0} bytes; raise it (`ulimit -f`, or LimitFSIZE= \
         of systemd)"
    )]
    FileSize(u64),
    #[error(
        "this process has reached its limit of {0} open files; close unused connections, or raise \
         it (`ulimit -n`, or LimitNOFILE= of systemd)"
    )]
    OpenFiles(u64),
}

impl DiskLimit {
    /// Returns the limit that has caused an error just now, at a path that need not exist.
    pub(crate) fn behind(error: &io::Error, path: &Path) -> Option<Self> {
        let kind = error.kind();
        if kind == ErrorKind::StorageFull {
            Self::of_inodes(path)
        } else if kind == ErrorKind::FileTooLarge {
            Self::of_file_size()
        } else if Errno::from_io_error(error) == Some(Errno::MFILE) {
            Some(Self::OpenFiles(descriptors::limit()))
        } else {
            (kind == ErrorKind::QuotaExceeded).then_some(Self::Quota)
        }
    }

    /// Returns the limit if the file system of a path has free space, but no inodes.
    pub(crate) fn of_inodes(path: &Path) -> Option<Self> {
        let path = std::path::absolute(path).ok()?;
        let report = path
            .ancestors()
            .find_map(|above| rustix::fs::statvfs(above).ok())?;
        // A total of zero means that the file system does not count, as btrfs does for inodes.
        let lacks_inodes = report.f_files > 0 && report.f_favail == 0;
        let free_bytes = report.f_bavail.saturating_mul(report.f_frsize);
        let lacks_space = report.f_blocks > 0 && free_bytes < FREE_BYTES_MIN;
        (lacks_inodes && !lacks_space).then_some(Self::Inodes)
    }

    /// Returns the limit on the size of the files that this process writes, if it has one.
    pub(crate) fn of_file_size() -> Option<Self> {
        getrlimit(Resource::Fsize).current.map(Self::FileSize)
    }

    /// Remembers why a data folder has refused a write. `None` stands for a lack of space.
    pub(crate) fn remember(folder: &Path, limit: Option<Self>) {
        let now = clock::now();
        let mut refusals = lock(&REFUSALS);
        refusals.retain(|refusal| refusal.folder != folder && now < refusal.until);
        refusals.extend(limit.map(|limit| Refusal {
            folder: folder.to_path_buf(),
            limit,
            until: now + REMEMBERED,
        }));
    }

    /// Returns the limit of a recent refusal in or below a folder. It does not wait for the disk.
    pub(crate) fn recent(folder: &Path) -> Option<Self> {
        let now = clock::now();
        lock(&REFUSALS)
            .iter()
            .rfind(|refusal| now < refusal.until && refusal.folder.starts_with(folder))
            .map(|refusal| refusal.limit)
    }
}

/// Describes the limit for which a disk with free space has recently refused a write of this
/// process, such as a quota or a lack of inodes. It does not wait for the disk.
#[must_use]
pub fn recent_disk_limit() -> Option<String> {
    let any_folder = Path::new("");
    DiskLimit::recent(any_folder).map(|limit| limit.to_string())
}

/// Replaces the text of an error at a path by the limit that has caused it, if one has.
pub(crate) fn explained(error: io::Error, path: &Path) -> io::Error {
    match DiskLimit::behind(&error, path) {
        Some(limit) => io::Error::new(error.kind(), limit),
        None => error,
    }
}
