//! Measuring the data folder of a host, with its folder of snapshots for each group.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::GroupId;
use raft_core::collections::{IdMap, set_of};
use raft_core::wal::SharedWalOptions;
use tracing::warn;

use super::warning::{Warning, largest};
use super::{Changes, Retention, Snapshots, Usage};
use crate::mutex::lock;
use crate::os::clock;
use crate::status::SpaceStatus;
use crate::storage::disk::file::space_of;

/// Follows the folders of a host, and warns before its disk is full.
#[derive(Debug)]
pub(crate) struct DiskGauge {
    changes: Arc<Changes>,
    /// The folder with the folders of the groups.
    snapshots: PathBuf,
    options: SharedWalOptions,
    /// As [`Usage::folders`].
    folders: Arc<IdMap<GroupId, Option<Snapshots>>>,
    /// The groups whose folders were never read, or not at the last attempt.
    unread: BTreeSet<GroupId>,
    warning: Warning,
}

impl DiskGauge {
    pub(crate) fn new(
        changes: Arc<Changes>,
        snapshots: PathBuf,
        options: SharedWalOptions,
    ) -> Self {
        let retention = Arc::clone(&lock(&changes.retention));
        Self {
            changes,
            snapshots,
            options,
            folders: Arc::default(),
            unread: set_of(retention.groups().map(|(group, _)| group)),
            warning: Warning::default(),
        }
    }

    /// Returns the space on the disk, if it reports any, and that of the groups.
    pub(crate) fn measure(&mut self, data: &Path) -> (Option<SpaceStatus>, Usage) {
        // The stores come first. The folder of each was then read after that of its predecessor was removed.
        let retention = Arc::clone(&lock(&self.changes.retention));
        self.read_changed_folders();
        let known = || self.folders.values().flatten();
        let snapshot_bytes = known().map(|folder| folder.bytes).sum();
        let largest_bytes = known().map(|folder| folder.largest_bytes).max();
        // The next snapshots also take in the entries of the log.
        let retained_bytes: u64 = retention.groups().map(|(_, bytes)| bytes).sum();
        let next_bytes = largest_bytes.unwrap_or(0) + retained_bytes;

        let mut space = space_of(data, 0);
        let mut disk_headroom_bytes = 0;
        if let Some(space) = &mut space {
            let free_bytes = space.free_bytes;
            let used_bytes = space.log_bytes + snapshot_bytes;
            let options = &self.options;
            space.snapshot_bytes = snapshot_bytes;
            space.almost_full = options.is_disk_almost_full(free_bytes, used_bytes, next_bytes);
            disk_headroom_bytes = options.disk_headroom_bytes(free_bytes, used_bytes, next_bytes);
        }
        if let Some(space) = &space {
            self.warn(space, &retention);
        }
        let usage = Usage {
            retention,
            folders: Arc::clone(&self.folders),
            snapshot_bytes: self.unread.is_empty().then_some(snapshot_bytes),
            disk_headroom_bytes,
        };
        (space, usage)
    }

    fn read_changed_folders(&mut self) {
        let mut groups = core::mem::take(&mut self.unread);
        groups.extend(self.changes.take_folders());
        for group in groups {
            let folder = read_folder(&self.snapshots.join(group.0.to_string())).ok();
            if folder.is_none() {
                self.unread.insert(group);
            }
            // Earlier measurements keep their copy.
            let folders = Arc::make_mut(&mut self.folders);
            if folder == Some(Snapshots::default()) {
                folders.remove(&group);
            } else {
                folders.insert(group, folder);
            }
        }
    }

    fn warn(&mut self, space: &SpaceStatus, retention: &Retention) {
        if !self.warning.is_due(clock::now(), space.almost_full) {
            return;
        }
        let groups = retention.groups().map(|(group, log_bytes)| {
            let folder = self.folders.get(&group).copied().flatten();
            (group, log_bytes + folder.unwrap_or_default().bytes)
        });
        warn!(
            free_bytes = space.free_bytes,
            log_bytes = space.log_bytes,
            snapshot_bytes = space.snapshot_bytes,
            largest = largest(groups),
            "the disk of this node is almost full: free space, or move or delete replicas, before the host refuses writes"
        );
    }
}

/// Adds up the lengths of the files in a folder. Their blocks would not do: some file systems count them only later, and the
/// folder is not read again.
fn read_folder(folder: &Path) -> io::Result<Snapshots> {
    let mut snapshots = Snapshots::default();
    for entry in unless_removed(fs::read_dir(folder))?.into_iter().flatten() {
        if let Some(file) = unless_removed(entry.and_then(|entry| entry.metadata()))? {
            snapshots.bytes += file.len();
            snapshots.largest_bytes = snapshots.largest_bytes.max(file.len());
        }
    }
    Ok(snapshots)
}

/// Turns the error for a missing file or folder into `None`. A job may remove either at any time.
fn unless_removed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use raft_core::groups::ReplicaId;
    use raft_core::wal::{SharedTask, SharedWal};
    use raft_core::{ClusterId, Configuration, Identity, Member, NodeId, Restored, StorageId};

    use super::*;
    use crate::storage::disk::memory::MemoryDisk;

    const GROUP: GroupId = GroupId(7);

    /// Returns the gauge of a host with one store, and the id of that store.
    fn gauge_of(data: &Path) -> (DiskGauge, ReplicaId) {
        let mut disk = MemoryDisk::new();
        let options = SharedWalOptions::default();
        let node = NodeId(1);
        let store = StorageId(1);
        SharedWal::create(&mut disk, node, ClusterId(1)).unwrap();
        let (mut wal, _) = SharedWal::recover(disk, options).unwrap();
        let identity = Identity {
            group: GROUP,
            cluster: ClusterId::NONE,
            member: Member { node, store },
        };
        let id = ReplicaId {
            group: GROUP,
            store,
            boot: wal.boot(),
        };
        let blank = Restored::new(identity, Configuration::default());
        wal.push(id, SharedTask::Open(Box::new(blank)));
        wal.sync(&mut Vec::new()).unwrap();
        let changes = Arc::new(Changes::new(&wal));
        (DiskGauge::new(changes, data.to_path_buf(), options), id)
    }

    #[test]
    fn a_folder_is_read_at_the_start_during_a_job_and_once_after_it() {
        let data = tempfile::tempdir().unwrap();
        let (mut gauge, id) = gauge_of(data.path());
        let changes = Arc::clone(&gauge.changes);
        fs::create_dir(data.path().join("7")).unwrap();
        let mut measured_with = |bytes| {
            fs::write(data.path().join("7/snapshot"), vec![0; bytes]).unwrap();
            gauge.measure(data.path()).1.snapshot_bytes_of(id)
        };
        assert_eq!(measured_with(1), Some(1));
        assert_eq!(measured_with(2), Some(1));
        let job = changes.begin_job(GROUP);
        assert_eq!(measured_with(3), Some(3));
        assert_eq!(measured_with(4), Some(4));
        drop(job);
        assert_eq!(measured_with(5), Some(5));
        assert_eq!(measured_with(6), Some(5));
    }

    #[test]
    fn an_unreadable_folder_and_a_newer_store_have_no_figures() {
        let data = tempfile::tempdir().unwrap();
        let (mut gauge, id) = gauge_of(data.path());
        fs::write(data.path().join("7"), "not a folder").unwrap();
        let (_, usage) = gauge.measure(data.path());
        assert_eq!(usage.snapshot_bytes_of(id), None);
        assert_eq!(usage.snapshot_bytes, None);

        fs::remove_file(data.path().join("7")).unwrap();
        let (_, usage) = gauge.measure(data.path());
        assert_eq!(usage.snapshot_bytes_of(id), Some(0));
        assert_eq!(usage.snapshot_bytes, Some(0));
        let store = StorageId(2);
        assert_eq!(usage.snapshot_bytes_of(ReplicaId { store, ..id }), None);
    }
}
