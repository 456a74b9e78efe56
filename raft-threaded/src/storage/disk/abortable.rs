//! A disk whose operations can be aborted, for work that may take minutes but must end with its server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_core::wal::{Disk, DiskError};

/// Forwards operations to a disk until the flag is set. After that, operations fail.
#[derive(Clone, Debug)]
pub(crate) struct AbortableDisk<D> {
    disk: D,
    ending: Arc<AtomicBool>,
}

impl<D: Disk> AbortableDisk<D> {
    pub(crate) const fn new(disk: D, ending: Arc<AtomicBool>) -> Self {
        Self { disk, ending }
    }

    fn go_on(&mut self, name: &str) -> Result<&mut D, DiskError> {
        if self.ending.load(Ordering::Relaxed) {
            return Err(DiskError::Failed {
                operation: "working on",
                name: name.to_string(),
                message: "the server is stopping".to_string(),
            });
        }
        Ok(&mut self.disk)
    }
}

const FILE: &str = "a snapshot";

impl<D: Disk> Disk for AbortableDisk<D> {
    type File = D::File;

    fn open(&mut self, name: &str) -> Result<D::File, DiskError> {
        self.go_on(name)?.open(name)
    }

    fn create(&mut self, name: &str) -> Result<D::File, DiskError> {
        self.go_on(name)?.create(name)
    }

    fn length(&mut self, file: &D::File) -> Result<u64, DiskError> {
        self.go_on(FILE)?.length(file)
    }

    fn read_at(
        &mut self,
        file: &D::File,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        self.go_on(FILE)?.read_at(file, offset, buffer)
    }

    fn write_at(&mut self, file: &D::File, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.go_on(FILE)?.write_at(file, offset, bytes)
    }

    fn sync(&mut self, file: &D::File) -> Result<(), DiskError> {
        self.go_on(FILE)?.sync(file)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.go_on(from)?.rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        // Removal still works, to clean up incomplete files.
        self.disk.remove(name)
    }

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.go_on(FILE)?.list()
    }

    fn block_bytes(&self) -> u64 {
        self.disk.block_bytes()
    }

    fn free_bytes(&mut self) -> Option<u64> {
        self.disk.free_bytes()
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.disk.sync_directory()
    }
}
