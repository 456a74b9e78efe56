//! Salvaging a data folder from damaged ones.

use std::io;
use std::path::{Path, PathBuf};

use raft_core::wal::{self, RecoveryError, Salvaged, WalOptions};
use raft_core::{EntryId, NodeId};

use crate::error::StartError;
use crate::error::storage::StorageError;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::target::Target;
use crate::storage::folder::{open_to_read, recovery};
use crate::storage::identity::new_member;

/// Creates the data folder of a node from those of other nodes, which may be damaged and are not changed: see
/// [`raft_core::wal::salvage`]. The nodes must not be running. The new node is a member of no cluster: start it and
/// attach it ([`crate::Client::attach`]), or make it a single-node cluster ([`crate::solo_stopped`]).
///
/// # Errors
///
/// If a folder is in use or holds no log, if neither entries nor a snapshot can be read, or if the folders belong to
/// different clusters. Also if the new folder cannot be created or is not empty; it is then left as it was.
/// After any other error, the new folder keeps a [mark](crate::mark_unfinished).
pub fn salvage(folders: &[PathBuf], node: NodeId, to: &Path) -> Result<Salvaged, StorageError> {
    let mut target = Target::claim(to)?;
    let disks = folders.iter().map(|folder| open_to_read(folder));
    let mut disks = disks.collect::<Result<Vec<FileDisk>, StartError>>()?;
    let member = new_member(node)?;
    let new = target.begin_store()?;
    let salvaged = wal::salvage(&mut disks, new.clone(), member, WalOptions::default());
    let salvaged = salvaged.map_err(|error| match error {
        wal::SalvageError::Strange {
            place,
            expected,
            found,
        } => StorageError::OtherCluster {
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
