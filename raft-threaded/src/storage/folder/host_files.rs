//! Inspecting the data folder of a host.

use std::path::Path;

use raft_core::GroupId;
use raft_core::wal::{InspectedHostFile, SharedWal};

use crate::error::StartError;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::{open_to_read, recovery};

/// Reads the shared log and the snapshots of a stopped host, verifies them, and reports each file. Nothing is changed.
///
/// # Errors
///
/// If the folder is in use, or holds no shared log or one that a start would refuse.
pub fn inspect_host(data: &Path, show: impl FnMut(InspectedHostFile)) -> Result<(), StartError> {
    let mut disk = open_to_read(data)?;
    let snapshots =
        |group: GroupId| FileDisk::unlocked(&data.join("snapshots").join(group.0.to_string())).ok();
    SharedWal::inspect(&mut disk, snapshots, show).map_err(|error| recovery(data, error))
}
