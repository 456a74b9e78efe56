//! The disk errors that a conformance test injects into a storage.
//!
//! Invariant: between two starts of a node, only one kind of operation fails.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_core::wal::DiskError;

use super::{Contents, MemoryDisk, MemoryFile, SEGMENT_SUFFIX};

/// Decides which operations of a storage fail in a [conformance test](crate::conformance#disk-errors).
///
/// The storage calls the matching method before each operation, and returns an error as that of its
/// device. The test fails only the operations whose methods are called. A [`MemoryDisk`] calls them
/// all after [`MemoryDisk::set_faults`]. Clones share their state, and a default value never fails.
#[derive(Clone, Debug, Default)]
pub struct DiskFaults(Arc<Mutex<State>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    WriteLog,
    SyncLog,
    GrowLog,
    ReadLog,
    WriteSnapshot,
    ReadSnapshot,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    /// The operation that fails next. Only `GrowLog` fails more than once.
    pub(crate) planned: Option<Operation>,
    /// The operation that has failed since the latest start.
    pub(crate) failed: Option<Operation>,
    /// The number of errors in the whole run.
    pub(crate) errors: u64,
    /// Whether the latest sync of the log came after a failed one.
    pub(crate) has_synced_again: bool,
}

impl DiskFaults {
    /// Call it before each write of the log.
    ///
    /// # Errors
    ///
    /// The write fails. It may leave unsynced data behind.
    pub fn write_log(&self) -> Result<(), DiskError> {
        self.check(Operation::WriteLog)
    }

    /// Call it before each sync of the log.
    ///
    /// # Errors
    ///
    /// The sync fails, and the unsynced writes may be lost even if a later sync succeeds.
    pub fn sync_log(&self) -> Result<(), DiskError> {
        self.check(Operation::SyncLog)
    }

    /// Call it before each write of the log that needs space.
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`], for a few election timeouts. Nothing is lost. Repeat the write in later
    /// steps, which count as idle while it fails.
    pub fn grow_log(&self) -> Result<(), DiskError> {
        self.check(Operation::GrowLog)
    }

    /// Call it before each read of the log, also at a start.
    ///
    /// # Errors
    ///
    /// The read fails. The data is intact.
    pub fn read_log(&self) -> Result<(), DiskError> {
        self.check(Operation::ReadLog)
    }

    /// Call it before each write or sync of a snapshot.
    ///
    /// # Errors
    ///
    /// The operation fails, and the snapshot is not stored.
    pub fn write_snapshot(&self) -> Result<(), DiskError> {
        self.check(Operation::WriteSnapshot)
    }

    /// Call it before each read of a snapshot, also at a start.
    ///
    /// # Errors
    ///
    /// The read fails. The data is intact.
    pub fn read_snapshot(&self) -> Result<(), DiskError> {
        self.check(Operation::ReadSnapshot)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn check(&self, operation: Operation) -> Result<(), DiskError> {
        let mut state = self.state();
        if operation == Operation::SyncLog {
            state.has_synced_again = state.failed == Some(operation);
        }
        if state.planned != Some(operation) {
            return Ok(());
        }
        state.failed = Some(operation);
        state.errors += 1;
        let name = "the storage".to_string();
        if operation == Operation::GrowLog {
            return Err(DiskError::Full { name });
        }
        state.planned = None;
        Err(super::On::Name(&name).failed("using", "the test has injected an error"))
    }
}

impl Contents {
    /// Returns the injected error of an operation on a file, if there is one.
    pub(super) fn check_faults(
        &self,
        file: MemoryFile,
        on_log: Operation,
        on_other: Operation,
    ) -> Result<(), DiskError> {
        let Some(faults) = &self.faults else {
            return Ok(());
        };
        let mut names = self.names.iter();
        let is_log = names.any(|(name, id)| *id == file.0 && name.ends_with(SEGMENT_SUFFIX));
        faults.check(if is_log { on_log } else { on_other })
    }
}

impl MemoryDisk {
    /// Lets a conformance test fail the reads, writes and syncs of this disk. Files whose names end
    /// in `.wal` are the log, and all others count as snapshots.
    pub fn set_faults(&self, faults: DiskFaults) {
        self.contents().faults = Some(faults);
    }
}
