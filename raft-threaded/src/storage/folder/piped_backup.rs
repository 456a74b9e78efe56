//! Writes a backup to a stream, and verifies it on the way.
//!
//! Invariant: the last part is written only after all checksums are verified, so the output of a
//! failed call never passes for a backup.

use std::io::{self, Read, Write};

use bytes::Bytes;
use raft_core::EntryId;
use raft_core::wal::{self, Chunk};

use super::backup::new_export_id;
use crate::error::storage::StorageError;
use crate::storage::disk::stream::StreamDisk;

/// The name of the snapshot in errors.
const NAME: &str = "the data from the node";

/// Reads the parts of a snapshot, and writes each one when the next has arrived.
struct Relay<'a, E> {
    read: &'a mut dyn FnMut(u64) -> Result<Chunk, E>,
    to: &'a mut dyn Write,
    /// The latest part.
    unwritten: Bytes,
    /// The rest of that part, which the verification has not taken yet.
    unread: Bytes,
    /// The offset of the next part, if there is one.
    next_offset: Option<u64>,
    /// The error behind a failed [`Read::read`].
    failure: Option<E>,
}

/// Does the same as [`save_backup`](crate::save_backup) with a stream, such as a pipe. Returns the
/// last entry in the backup.
///
/// # Errors
///
/// The error of `read`, [`StorageError::Stream`], or the damage that was found. The stream may have
/// received a part of the backup then, so do not use it for another attempt.
pub fn stream_backup<E: From<StorageError>>(
    to: &mut dyn Write,
    mut read: impl FnMut(u64) -> Result<Chunk, E>,
) -> Result<EntryId, E> {
    let mut relay = Relay {
        read: &mut read,
        to,
        unwritten: Bytes::new(),
        unread: Bytes::new(),
        next_offset: Some(0),
        failure: None,
    };
    let verified = wal::verify_backup(&mut StreamDisk::new(&mut relay, NAME), NAME);
    if let Some(failure) = relay.failure {
        return Err(failure);
    }
    let last = verified.map_err(StorageError::from)?.id;
    relay
        .to
        .write_all(&relay.unwritten)
        .map_err(StorageError::Stream)?;
    relay.to.flush().map_err(StorageError::Stream)?;
    Ok(last)
}

/// Does the same as [`save_export`](crate::save_export) with a stream.
///
/// # Errors
///
/// As [`stream_backup`].
pub fn stream_export<E: From<StorageError>>(
    to: &mut dyn Write,
    mut read: impl FnMut(EntryId, u64) -> Result<Chunk, E>,
) -> Result<EntryId, E> {
    let id = new_export_id()?;
    stream_backup(to, |offset| read(id, offset))
}

impl<E: From<StorageError>> Relay<'_, E> {
    fn advance(&mut self, offset: u64) -> Result<(), E> {
        let Chunk { total, bytes } = (self.read)(offset)?;
        self.to
            .write_all(&self.unwritten)
            .map_err(StorageError::Stream)?;
        let end = offset + bytes.len() as u64;
        self.next_offset = (end < total && !bytes.is_empty()).then_some(end);
        self.unwritten = bytes.clone();
        self.unread = bytes;
        Ok(())
    }
}

impl<E: From<StorageError>> Read for Relay<'_, E> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty()
            && let Some(offset) = self.next_offset
            && let Err(failure) = self.advance(offset)
        {
            self.failure = Some(failure);
            return Err(io::ErrorKind::Other.into());
        }
        let count = buffer.len().min(self.unread.len());
        buffer[..count].copy_from_slice(&self.unread.split_to(count));
        Ok(count)
    }
}
