//! The folders in which a host keeps the snapshots of its groups.
//!
//! A folder outlives its store if a crash interrupts a creation or a deletion. But a folder without a store may also be the
//! only copy of a group that the log has lost. So an empty file `<group>.leftover` lies beside the folder during those two
//! operations. It says that the folder is of no use unless the log has a store of that group.
//!
//! Invariant: a complete snapshot is removed only with that mark, or by the deletion of its own store.

use std::collections::BTreeSet;

use raft_core::GroupId;
use raft_core::wal::{Disk, DiskError};
use tracing::warn;

use crate::storage::disk::file::FileDisk;

/// The subfolder of the data folder that has a folder of snapshots for each group.
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// The ending of a mark.
const MARK: &str = ".leftover";
/// Stands between the group and a number in the name of a folder that has made way for a new store.
const UNKNOWN: &str = ".unknown-";

/// The folder of one group, which need not exist.
pub(crate) struct SnapshotFolder {
    parent: FileDisk,
    group: GroupId,
}

impl SnapshotFolder {
    pub(crate) fn new(data: &FileDisk, group: GroupId) -> Self {
        let parent = data.subfolder(SNAPSHOTS);
        Self { parent, group }
    }

    pub(crate) fn disk(&self) -> FileDisk {
        self.parent.subfolder(&self.name())
    }

    /// Ensures that a new store finds no files in the folder. Unknown snapshots get another folder.
    pub(crate) fn make_way(&mut self) -> Result<(), DiskError> {
        if self.is_leftover() {
            self.remove();
        }
        if self.is_empty() {
            return Ok(());
        }
        let group = self.group.0;
        let taken = self.parent.list()?;
        let mut names = (1..=u64::MAX).map(|number| format!("{group}{UNKNOWN}{number}"));
        let Some(aside) = names.find(|name| !taken.contains(name)) else {
            unreachable!("a folder has fewer names than there are numbers");
        };
        self.parent.rename(&self.name(), &aside)?;
        self.parent.sync_directory()?;
        warn!(
            group,
            "moved unknown snapshots to {SNAPSHOTS}/{aside}, because their group gets a new store"
        );
        Ok(())
    }

    /// Durably declares the folder a leftover in case that the log has no store of its group.
    pub(crate) fn mark(&mut self) -> Result<(), DiskError> {
        self.parent.create(&self.mark_name())?;
        self.parent.sync_directory()
    }

    /// Marks the folder of a store that is about to be deleted.
    ///
    /// A failure must not prevent the deletion, which is the way out of a full disk. The folder is then only kept if a crash
    /// follows.
    pub(crate) fn mark_for_deletion(&mut self) {
        if !self.is_empty() {
            let _ = self.mark();
        }
    }

    /// Durably removes the mark, because the log has a store of the group.
    pub(crate) fn unmark(&mut self) {
        let removed = self.parent.remove(&self.mark_name());
        match removed.and_then(|()| self.parent.sync_directory()) {
            Ok(()) | Err(DiskError::NotFound { .. }) => {}
            Err(error) => {
                warn!(group = self.group.0, %error, "cannot remove the mark of a folder of snapshots; the next start does")
            }
        }
    }

    /// Removes the folder of a store that was deleted, and then its mark.
    pub(crate) fn remove(&mut self) {
        match self.disk().remove_folder() {
            // Without a sync: a mark that comes back finds no folder, and creating another one syncs this removal.
            Ok(()) => drop(self.parent.remove(&self.mark_name())),
            Err(error) => {
                warn!(group = self.group.0, %error, "cannot remove the snapshots of a deleted replica")
            }
        }
    }

    /// Removes what a creation has written before it failed. Without a mark, it has written nothing.
    pub(crate) fn remove_if_marked(&mut self) {
        if self.is_marked() {
            self.remove();
        }
    }

    /// Returns whether a folder without a store is known to be of no use.
    fn is_leftover(&mut self) -> bool {
        // A job of a deleted replica can still begin a file, but not complete it.
        let is_incomplete = |name: &String| name.ends_with(".taking") || name.ends_with(".part");
        self.is_marked()
            || self
                .disk()
                .list()
                .is_ok_and(|names| names.iter().all(is_incomplete))
    }

    /// Returns whether the folder is known to have no files.
    fn is_empty(&self) -> bool {
        self.disk().list().is_ok_and(|names| names.is_empty())
    }

    fn is_marked(&mut self) -> bool {
        self.parent.open(&self.mark_name()).is_ok()
    }

    fn name(&self) -> String {
        self.group.0.to_string()
    }

    fn mark_name(&self) -> String {
        format!("{}{MARK}", self.group.0)
    }
}

/// Removes the folders whose creation or deletion a crash has interrupted, and warns of other folders without a store. `stored`
/// has the groups in the log.
pub(crate) fn remove_leftovers(data: &FileDisk, stored: &BTreeSet<GroupId>) {
    let mut unknown = BTreeSet::new();
    for name in data.subfolder(SNAPSHOTS).list().unwrap_or_default() {
        let marked = name.strip_suffix(MARK);
        let Ok(group) = marked.unwrap_or(&name).parse().map(GroupId) else {
            if name.contains(UNKNOWN) {
                unknown.insert(name);
            }
            continue;
        };
        let mut folder = SnapshotFolder::new(data, group);
        if stored.contains(&group) {
            if marked.is_some() {
                folder.unmark();
            }
        } else if folder.is_leftover() {
            folder.remove();
        } else {
            unknown.insert(folder.name());
        }
    }
    if !unknown.is_empty() {
        warn!(
            folders = Vec::from_iter(unknown).join(", "),
            "{SNAPSHOTS}/ has folders of replicas that the log does not know, which may be the only copies of their groups; \
             copy the newest .snap file elsewhere and pass it to `Host::restore` if no other host has the group, \
             or remove the folder if its replica was deleted"
        );
    }
}
