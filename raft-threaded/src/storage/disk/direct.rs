//! Direct I/O for the log of a server: whole blocks bypass the page cache, and a small write is synced by the same call.
//!
//! Invariant: a write counts as synced only if a file system that is known to honor `RWF_DSYNC` has confirmed all of it with
//! that flag. Any other write leaves the file dirty, and the next sync calls `fdatasync`.

use std::fmt;
use std::fs::File;
use std::io::{self, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rustix::fs::{FsWord, OFlags, fcntl_setfl, fstatfs};
use rustix::io::{Errno, ReadWriteFlags, pwritev2};

use crate::storage::disk::file_system::{EXT4, XFS};

/// The most bytes in one call. Writes of this size or more, such as the zeros of a new segment, share a later sync.
const PIECE_BYTES: usize = 1 << 20;

/// The file systems that sync a write with `RWF_DSYNC`. Each of their ways to write ends in `generic_write_sync`, or writes
/// through the cache of the device (`fs/ext4/file.c`, `fs/xfs/xfs_file.c`, `fs/iomap/direct-io.c`).
///
/// The kernel leaves that to each file system, and reports no error if one ignores the flag. FUSE does so for files in direct mode.
const HONOR_DSYNC: [FsWord; 2] = [EXT4, XFS];

/// A writer of whole blocks.
#[derive(Clone)]
pub(super) struct DirectWriter {
    block_bytes: usize,
    /// Memory for a copy of the bytes at an aligned address.
    buffer: Vec<u8>,
    /// Whether the file system or the kernel has refused direct I/O.
    is_refused: bool,
    /// Whether the file system is known to make a write with `RWF_DSYNC` durable.
    honors_dsync: bool,
}

/// Whether an open file is set to direct I/O, which other reads and writes cannot use.
#[derive(Debug, Default)]
pub(super) struct Mode(AtomicBool);

impl Mode {
    pub(super) fn set(&self, file: &File, is_direct: bool) -> Result<(), Errno> {
        if self.0.load(Relaxed) != is_direct {
            fcntl_setfl(
                file,
                if is_direct {
                    OFlags::DIRECT
                } else {
                    OFlags::empty()
                },
            )?;
            self.0.store(is_direct, Relaxed);
        }
        Ok(())
    }
}

/// The result of a direct write.
pub(super) enum Written {
    /// All bytes are written and durable.
    Synced,
    /// All bytes are written, and need a sync.
    Unsynced,
    /// Direct I/O was not possible or did not finish. The caller has to write all of the bytes.
    Incomplete,
}

impl DirectWriter {
    /// Returns a writer for the files in a directory.
    pub(super) fn new(directory: &File, block_bytes: u64) -> Self {
        let block_bytes = usize::try_from(block_bytes).unwrap_or(usize::MAX);
        Self {
            block_bytes,
            buffer: Vec::new(),
            is_refused: block_bytes > PIECE_BYTES,
            honors_dsync: fstatfs(directory).is_ok_and(|found| HONOR_DSYNC.contains(&found.f_type)),
        }
    }

    /// Returns whether small writes are synced by their own call.
    pub(super) const fn syncs_writes(&self) -> bool {
        self.honors_dsync && !self.is_refused
    }

    /// Writes whole blocks past the page cache. With `may_sync`, a small write is synced by the same call.
    pub(super) fn write(
        &mut self,
        (file, mode): (&File, &Mode),
        offset: u64,
        bytes: &[u8],
        may_sync: bool,
    ) -> io::Result<Written> {
        let is_aligned = offset.is_multiple_of(self.block_bytes as u64)
            && bytes.len().is_multiple_of(self.block_bytes);
        if self.is_refused || !is_aligned {
            return Ok(Written::Incomplete);
        }
        let is_synced = may_sync && self.syncs_writes() && bytes.len() < PIECE_BYTES;
        let flags = if is_synced {
            ReadWriteFlags::DSYNC
        } else {
            ReadWriteFlags::empty()
        };
        for (piece, at) in bytes
            .chunks(PIECE_BYTES)
            .zip((offset..).step_by(PIECE_BYTES))
        {
            let aligned = [IoSlice::new(self.aligned(piece))];
            match mode
                .set(file, true)
                .and_then(|()| pwritev2(file, &aligned, at, flags))
            {
                Ok(written) if written == piece.len() => {}
                Ok(_) | Err(Errno::INTR) => return Ok(Written::Incomplete),
                Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => {
                    self.is_refused = true;
                    return Ok(Written::Incomplete);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(if is_synced {
            Written::Synced
        } else {
            Written::Unsynced
        })
    }

    fn aligned(&mut self, piece: &[u8]) -> &[u8] {
        self.buffer
            .resize(self.buffer.len().max(self.block_bytes + piece.len()), 0);
        let start = self.buffer.as_ptr().addr().wrapping_neg() % self.block_bytes;
        let aligned = &mut self.buffer[start..][..piece.len()];
        aligned.copy_from_slice(piece);
        aligned
    }
}

/// Leaves out the buffer, which has data of clients.
impl fmt::Debug for DirectWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectWriter")
            .field("is_refused", &self.is_refused)
            .field("honors_dsync", &self.honors_dsync)
            .finish_non_exhaustive()
    }
}
