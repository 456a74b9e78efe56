//! Direct I/O for the log of a server: whole blocks bypass the page cache.
//!
//! Invariant: no write counts as synced. `RWF_DSYNC` would save a system call, but FUSE and 9p can
//! ignore it without an error, and 9p reports the type of its server's file system as its own.

use std::fmt;
use std::fs::File;
use std::io::{self, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::{Errno, ReadWriteFlags, pwritev2};

/// The most bytes in one call.
const PIECE_BYTES: usize = 1 << 20;

/// A writer of whole blocks.
#[derive(Clone)]
pub(super) struct DirectWriter {
    block_bytes: usize,
    /// Memory for a copy of the bytes at an aligned address.
    buffer: Vec<u8>,
    /// Whether the file system or the kernel has refused direct I/O.
    is_refused: bool,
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
    /// All bytes are written, and need a sync.
    Complete,
    /// Direct I/O was not possible or did not finish. The caller has to write all of the bytes.
    Incomplete,
}

impl DirectWriter {
    /// Returns a writer for blocks of this size.
    pub(super) fn new(block_bytes: u64) -> Self {
        let block_bytes = usize::try_from(block_bytes).unwrap_or(usize::MAX);
        Self {
            block_bytes,
            buffer: Vec::new(),
            is_refused: block_bytes > PIECE_BYTES,
        }
    }

    /// Writes whole blocks past the page cache.
    pub(super) fn write(
        &mut self,
        (file, mode): (&File, &Mode),
        offset: u64,
        bytes: &[u8],
    ) -> io::Result<Written> {
        let is_aligned = offset.is_multiple_of(self.block_bytes as u64)
            && bytes.len().is_multiple_of(self.block_bytes);
        if self.is_refused || !is_aligned {
            return Ok(Written::Incomplete);
        }
        for (piece, at) in bytes
            .chunks(PIECE_BYTES)
            .zip((offset..).step_by(PIECE_BYTES))
        {
            let aligned = [IoSlice::new(self.aligned(piece))];
            match mode
                .set(file, true)
                .and_then(|()| pwritev2(file, &aligned, at, ReadWriteFlags::empty()))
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
        Ok(Written::Complete)
    }

    fn aligned(&mut self, piece: &[u8]) -> &[u8] {
        let needed = self.block_bytes + piece.len();
        if self.buffer.len() < needed {
            self.buffer = vec![0; needed];
        }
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
            .finish_non_exhaustive()
    }
}
