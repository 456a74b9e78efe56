//! New clusters and groups made from an existing state.
//!
//! Read first: `target.rs`, which makes the new folder appear as a whole.
//!
//! Invariant: no node starts from an import before its snapshot was read back.

use std::path::{Path, PathBuf};

use raft_core::replica::{FirstSnapshot, FirstSnapshotError, ImportOptions, StateMachine};
use raft_core::wal::{RecoveryError, SnapshotError, WalOptions};
use raft_core::{ClusterId, EntryId, Identity, NodeId, Restored};

use crate::error::StartError;
use crate::os::clock::since_1970;
use crate::os::random::random;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::backup::{into_group_store, small_log};
use crate::storage::folder::target::Target;
use crate::storage::folder::{address_to_store, identity_of, recovery};
use crate::storage::identity::{identity_in, new_member};

/// The cluster that [`import`] has created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Imported {
    /// Its id.
    pub cluster: ClusterId,
    /// The entry that stands for the imported state. The log begins after it.
    pub last: EntryId,
}

/// Reasons why [`import`] has created no cluster. The state machine is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The folder belongs to a member of a cluster, as it does after an earlier import.
    #[error(
        "the data folder {directory} already belongs to node {node} of cluster {cluster}, so nothing was \
         imported; start that node, or import into an empty folder"
    )]
    #[non_exhaustive]
    Exists {
        /// The folder.
        directory: PathBuf,
        /// The node in it.
        node: NodeId,
        /// The cluster of that node.
        cluster: ClusterId,
    },
    /// The folder belongs to a node that waits to join a cluster.
    #[error(
        "the data folder {directory} belongs to node {node}, which waits to join a cluster, so nothing \
         was imported; import into an empty folder: the node has no data yet, so you can delete \
         this one unless your program keeps files in it"
    )]
    #[non_exhaustive]
    Joiner {
        /// The folder.
        directory: PathBuf,
        /// The node in it.
        node: NodeId,
    },
    /// The folder is in use, contains other files, or cannot be written.
    #[error(transparent)]
    Folder(#[from] StartError),
    /// An argument is out of range, the machine has failed, or its image cannot be written or read.
    #[error(transparent)]
    Snapshot(#[from] FirstSnapshotError),
}

impl ImportError {
    /// Returns whether the disk of the new store is full.
    pub(crate) const fn is_disk_full(&self) -> bool {
        matches!(
            self,
            Self::Snapshot(FirstSnapshotError::Write(SnapshotError::Full { .. }))
                | Self::Folder(StartError::NoRoom { .. })
        )
    }
}

/// Creates the data folder of a new cluster from the present state of a machine. The only voter is
/// this node, which its peers will reach at `address`. Start it, then attach the others, empty.
///
/// The machine's image is streamed into a first snapshot, and read back. The machine is not changed,
/// but the first start restores it from that snapshot, so stop all other writes before the call.
/// After an error or a crash, the call can be repeated. See the [guide](crate::guide::importing).
///
/// Call it only when an operator says so: a program that imports because its folder is empty creates
/// a second cluster after the loss of a disk.
///
/// # Errors
///
/// [`ImportError::Exists`] if the folder belongs to a cluster already; the machine is not called then.
/// Also if the folder has other contents; it is left as it was. If it cannot be written, an argument
/// is invalid, or the machine or its image fails, it keeps a [mark](crate::mark_unfinished).
pub fn import<S: StateMachine>(
    data: &Path,
    (node, address): (NodeId, &str),
    machine: &S,
    options: &ImportOptions,
) -> Result<Imported, ImportError> {
    let mut target = Target::claim_for_import(data).map_err(|error| not_claimed(data, error))?;
    let address = address_to_store(address)?;
    let cluster = ClusterId(random().map_err(StartError::from)?);
    let identity = identity_in(cluster, new_member(node)?);
    let snapshot = FirstSnapshot::new(machine, identity, &address, since_1970(), options)?;

    let new = target.begin_store()?;
    let created = snapshot.create_store(new.clone(), WalOptions::default());
    let last = created.map_err(|error| not_created(data, error))?;
    let filled = target.fill(new);
    filled.map_err(|error| StartError::data(data, error))?;
    Ok(Imported { cluster, last })
}

/// Writes the snapshot of a new group to its folder on a host, and drops the machine. Returns the
/// store, in which this member is the only voter.
pub(crate) fn import_snapshot<S: StateMachine>(
    machine: S,
    identity: Identity,
    options: &ImportOptions,
    folder: FileDisk,
) -> Result<Restored, ImportError> {
    let snapshot = FirstSnapshot::new(&machine, identity, "", since_1970(), options)?;
    let created = snapshot.create_store(folder.clone(), small_log());
    created.map_err(|error| not_created(folder.path(), error))?;
    Ok(into_group_store(folder)?)
}

/// Names the node in a folder that was refused for its log.
fn not_claimed(data: &Path, error: StartError) -> ImportError {
    let StartError::Recovery {
        error: RecoveryError::Exists { .. },
        directory,
    } = error
    else {
        return error.into();
    };
    match identity_of(data) {
        Ok(found) if found.cluster == ClusterId::NONE => ImportError::Joiner {
            directory,
            node: found.member.node,
        },
        Ok(found) => ImportError::Exists {
            directory,
            node: found.member.node,
            cluster: found.cluster,
        },
        Err(error) => error.into(),
    }
}

fn not_created(data: &Path, error: FirstSnapshotError) -> ImportError {
    if let FirstSnapshotError::Log(error) = error {
        return recovery(data, error).into();
    }
    error.into()
}
