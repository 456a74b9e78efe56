//! The disk interface of the log.

use alloc::string::String;
use alloc::vec::Vec;

/// One directory of files.
///
/// `raft-threaded` implements it on a file system; simulators implement it in memory, with torn, lost and corrupted
/// writes. Nothing is durable before a sync: contents need [`Disk::sync`], names [`Disk::sync_directory`].
pub trait Disk {
    /// An open file.
    type File;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// [`DiskError::NotFound`] if there is no such file, or the error of the disk.
    fn open(&mut self, name: &str) -> Result<Self::File, DiskError>;

    /// Creates an empty file, replacing any file with that name.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    fn create(&mut self, name: &str) -> Result<Self::File, DiskError>;

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    fn length(&mut self, file: &Self::File) -> Result<u64, DiskError>;

    /// Reads at an offset until the buffer is full or the file ends; returns the number of bytes read.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    fn read_at(
        &mut self,
        file: &Self::File,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError>;

    /// Returns whether an error of [`Disk::read_at`] says that the medium has lost the bytes, as with a bad sector.
    ///
    /// A shared log treats a record as damaged if that lasts. So it must be false for a lack of memory or descriptors, and
    /// for any other error that leaves the data intact.
    fn is_unreadable(&self, _error: &DiskError) -> bool {
        false
    }

    /// Returns whether an error says that the process or the system lacks descriptors or memory.
    ///
    /// Such a shortage passes by itself, so a log waits for its end without a time limit.
    fn is_shortage(&self, _error: &DiskError) -> bool {
        false
    }

    /// Returns whether the disk refuses all further operations, because its owner stops. Long work
    /// that does not use the disk then ends early, too.
    #[doc(hidden)]
    fn is_closed(&self) -> bool {
        false
    }

    /// Writes all bytes at an offset, growing the file if needed.
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`] if there is no space; any part of the bytes may have been written then. Otherwise the error
    /// of the disk.
    fn write_at(&mut self, file: &Self::File, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Writes a few bytes that need not become durable, at the start of an unused block. A disk may fill the block with zeros.
    ///
    /// # Errors
    ///
    /// As [`Disk::write_at`].
    fn write_marker(
        &mut self,
        file: &Self::File,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        self.write_at(file, offset, bytes)
    }

    /// Extends a file from `offset`, its length, by `bytes` zeros without writing them, as `fallocate` does. Later writes to them
    /// must need no further space. Returns false if the disk cannot, for whichever reason; the log then writes the zeros.
    fn allocate(&mut self, _file: &Self::File, _offset: u64, _bytes: u64) -> bool {
        false
    }

    /// Makes the file's contents and length durable.
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`] if there is no space for the written data: some file systems allocate only at a sync. All
    /// of that data is then written again. After any other error the contents are unknown, and `sync` is not called
    /// again.
    fn sync(&mut self, file: &Self::File) -> Result<(), DiskError>;

    /// Renames a file, replacing any file with the new name.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    fn remove(&mut self, name: &str) -> Result<(), DiskError>;

    /// Returns the names of all files, in any order.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    fn list(&mut self) -> Result<Vec<String>, DiskError>;

    /// Returns how many bytes the device or the page cache writes as one unit: a power of two.
    ///
    /// A power failure may destroy the whole block that is being written, so the log never writes to a block with
    /// synced records.
    fn block_bytes(&self) -> u64 {
        4 << 10
    }

    /// Returns how many bytes can still be written to new files, if the disk can tell.
    ///
    /// The log then leaves space for the next snapshot. Otherwise both find out by writing, as they do if the result is too
    /// high because it ignores a quota.
    ///
    /// Without it, the log can take the space that the next snapshot needs. The log cannot be compacted then, and only more
    /// space helps. So keep [`snapshot_log_bytes`](crate::Options::snapshot_log_bytes) far below the size of such a disk.
    fn free_bytes(&mut self) -> Option<u64> {
        None
    }

    /// Makes created, renamed and removed names durable.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    fn sync_directory(&mut self) -> Result<(), DiskError>;
}

/// Error of a disk operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// There is no space left. Nothing is lost, and the operation may succeed later.
    #[error("no space left while writing {name}; free disk space to continue")]
    Full {
        /// The file.
        name: String,
    },
    /// There is no file of that name.
    #[error("there is no file {name}")]
    NotFound {
        /// The name.
        name: String,
    },
    /// Any other error.
    #[error("{operation} {name} failed: {message}")]
    Failed {
        /// The operation.
        operation: &'static str,
        /// The file.
        name: String,
        /// Message of the operating system.
        message: String,
    },
}

/// Returns the block size of the disk, limited to sizes that records can fill.
pub(crate) fn block_of<D: Disk>(disk: &D) -> u64 {
    disk.block_bytes().next_power_of_two().clamp(512, 64 << 10)
}

/// Turns the error for a full disk into `None`.
pub(crate) fn unless_full<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(DiskError::Full { .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// Makes a full disk a final error, for steps that cannot be repeated: a rename may or may not have taken effect.
pub(crate) fn no_retry(error: DiskError) -> DiskError {
    match error {
        DiskError::Full { name } => DiskError::Failed {
            operation: "syncing",
            name,
            message: String::from("no space left"),
        },
        DiskError::NotFound { .. } | DiskError::Failed { .. } => error,
    }
}
