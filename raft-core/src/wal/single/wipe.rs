//! Wiping: removes all data of a store and gives it a new id, in the same directory.
//!
//! Invariant: at any moment the newest segment belongs completely to the old store or completely to the new one.
//! Naming the new store's first segment is the switch. Its header names the former store, whose files are removed
//! afterwards, at the latest by the next start. The new store reuses none of them, because they still hold entries.

use crate::membership::configuration::Configuration;
use crate::primitives::{ClusterId, Identity, Index, Member, StorageId};
use crate::wal::disk::{Disk, DiskError, no_retry};
use crate::wal::segments::segment::{Beginning, Link};
use crate::wal::segments::state::State;
use crate::wal::snapshots::name::is_snapshot;
use crate::wal::space::room::Room;
use crate::wal::space::spare::is_kept;

use super::Wal;
use super::growth::Growth;

impl<D: Disk> Wal<D> {
    /// Removes all data, durably: the store is empty, has a new id and belongs to no cluster.
    ///
    /// No file keeps an entry, but the disk may: the blocks of removed files are not overwritten. Snapshots are removed, too.
    /// Nothing may write to the snapshot store at the same time, or files may reappear.
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`] if there is no space for the first records of a segment; it may be tried again. After any
    /// other error the log refuses all operations, and the next start finds the old store or the new one.
    ///
    /// # Panics
    ///
    /// If `store` is the present id.
    pub fn wipe(&mut self, store: StorageId) -> Result<(), DiskError> {
        self.check_failed()?;
        assert!(
            store != self.identity.member.store,
            "a wiped store gets a new id"
        );
        self.remove_recycled()?;
        self.begin_empty(store)?;
        let removed = remove_snapshots(&mut self.disk).and_then(|()| self.drop_unneeded());
        self.remember_failure(removed.map_err(no_retry))
    }

    /// Removes the files of earlier segments that wait for their reuse. The switch syncs the directory.
    fn remove_recycled(&mut self) -> Result<(), DiskError> {
        self.drop_spare();
        // Also those that the log has given up after an error.
        self.kept.clear();
        for name in self.disk.list()? {
            if is_kept(&name) {
                self.disk.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Switches to the new store: begins a segment with its empty state, which refers to no earlier one.
    fn begin_empty(&mut self, store: StorageId) -> Result<(), DiskError> {
        let node = self.identity.member.node;
        let identity = Identity {
            group: self.identity.group,
            cluster: ClusterId::NONE,
            member: Member { node, store },
        };
        let number = self.current.seed.number + 1;
        let state = State::new(&Configuration::default(), number);
        let beginning = [state.record()];
        let origin = self.make_room(Room::Last, Beginning::size(&beginning, self.block))?;
        self.begin_segment(identity, Link::default(), beginning, origin)?;
        // Records that are not written yet are dropped.
        self.identity = identity;
        self.last = Index(0);
        self.oldest_synced = state.oldest;
        self.state = state;
        self.points.clear();
        self.since_snapshot = Growth::default();
        Ok(())
    }
}

/// Removes all snapshots durably, including incomplete ones.
pub(super) fn remove_snapshots<D: Disk>(disk: &mut D) -> Result<(), DiskError> {
    for name in disk.list()? {
        if is_snapshot(&name) {
            disk.remove(&name)?;
        }
    }
    disk.sync_directory()
}
