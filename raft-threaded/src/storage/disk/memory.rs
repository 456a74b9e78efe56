//! [`Disk`] in memory, for servers whose data need not survive the process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use raft_core::wal::{Disk, DiskError, RecoveryError, Wal};
use raft_core::{ClusterId, Configuration, Member};

use crate::mutex::lock;
use crate::storage::identity::identity_in;

/// A directory of files in memory. Clones share the files, which exist until the last clone is dropped.
///
/// A server can be stopped and started again on the same disk with all its data. Two servers must never use one disk
/// at the same time: this is not checked, and corrupts the data of both. Start the next server only after the
/// previous one was waited for, shut down or dropped; [`Server::is_stopped`](crate::Server::is_stopped) is not
/// sufficient.
///
/// Data is lost only when the process ends, so a sync does nothing. The size is limited only by memory.
///
/// ```
/// use raft_core::wal::Disk;
/// use raft_threaded::MemoryDisk;
///
/// let mut disk = MemoryDisk::new();
/// let file = disk.create("a").unwrap();
/// disk.write_at(&file, 2, b"there").unwrap();
///
/// let mut same = disk.clone();
/// let (file, mut buffer) = (same.open("a").unwrap(), [1; 8]);
/// assert_eq!(same.read_at(&file, 0, &mut buffer).unwrap(), 7);
/// assert_eq!(&buffer[..7], b"\0\0there");
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    files: Arc<Mutex<BTreeMap<String, MemoryFile>>>,
}

/// An open file of a [`MemoryDisk`]. It stays readable and writable after it was renamed or removed.
#[derive(Clone, Debug, Default)]
pub struct MemoryFile {
    bytes: Arc<Mutex<Vec<u8>>>,
}

impl MemoryDisk {
    /// Creates a disk with the empty log of a member.
    pub(crate) fn with_log(
        cluster: ClusterId,
        member: Member,
        configuration: &Configuration,
    ) -> Result<Self, RecoveryError> {
        let mut disk = Self::new();
        Wal::create(&mut disk, identity_in(cluster, member), configuration)?;
        Ok(disk)
    }

    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

fn not_found(name: &str) -> DiskError {
    DiskError::NotFound {
        name: name.to_string(),
    }
}

/// Converts an offset to an index into the file's bytes.
fn index(offset: u64) -> Result<usize, DiskError> {
    usize::try_from(offset).map_err(|_| DiskError::Failed {
        operation: "seeking in",
        name: "a file in memory".to_string(),
        message: format!("offset {offset} exceeds the address space"),
    })
}

impl Disk for MemoryDisk {
    type File = MemoryFile;

    fn open(&mut self, name: &str) -> Result<MemoryFile, DiskError> {
        let files = lock(&self.files);
        files.get(name).cloned().ok_or_else(|| not_found(name))
    }

    fn create(&mut self, name: &str) -> Result<MemoryFile, DiskError> {
        let file = MemoryFile::default();
        lock(&self.files).insert(name.to_string(), file.clone());
        Ok(file)
    }

    fn length(&mut self, file: &MemoryFile) -> Result<u64, DiskError> {
        Ok(lock(&file.bytes).len() as u64)
    }

    fn read_at(
        &mut self,
        file: &MemoryFile,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        let bytes = lock(&file.bytes);
        let there = bytes.get(index(offset)?..).unwrap_or_default();
        let count = buffer.len().min(there.len());
        buffer[..count].copy_from_slice(&there[..count]);
        Ok(count)
    }

    fn write_at(&mut self, file: &MemoryFile, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let start = index(offset)?;
        let mut held = lock(&file.bytes);
        if held.len() < start {
            held.resize(start, 0);
        }
        let over = bytes.len().min(held.len() - start);
        held[start..start + over].copy_from_slice(&bytes[..over]);
        held.extend_from_slice(&bytes[over..]);
        Ok(())
    }

    fn sync(&mut self, _file: &MemoryFile) -> Result<(), DiskError> {
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut files = lock(&self.files);
        let file = files.remove(from).ok_or_else(|| not_found(from))?;
        files.insert(to.to_string(), file);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        let removed = lock(&self.files).remove(name);
        removed.map(drop).ok_or_else(|| not_found(name))
    }

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        Ok(lock(&self.files).keys().cloned().collect())
    }

    /// The smallest size that the log supports: writes to memory are never torn.
    fn block_bytes(&self) -> u64 {
        512
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(disk: &mut MemoryDisk, file: &MemoryFile) -> String {
        let mut buffer = [b'?'; 16];
        let count = disk.read_at(file, 0, &mut buffer).unwrap();
        String::from_utf8(buffer[..count].to_vec()).unwrap()
    }

    #[test]
    fn writes_overwrite_and_extend_a_file() {
        let mut disk = MemoryDisk::new();
        let file = disk.create("log").unwrap();
        disk.write_at(&file, 0, b"abcdef").unwrap();
        disk.write_at(&file, 4, b"XYZ").unwrap();
        disk.write_at(&file, 1, b"-").unwrap();
        assert_eq!(text(&mut disk, &file), "a-cdXYZ");
        assert_eq!(disk.length(&file), Ok(7));
        assert_eq!(disk.read_at(&file, 9, &mut [0]), Ok(0));
    }

    #[test]
    fn clones_share_names_and_open_files_survive_removal() {
        let mut disk = MemoryDisk::new();
        let file = disk.create("spare").unwrap();
        disk.write_at(&file, 0, b"kept").unwrap();
        let mut same = disk.clone();
        same.rename("spare", "log").unwrap();
        assert_eq!(disk.list().unwrap(), ["log"]);
        assert_eq!(disk.open("spare").unwrap_err(), not_found("spare"));
        disk.remove("log").unwrap();
        assert_eq!(text(&mut disk, &file), "kept");
        assert_eq!(disk.remove("log"), Err(not_found("log")));
        assert_eq!(disk.rename("log", "spare"), Err(not_found("log")));
    }

    #[test]
    fn creating_a_file_again_replaces_it() {
        let mut disk = MemoryDisk::new();
        let old = disk.create("log").unwrap();
        let new = disk.create("log").unwrap();
        disk.write_at(&new, 0, b"new").unwrap();
        let opened = disk.open("log").unwrap();
        assert_eq!(text(&mut disk, &opened), "new");
        assert_eq!(disk.length(&old), Ok(0));
    }
}
