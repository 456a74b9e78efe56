//! The lock that keeps other processes out of a data folder.
//!
//! It is taken on the directory, which cannot vanish while it has a log, and on the file `lock`.
//! A network file system needs the file: it may refuse to lock a directory, or keep that lock to
//! one machine.
//!
//! Invariant: [`Tenure::verify`] fails once the path leads to another folder, or a process that
//! the locks did not keep out has opened the log. It follows each sync, so that such a process
//! finds all acknowledged writes.

use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use raft_core::wal::DiskError;
use tracing::warn;

use crate::error::StartError;
use crate::mutex::lock;
use crate::os::private_files;

pub(crate) const LOCK_NAME: &str = "lock";

/// The identity of a file or folder. No other one gets it while this one is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// A locked file or folder.
///
/// It is released explicitly: a child process inherits the file handle until it calls `exec`, and
/// would keep the lock until then.
#[derive(Debug)]
struct Locked {
    file: File,
    id: FileId,
}

/// The lock of a data folder, until this value is dropped.
#[derive(Debug)]
pub(super) struct FolderLock(pub(super) Arc<Tenure>);

/// Tells whether a data folder still belongs to this process. It does not keep the folder locked.
#[derive(Debug)]
pub(crate) struct Tenure {
    directory: PathBuf,
    lock_path: PathBuf,
    /// `None` if the file system gives a path and its open handle different identities.
    directory_id: Option<FileId>,
    /// `None` once the lock is released.
    held: Mutex<Option<Held>>,
}

#[derive(Debug)]
struct Held {
    /// `None` if the file system cannot lock a directory.
    _directory: Option<Locked>,
    /// `None` while there is no lock file.
    file: Option<Locked>,
    /// The newest segment that this process has found or named. Each start names a newer one.
    newest_segment: Option<String>,
    /// Whether another process was found in the folder.
    is_lost: bool,
}

impl FileId {
    fn of(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
        }
    }

    fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::of(&path.metadata()?))
    }
}

impl Locked {
    fn new(file: File) -> Result<Self, TryLockError> {
        let id = FileId::of(&file.metadata().map_err(TryLockError::Error)?);
        file.try_lock()?;
        Ok(Self { file, id })
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        // If this fails, closing the handle releases the lock.
        let _ = self.file.unlock();
    }
}

impl FolderLock {
    /// Locks a directory, of which `handle` is open. Only a writer that gets the lock creates the
    /// lock file.
    pub(super) fn take(
        directory: &Path,
        handle: &File,
        only_reads: bool,
    ) -> Result<Self, StartError> {
        let data = |error| StartError::data(directory, error);
        let in_use = || StartError::InUse {
            directory: directory.to_path_buf(),
        };
        let locked_directory = match Locked::new(handle.try_clone().map_err(data)?) {
            Ok(locked) => Some(locked),
            Err(TryLockError::WouldBlock) => return Err(in_use()),
            Err(TryLockError::Error(_)) => None,
        };

        let id = FileId::of(&handle.metadata().map_err(data)?);
        let lock_path = directory.join(LOCK_NAME);
        let file = match only_reads {
            true => open_existing(&lock_path),
            false => private_files::options()
                .create(true)
                .open(&lock_path)
                .map(Some),
        };
        let file = match file.map_err(data)?.map(Locked::new).transpose() {
            Ok(file) => file,
            Err(TryLockError::WouldBlock) => return Err(in_use()),
            Err(TryLockError::Error(error)) => return Err(data(error)),
        };
        let held = Held {
            _directory: locked_directory,
            file,
            newest_segment: newest_segment(directory),
            is_lost: false,
        };
        Ok(Self(Arc::new(Tenure {
            directory: directory.to_path_buf(),
            lock_path,
            directory_id: FileId::at(directory).ok().filter(|found| *found == id),
            held: Mutex::new(Some(held)),
        })))
    }
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        *lock(&self.0.held) = None;
    }
}

impl Tenure {
    /// Returns the data folder.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Fails if this process must no longer write to the folder. While the lock file is in its
    /// place, this takes one system call.
    pub(crate) fn verify(&self) -> Result<(), DiskError> {
        let found = self.lock_path.metadata().ok();
        let mut held = lock(&self.held);
        let Some(held) = held.as_mut() else {
            return Ok(());
        };
        let found_id = found.as_ref().map(FileId::of);
        let is_in_place = held
            .file
            .as_ref()
            .is_some_and(|file| Some(file.id) == found_id);
        // A copy of the folder that consists of hard links has the same lock file.
        let has_other_names = found.is_some_and(|found| found.nlink() > 1);
        if !is_in_place || has_other_names {
            self.verify_directory()?;
        }
        if !is_in_place && !held.is_lost && self.directory_id.is_some() {
            let is_taken = !self.follow_lock_file(held);
            held.is_lost = is_taken || newest_segment(&self.directory) > held.newest_segment;
        }
        if held.is_lost {
            return Err(DiskError::Failed {
                operation: "locking",
                name: self.directory.display().to_string(),
                message: "its file `lock` was deleted or replaced, and another process has opened \
                          the folder; stop that process"
                    .to_string(),
            });
        }
        Ok(())
    }

    /// Notes a name that this process is about to give to a file in the folder.
    pub(super) fn note_name(&self, name: &str) {
        if is_segment(name)
            && let Some(held) = lock(&self.held).as_mut()
            && Some(name) > held.newest_segment.as_deref()
        {
            held.newest_segment = Some(name.to_string());
        }
    }

    /// Fails if the path of the folder leads to nothing, or to another folder.
    fn verify_directory(&self) -> Result<(), DiskError> {
        let directory = self.directory.display();
        let name = match FileId::at(&self.directory) {
            Ok(found) if self.directory_id.is_some_and(|id| id != found) => {
                format!("{directory} (another folder has taken its place)")
            }
            Err(error) if error.kind() == ErrorKind::NotFound => directory.to_string(),
            // Other errors say nothing about the folder.
            Ok(_) | Err(_) => return Ok(()),
        };
        Err(DiskError::NotFound { name })
    }

    /// Moves the lock to the file that has the name now, if there is one. Returns false if another
    /// process has locked it.
    ///
    /// It creates none, because the whole folder may be in the middle of its deletion.
    fn follow_lock_file(&self, held: &mut Held) -> bool {
        let Ok(file) = open_existing(&self.lock_path) else {
            return true;
        };
        // After a temporary error it is the same file, which cannot be locked twice.
        let had_file = held.file.take().is_some();
        match file.map(Locked::new) {
            Some(Ok(locked)) => held.file = Some(locked),
            Some(Err(TryLockError::WouldBlock)) => return false,
            None if had_file => warn!(
                file = %self.lock_path.display(),
                "the lock file was deleted; create it again as an empty file of this user, to keep \
                 out other machines"
            ),
            None | Some(Err(TryLockError::Error(_))) => {}
        }
        true
    }
}

/// Returns whether a process has locked a data folder.
pub(crate) fn is_in_use(directory: &Path) -> bool {
    let is_locked = |path: &Path| {
        let Ok(file) = File::open(path) else {
            return false;
        };
        let attempt = file.try_lock_shared();
        // As for `Locked`, closing the handle may not be enough.
        let _ = file.unlock();
        matches!(attempt, Err(TryLockError::WouldBlock))
    };
    is_locked(directory) || is_locked(&directory.join(LOCK_NAME))
}

/// Opens the lock file, unless there is none or this user may not read it.
fn open_existing(path: &Path) -> io::Result<Option<File>> {
    let is_not_writable = |error: &io::Error| {
        let kinds = [
            ErrorKind::ReadOnlyFilesystem,
            ErrorKind::PermissionDenied,
            ErrorKind::StorageFull,
            ErrorKind::QuotaExceeded,
        ];
        kinds.contains(&error.kind())
    };
    // NFS locks only files that are open for writing. Local file systems lock any.
    match private_files::options().open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if is_not_writable(&error) => Ok(File::open(path).ok()),
        Err(error) => Err(error),
    }
}

fn is_segment(name: &str) -> bool {
    name.strip_suffix(".wal")
        .is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Returns the name of the newest segment. The numbers in all names have the same length.
fn newest_segment(directory: &Path) -> Option<String> {
    let entries = fs::read_dir(directory).ok()?.flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| is_segment(name)).max()
}

#[cfg(test)]
#[path = "lock_tests.rs"]
mod tests;
