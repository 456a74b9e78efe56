//! A read-only `Disk` whose only file is a stream, so that a backup can come from a pipe.
//!
//! The reader of a snapshot moves forward, except that it reads the header and the trailer twice.
//! It uses the length only to check that the metadata fits, and that nothing follows the trailer.
//! A window around the latest read serves both.
//!
//! Invariant: the memory does not depend on the length of the stream.

use std::io::Read;

use raft_core::wal::{Disk, DiskError};

/// How far the window reaches. It exceeds the metadata of a snapshot, which lists the members.
const REACH_BYTES: u64 = 4 << 20;

pub(crate) struct StreamDisk<R> {
    stream: R,
    name: String,
    window: Vec<u8>,
    /// The offset of the window in the stream.
    start: u64,
    /// The end of the latest read.
    position: u64,
}

impl<R: Read> StreamDisk<R> {
    pub(crate) fn new(stream: R, name: &str) -> Self {
        Self {
            stream,
            name: name.to_string(),
            window: Vec::new(),
            start: 0,
            position: 0,
        }
    }

    const fn end(&self) -> u64 {
        self.start + self.window.len() as u64
    }

    /// Extends the window to an offset, or to the end of the stream.
    fn extend_to(&mut self, offset: u64) -> Result<(), DiskError> {
        let missing = offset.saturating_sub(self.end());
        let read = (&mut self.stream)
            .take(missing)
            .read_to_end(&mut self.window);
        read.map(drop)
            .map_err(|error| self.failed("reading", error))
    }

    fn failed(&self, operation: &'static str, cause: impl ToString) -> DiskError {
        DiskError::Failed {
            operation,
            name: self.name.clone(),
            message: cause.to_string(),
        }
    }

    fn read_only(&self) -> DiskError {
        self.failed("changing", "it is open only for reading")
    }
}

impl<R: Read> Disk for StreamDisk<R> {
    type File = ();

    fn open(&mut self, _name: &str) -> Result<(), DiskError> {
        Ok(())
    }

    /// Returns the length if the end is within reach, and a lower bound otherwise.
    fn length(&mut self, _file: &()) -> Result<u64, DiskError> {
        self.extend_to(self.position + REACH_BYTES)?;
        Ok(self.end())
    }

    fn read_at(&mut self, _file: &(), offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let Some(skipped) = offset.checked_sub(self.start) else {
            return Err(self.failed("reading", "a stream cannot be read again"));
        };
        self.position = offset + buffer.len() as u64;
        self.extend_to(self.position)?;
        let place = usize::try_from(skipped)
            .unwrap_or(usize::MAX)
            .min(self.window.len());
        let count = buffer.len().min(self.window.len() - place);
        buffer[..count].copy_from_slice(&self.window[place..place + count]);
        if skipped > REACH_BYTES {
            // Some bytes before this read stay, because it may be the second part of the trailer.
            let dropped = place - place / 64;
            self.window.drain(..dropped);
            self.start += dropped as u64;
        }
        Ok(count)
    }

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        Ok(vec![self.name.clone()])
    }

    fn create(&mut self, _name: &str) -> Result<(), DiskError> {
        Err(self.read_only())
    }

    fn write_at(&mut self, _file: &(), _offset: u64, _bytes: &[u8]) -> Result<(), DiskError> {
        Err(self.read_only())
    }

    fn sync(&mut self, _file: &()) -> Result<(), DiskError> {
        Err(self.read_only())
    }

    fn rename(&mut self, _from: &str, _to: &str) -> Result<(), DiskError> {
        Err(self.read_only())
    }

    fn remove(&mut self, _name: &str) -> Result<(), DiskError> {
        Err(self.read_only())
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        Err(self.read_only())
    }
}
