//! Restores a backup of the key-value store, without the keys that have expired since.

use std::path::Path;

use raft_core::replica::ImageError;
use raft_core::wal::SnapshotError;
use raft_core::{ClusterId, EntryId, NodeId};

use crate::base::clock::since_1970;
use crate::kv::store::image::copy_with_present_lifetimes;
use crate::{BackupError, restore_backup, restore_backup_with};

/// The result of [`restore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvRestored {
    /// The new cluster.
    pub cluster: ClusterId,
    /// The last entry of the backup.
    pub last: EntryId,
    /// The number of keys whose absolute time of expiry has passed.
    pub expired: u64,
}

/// Creates the data folder of a new cluster from a backup, as [`restore_backup`] does. Keys with an absolute time of expiry keep
/// it, by the clock of this machine. Other lifetimes go on where the backup left them, because it has no date.
///
/// The backup of another state machine is restored unchanged.
///
/// # Errors
///
/// As [`restore_backup`].
pub fn restore(
    backup: &Path,
    node: (NodeId, &str),
    data: &Path,
) -> Result<KvRestored, BackupError> {
    let now_millis = u64::try_from(since_1970().as_millis()).unwrap_or(u64::MAX);
    let mut expired = 0;
    let rewritten = restore_backup_with(backup, node, data, |clock, source, sink| {
        expired = copy_with_present_lifetimes(source, sink, clock, now_millis)?;
        Ok(())
    });
    let (cluster, last) = match rewritten {
        // If the cause is damage instead, the second attempt reports it.
        Err(BackupError::Snapshot(SnapshotError::Image(
            ImageError::Malformed(_) | ImageError::Truncated { .. },
        ))) => restore_backup(backup, node, data)?,
        restored => restored?,
    };
    Ok(KvRestored {
        cluster,
        last,
        expired,
    })
}
