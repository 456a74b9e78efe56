//! The file with the record of a node's [`Formation`](crate::replica::Formation).
//!
//! Invariant: after a crash, the file has the old record or the new one.

use alloc::vec::Vec;

use crate::wal::disk::{Disk, DiskError};

use super::store::SnapshotStore;

const NAME: &str = "formation";
const NEXT_NAME: &str = "formation-next";
/// A longer file is damaged, which the checksum of the record then shows.
const RECORD_BYTES_MAX: u64 = 64 << 10;

impl<D: Disk> SnapshotStore<D> {
    /// Durably stores the record of [`FormationStep::Store`](crate::replica::FormationStep::Store).
    ///
    /// # Errors
    ///
    /// The error of the disk.
    pub fn store_formation(&mut self, record: &[u8]) -> Result<(), DiskError> {
        let file = self.disk.create(NEXT_NAME)?;
        self.disk.write_at(&file, 0, record)?;
        self.disk.sync(&file)?;
        self.disk.rename(NEXT_NAME, NAME)?;
        self.disk.sync_directory()
    }

    /// Returns the stored record, for [`Formation::new`](crate::replica::Formation::new).
    ///
    /// # Errors
    ///
    /// The error of the disk.
    pub fn stored_formation(&mut self) -> Result<Option<Vec<u8>>, DiskError> {
        if !self.disk.list()?.iter().any(|name| name == NAME) {
            return Ok(None);
        }
        // A process that was killed may have renamed the file without syncing the directory.
        self.disk.sync_directory()?;
        let file = self.disk.open(NAME)?;
        let length = self.disk.length(&file)?.min(RECORD_BYTES_MAX);
        let mut record = alloc::vec![0; usize::try_from(length).unwrap_or(0)];
        let read = self.disk.read_at(&file, 0, &mut record)?;
        record.truncate(read);
        Ok(Some(record))
    }
}
