//! Salvaging a data folder from damaged ones.
//!
//! Invariant: the new log is written to a temporary folder inside the target folder until it is complete. So the
//! target may be any folder, including the root of a file system. After a failure, the temporary folder is removed.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::{fs, io};

use raft_core::collections::sort_by_key;
use raft_core::wal::{self, Disk, RecoveryError, Salvaged, WalOptions};
use raft_core::{EntryId, NodeId};

use crate::storage::disk::file::FileDisk;
use crate::storage::folder::{check_unused, is_log, is_witness, open_to_read, recovery};
use crate::storage::identity::new_member;
use crate::types::error::{SalvageError, StartError};

/// The name of the temporary folder.
pub(crate) const SALVAGING: &str = "salvaging";

/// Creates the data folder of a node from those of other nodes, which may be damaged and are not changed: see
/// [`raft_core::wal::salvage`]. The nodes must not be running. The new node is a member of no cluster: start it and
/// attach it ([`crate::Client::attach`]), or make it a single-node cluster ([`crate::solo_stopped`]).
///
/// # Errors
///
/// If a folder is in use or holds no log, if neither entries nor a snapshot can be read, or if the folders belong to
/// different clusters. Also if the new folder cannot be created or is not empty; it is then left as it was.
pub fn salvage(folders: &[PathBuf], node: NodeId, to: &Path) -> Result<Salvaged, SalvageError> {
    let disks = folders.iter().map(|folder| open_to_read(folder));
    let mut disks = disks.collect::<Result<Vec<FileDisk>, StartError>>()?;
    let member = new_member(node)?;
    let target = Target::claim(to)?;
    let new = FileDisk::open(&target.begun)?;
    let salvaged = wal::salvage(&mut disks, new.clone(), member, WalOptions::default());
    let salvaged = salvaged.map_err(|error| match error {
        wal::SalvageError::Strange {
            place,
            expected,
            found,
        } => SalvageError::Strange {
            folder: folders[place].clone(),
            expected,
            found,
        },
        // If none of several logs can be read, this is the error of the last one.
        wal::SalvageError::Log(error) => {
            let is_new = matches!(error, RecoveryError::Disk(_) | RecoveryError::Exists { .. });
            let last = folders.last().filter(|_| !is_new);
            recovery(last.map_or(to, PathBuf::as_path), error).into()
        }
        wal::SalvageError::Snapshot(error) => error.into(),
    })?;
    if salvaged.last == EntryId::ZERO && (salvaged.cut_off.is_some() || !salvaged.damage.is_empty())
    {
        return Err(nothing(folders, &salvaged).into());
    }
    target
        .fill(new)
        .map_err(|error| StartError::data(to, error))?;
    Ok(salvaged)
}

/// Returns the error for logs without any usable data. An empty store would pass for a success.
fn nothing(folders: &[PathBuf], salvaged: &Salvaged) -> StartError {
    let found = match (salvaged.cut_off, salvaged.damage.first()) {
        (Some(last), _) => format!(
            "entries up to {last} are readable, but not the ones before them, nor a snapshot that replaces those"
        ),
        (None, Some((_, RecoveryError::Damaged { file, offset, .. }))) => {
            format!("{file} is damaged at offset {offset}, and no entry or snapshot is readable")
        }
        (None, Some((_, damage))) => format!("no entry or snapshot is readable: {damage}"),
        (None, None) => "no entry or snapshot is readable".to_string(),
    };
    let place = salvaged.damage.first().map_or(0, |(place, _)| *place);
    let error = format!(
        "nothing can be salvaged: {found}. Add the folders of other nodes of the cluster, or restore a backup"
    );
    let error = io::Error::new(io::ErrorKind::InvalidData, error);
    StartError::data(&folders[place], error)
}

/// The target folder. Dropping it removes the temporary folder.
pub(crate) struct Target<'a> {
    folder: &'a Path,
    /// The temporary folder.
    pub(crate) begun: PathBuf,
    /// Whether the target folder was created here. It is removed again unless it is filled.
    is_made: bool,
    /// Keeps a node or a second attempt out of the target folder.
    _lock: FileDisk,
}

impl<'a> Target<'a> {
    pub(crate) fn claim(folder: &'a Path) -> Result<Self, StartError> {
        let is_made = !folder.is_dir();
        if !is_made {
            check_unused(folder)?;
        }
        FileDisk::create_directory(folder).map_err(|error| StartError::data(folder, error))?;
        let lock = FileDisk::open_to_read(folder)?;
        // Another process may have filled the folder before it was locked.
        check_unused(folder)?;
        let begun = folder.join(SALVAGING);
        // Remove the remains of an interrupted attempt.
        if let Err(error) = fs::remove_dir_all(&begun)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(StartError::data(folder, error));
        }
        let target = Self {
            folder,
            begun,
            is_made,
            _lock: lock,
        };
        let made = FileDisk::create_directory(&target.begun);
        made.map_err(|error| StartError::data(folder, error))?;
        Ok(target)
    }

    /// Moves the complete new log into the target folder. The newest segment is moved before the older ones: if this
    /// is interrupted, recovery rejects the newest segment without its predecessors, whereas older segments alone
    /// would pass for a complete, shorter log. The file that names the newest segment is moved last: without
    /// any segment, it would look like the remains of a node, and refuse the next attempt.
    pub(crate) fn fill(mut self, mut new: FileDisk) -> io::Result<()> {
        let mut names = new.list().map_err(io::Error::other)?;
        sort_by_key(&mut names, |name| {
            (is_witness(name), is_log(name), Reverse(name.clone()))
        });
        for name in names {
            fs::rename(self.begun.join(&name), self.folder.join(&name))?;
            fs::File::open(self.folder)?.sync_all()?;
        }
        self.is_made = false;
        Ok(())
    }
}

impl Drop for Target<'_> {
    /// Removes the temporary folder. If that fails, the next attempt removes it.
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.begun);
        if self.is_made {
            let _ = fs::remove_dir(self.folder);
        }
    }
}
