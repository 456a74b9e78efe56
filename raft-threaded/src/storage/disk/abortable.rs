//! A disk whose operations can be aborted, for work that may take minutes but must end with its server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft_core::wal::{Disk, DiskError};

/// Forwards operations to a disk until the flag is set. After that, operations fail.
#[derive(Clone, Debug)]
pub(crate) struct AbortableDisk<D> {
    disk: D,
    ending: Arc<AtomicBool>,
    activity: Activity,
}

/// Shows another thread whether the user of a disk still works with it. It counts the beginnings and the ends of operations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activity(Arc<AtomicU64>);

impl Activity {
    /// Returns a number that changes with each operation, or `None` during one.
    pub(crate) fn at_rest(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|count| count.is_multiple_of(2))
    }

    fn during<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Ordering::Relaxed);
        let result = operation();
        self.0.fetch_add(1, Ordering::Relaxed);
        result
    }
}

impl<D: Disk> AbortableDisk<D> {
    pub(crate) fn new(disk: D, ending: Arc<AtomicBool>) -> Self {
        Self::watched(disk, ending, Activity::default())
    }

    pub(crate) const fn watched(disk: D, ending: Arc<AtomicBool>, activity: Activity) -> Self {
        Self {
            disk,
            ending,
            activity,
        }
    }

    /// Returns the flag that aborts its operations.
    pub(crate) fn ending(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.ending)
    }

    fn go_on<T>(
        &mut self,
        name: &str,
        operation: impl FnOnce(&mut D) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        if self.ending.load(Ordering::Relaxed) {
            return Err(DiskError::Failed {
                operation: "working on",
                name: name.to_string(),
                message: "the server is stopping".to_string(),
            });
        }
        self.activity.during(|| operation(&mut self.disk))
    }
}

const FILE: &str = "a snapshot";

impl<D: Disk> Disk for AbortableDisk<D> {
    type File = D::File;

    fn open(&mut self, name: &str) -> Result<D::File, DiskError> {
        self.go_on(name, |disk| disk.open(name))
    }

    fn create(&mut self, name: &str) -> Result<D::File, DiskError> {
        self.go_on(name, |disk| disk.create(name))
    }

    fn length(&mut self, file: &D::File) -> Result<u64, DiskError> {
        self.go_on(FILE, |disk| disk.length(file))
    }

    fn read_at(
        &mut self,
        file: &D::File,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        self.go_on(FILE, |disk| disk.read_at(file, offset, buffer))
    }

    fn write_at(&mut self, file: &D::File, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.go_on(FILE, |disk| disk.write_at(file, offset, bytes))
    }

    fn sync(&mut self, file: &D::File) -> Result<(), DiskError> {
        self.go_on(FILE, |disk| disk.sync(file))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.go_on(from, |disk| disk.rename(from, to))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        // Removal still works, to clean up incomplete files.
        self.activity.during(|| self.disk.remove(name))
    }

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.go_on(FILE, |disk| disk.list())
    }

    fn is_closed(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    fn block_bytes(&self) -> u64 {
        self.disk.block_bytes()
    }

    fn free_bytes(&mut self) -> Option<u64> {
        self.disk.free_bytes()
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.activity.during(|| self.disk.sync_directory())
    }
}
