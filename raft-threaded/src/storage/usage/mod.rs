//! The disk space that each group of a host takes, and the warnings that name the largest.
//!
//! The log thread posts the bytes of its stores ([`log`]), and the pools post in which folders of snapshots they work. The
//! thread that measures the resources turns both into a [`Usage`] ([`disk`]).
//!
//! Invariant: no lock is held during a call of the disk, and the folder of an idle replica is not read again.

pub(crate) mod disk;
pub(crate) mod log;
mod warning;

use std::sync::{Arc, Mutex};

use raft_core::GroupId;
use raft_core::collections::IdMap;
use raft_core::groups::ReplicaId;
use raft_core::wal::{Disk, SharedWal};

use crate::mutex::lock;

/// The changes that the threads of a host post for the next measurement.
#[derive(Debug)]
pub(crate) struct Changes {
    retention: Mutex<Arc<Retention>>,
    /// The groups whose folders may have changed since the last measurement, with the number of jobs that still work there.
    folders: Mutex<IdMap<GroupId, usize>>,
}

/// The stores of the log at one moment.
#[derive(Debug)]
struct Retention {
    /// Each store with its bytes, in the order of their groups.
    stores: Vec<(ReplicaId, u64)>,
    is_almost_full: bool,
    headroom_bytes: u64,
}

/// A job in the folder of a group. The folder is measured until this is dropped, and once more afterwards.
#[derive(Debug)]
pub(crate) struct FolderJob<'a> {
    changes: &'a Changes,
    group: GroupId,
}

/// The space of all groups at one measurement.
#[derive(Clone, Debug)]
pub(crate) struct Usage {
    retention: Arc<Retention>,
    /// The groups that have files of snapshots; `None` for a folder that could not be read.
    folders: Arc<IdMap<GroupId, Option<Snapshots>>>,
    /// The size of all snapshots, if every folder could be read.
    pub(crate) snapshot_bytes: Option<u64>,
    /// The free space beyond that at which the disk is almost full; 0 if it is not known.
    disk_headroom_bytes: u64,
}

/// The files in the folder of one group, including incomplete ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Snapshots {
    bytes: u64,
    largest_bytes: u64,
}

impl Changes {
    /// Begins with the stores of a log that was just recovered.
    pub(crate) fn new<D: Disk>(wal: &SharedWal<D>) -> Self {
        Self {
            retention: Mutex::new(Arc::new(Retention::of(wal))),
            folders: Mutex::default(),
        }
    }

    /// Notes that files in the folder of a group may change from now on.
    pub(crate) fn begin_job(&self, group: GroupId) -> FolderJob<'_> {
        *lock(&self.folders).get_or_default(group) += 1;
        FolderJob {
            changes: self,
            group,
        }
    }

    /// Returns the groups whose folders have to be measured.
    fn take_folders(&self) -> Vec<GroupId> {
        let mut folders = lock(&self.folders);
        let changed = folders.keys().copied().collect();
        folders.retain(|_, jobs| *jobs > 0);
        changed
    }
}

impl Retention {
    fn of<D: Disk>(wal: &SharedWal<D>) -> Self {
        Self {
            stores: wal.store_sizes().collect(),
            is_almost_full: wal.is_almost_full(),
            headroom_bytes: wal.headroom_bytes(),
        }
    }

    /// Returns each group with the bytes of its store.
    fn groups(&self) -> impl Iterator<Item = (GroupId, u64)> {
        self.stores.iter().map(|(id, bytes)| (id.group, *bytes))
    }

    /// Returns the bytes of a store, and never those of its predecessor.
    fn bytes_of(&self, id: ReplicaId) -> Option<u64> {
        let place = self
            .stores
            .binary_search_by_key(&id.group, |(store, _)| store.group);
        let (found, bytes) = self.stores[place.ok()?];
        (found == id).then_some(bytes)
    }
}

impl Drop for FolderJob<'_> {
    fn drop(&mut self) {
        let mut folders = lock(&self.changes.folders);
        if let Some(jobs) = folders.get_mut(&self.group) {
            *jobs -= 1;
        }
    }
}

impl Usage {
    pub(crate) fn is_log_almost_full(&self) -> bool {
        self.retention.is_almost_full
    }

    /// Returns the space on the disk and in the log that replicas may fill between two snapshots.
    pub(crate) fn headroom(&self) -> (u64, u64) {
        (self.disk_headroom_bytes, self.retention.headroom_bytes)
    }

    /// Returns the bytes of a store in the log, unless it is newer than this measurement.
    pub(crate) fn log_bytes_of(&self, id: ReplicaId) -> Option<u64> {
        self.retention.bytes_of(id)
    }

    /// Returns the bytes of a store's snapshots, unless it is newer than this measurement or its folder could not be read.
    pub(crate) fn snapshot_bytes_of(&self, id: ReplicaId) -> Option<u64> {
        // For a newer store, the folder that was measured may be that of its predecessor.
        self.retention.bytes_of(id)?;
        match self.folders.get(&id.group) {
            Some(folder) => folder.map(|snapshots| snapshots.bytes),
            None => Some(0),
        }
    }
}
