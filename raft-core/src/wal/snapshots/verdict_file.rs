//! The file that says that the state of a store was found to be wrong.
//!
//! Invariant: the file is empty, and its name has the store and the entry. So it needs no block on a full disk, cannot be
//! damaged, and does not count for a later store in the same folder.

use alloc::format;
use alloc::string::String;

use crate::primitives::{Index, StorageId};
use crate::wal::disk::{Disk, DiskError};

use super::store::SnapshotStore;

const PREFIX: &str = "wrong-state-";

fn prefix_of(store: StorageId) -> String {
    let id = store.0;
    format!("{PREFIX}{id:032x}-")
}

impl<D: Disk> SnapshotStore<D> {
    /// Durably stores the [verdict](crate::replica::SnapshotJob::StoreVerdict) about the replica of a store.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    pub fn store_verdict(
        &mut self,
        store: StorageId,
        verdict: Option<Index>,
    ) -> Result<(), DiskError> {
        let wanted = verdict.map(|index| format!("{}{}", prefix_of(store), index.0));
        if let Some(name) = &wanted {
            let file = self.disk.create(name)?;
            self.disk.sync(&file)?;
            self.disk.sync_directory()?;
        }
        for name in self.disk.list()? {
            if name.starts_with(PREFIX) && Some(&name) != wanted.as_ref() {
                self.disk.remove(&name)?;
                self.disk.sync_directory()?;
            }
        }
        Ok(())
    }

    /// Returns the verdict that is stored for the replica of a store, for
    /// [`ReplicaOptions::stored_verdict`](crate::replica::ReplicaOptions::stored_verdict).
    ///
    /// # Errors
    ///
    /// The error of the disk.
    pub fn stored_verdict(&mut self, store: StorageId) -> Result<Option<Index>, DiskError> {
        let prefix = prefix_of(store);
        let names = self.disk.list()?;
        let index = |name: &String| name.strip_prefix(&prefix)?.parse().ok();
        Ok(names.iter().filter_map(index).max().map(Index))
    }
}
