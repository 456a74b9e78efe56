//! A disk that records the operations of a log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use raft_core::wal::{Disk, DiskError};
use raft_sim::MemoryDisk;

/// Clones share the disk and the records.
#[derive(Clone, Debug)]
pub(crate) struct WatchedDisk {
    pub(crate) disk: MemoryDisk,
    /// Whether listing the directory fails.
    pub(crate) refuses_lists: Arc<AtomicBool>,
    /// Whether there is no space for the name of the file that names the newest segment.
    pub(crate) refuses_witnesses: Arc<AtomicBool>,
    /// Whether each error counts as a shortage of descriptors.
    pub(crate) has_shortages: Arc<AtomicBool>,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) opened: u64,
    pub(crate) bytes_read: u64,
    pub(crate) bytes_allocated: u64,
    pub(crate) directory_syncs: u64,
    /// Segments removed since the last sync of the directory.
    gone: Vec<(String, Vec<u8>)>,
    /// Possible states of the disk after a power loss: the last removal survived, and an earlier one did not.
    pub(crate) images: Vec<MemoryDisk>,
}

impl WatchedDisk {
    pub(crate) fn new(disk: MemoryDisk) -> Self {
        Self {
            disk,
            refuses_lists: Arc::default(),
            refuses_witnesses: Arc::default(),
            has_shortages: Arc::default(),
            seen: Arc::default(),
        }
    }

    /// Returns the records since the last call.
    pub(crate) fn take_seen(&self) -> Seen {
        std::mem::take(&mut *self.seen.lock().unwrap())
    }

    fn check_space_for(&self, name: &str) -> Result<(), DiskError> {
        if name.starts_with("newest-") && self.refuses_witnesses.load(Ordering::Relaxed) {
            let name = name.to_string();
            return Err(DiskError::Full { name });
        }
        Ok(())
    }

    fn forget_name(
        &mut self,
        name: &str,
        forget: impl FnOnce(&mut MemoryDisk) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let bytes = self.disk.file(name);
        forget(&mut self.disk)?;
        if !name.ends_with(".wal") {
            return Ok(());
        }
        let mut seen = self.seen.lock().unwrap();
        let images = seen.gone.iter().map(|(earlier, bytes)| {
            let image = self.disk.image();
            image.set_file(earlier, bytes.clone());
            image
        });
        let images: Vec<MemoryDisk> = images.collect();
        seen.images.extend(images);
        seen.gone.push((name.to_string(), bytes.unwrap()));
        Ok(())
    }
}

impl Disk for WatchedDisk {
    type File = <MemoryDisk as Disk>::File;

    fn open(&mut self, name: &str) -> Result<Self::File, DiskError> {
        self.seen.lock().unwrap().opened += 1;
        self.disk.open(name)
    }

    fn create(&mut self, name: &str) -> Result<Self::File, DiskError> {
        self.check_space_for(name)?;
        self.disk.create(name)
    }

    fn length(&mut self, file: &Self::File) -> Result<u64, DiskError> {
        self.disk.length(file)
    }

    fn read_at(
        &mut self,
        file: &Self::File,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        let read = self.disk.read_at(file, offset, buffer)?;
        self.seen.lock().unwrap().bytes_read += read as u64;
        Ok(read)
    }

    fn is_shortage(&self, _: &DiskError) -> bool {
        self.has_shortages.load(Ordering::Relaxed)
    }

    fn write_at(&mut self, file: &Self::File, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.disk.write_at(file, offset, bytes)
    }

    fn allocate(&mut self, file: &Self::File, offset: u64, bytes: u64) -> bool {
        self.seen.lock().unwrap().bytes_allocated += bytes;
        self.disk.set_length(file, offset + bytes).is_ok()
    }

    fn sync(&mut self, file: &Self::File) -> Result<(), DiskError> {
        self.disk.sync(file)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.check_space_for(to)?;
        self.forget_name(from, |disk| disk.rename(from, to))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.forget_name(name, |disk| disk.remove(name))
    }

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        if self.refuses_lists.load(Ordering::Relaxed) {
            return Err(DiskError::Failed {
                operation: "listing",
                name: "the directory".to_string(),
                message: "too many open files".to_string(),
            });
        }
        self.disk.list()
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        let mut seen = self.seen.lock().unwrap();
        seen.directory_syncs += 1;
        seen.gone.clear();
        self.disk.sync_directory()
    }
}
