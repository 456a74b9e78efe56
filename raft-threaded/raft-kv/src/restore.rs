//! Verifies a backup of the key-value store, or restores it without the keys that have expired since.

use std::path::Path;

use raft_core::replica::ImageError;
use raft_core::wal::SnapshotError;
use raft_core::{ClusterId, EntryId, NodeId};
use raft_threaded::os::clock::since_1970;
use raft_threaded::text::STANDARD_INPUT;
use raft_threaded::{StorageError, read_backup, restore_backup, restore_backup_with};

use crate::store::image::{copy_with_present_lifetimes, count_keys};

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

/// The result of [`verify`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvVerified {
    /// The last entry of the backup.
    pub last: EntryId,
    /// The number of keys in it.
    pub keys: u64,
}

/// Verifies and decodes a backup, which may be a pipe. Keeps no keys or values in memory.
///
/// # Errors
///
/// If the backup is damaged, or is that of another state machine.
pub fn verify(backup: &Path) -> Result<KvVerified, StorageError> {
    let mut keys = 0;
    let last = read_backup(backup, |source| {
        keys = count_keys(source)?;
        Ok(())
    })?;
    Ok(KvVerified { last, keys })
}

/// Creates the data folder of a new cluster from a backup, as [`restore_backup`] does. The time since the backup
/// counts for all lifetimes, by the calendar of this machine. A backup from before version 4 of the commands has no date, so
/// only its absolute times of expiry are kept.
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
) -> Result<KvRestored, StorageError> {
    let now_millis = u64::try_from(since_1970().as_millis()).unwrap_or(u64::MAX);
    let mut expired = 0;
    let rewritten = restore_backup_with(backup, node, data, |clock, source, sink| {
        expired = copy_with_present_lifetimes(source, sink, clock, now_millis)?;
        Ok(())
    });
    let (cluster, last) = match rewritten {
        // If the cause is damage instead, the second attempt reports it.
        Err(StorageError::Snapshot(SnapshotError::Image(
            ImageError::Malformed(_) | ImageError::Truncated { .. },
        ))) => {
            if !backup.is_file() || backup == Path::new(STANDARD_INPUT) {
                let cause = "the backup of this state machine has to be read twice: save it to a file first";
                return Err(StorageError::File {
                    file: backup.to_path_buf(),
                    error: std::io::Error::other(cause),
                });
            }
            restore_backup(backup, node, data)?
        }
        restored => restored?,
    };
    Ok(KvRestored {
        cluster,
        last,
        expired,
    })
}
