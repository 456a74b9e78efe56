//! Backups of a node whose disk has no space for a snapshot: a thread encodes the state as fast as a client reads it.
//!
//! A client reads an export like a snapshot, under an id that it has drawn. Its term is 0, which no entry has. So the
//! protocols need no further request.
//!
//! Invariant: only a few parts are in memory, and the thread ends when nobody reads on.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft_core::replica::{Export, Image, ImageError, MachineFailure};
use raft_core::wal::{Chunk, DiskError, SnapshotError};
use raft_core::{EntryId, Index, Term};

use crate::mutex::lock;
use crate::threads::channel::{Receiver, bounded};
use crate::threads::spawn;

/// The bytes of a snapshot that are read at a time.
pub(crate) const PART_BYTES: u64 = 1 << 20;

/// How long a snapshot or an export is kept after a request for a part of it.
pub(crate) const KEPT: Duration = Duration::from_secs(60);

/// The total in a part while more follow. It fits the integers of RESP.
const UNKNOWN_TOTAL: u64 = i64::MAX.unsigned_abs();

/// Returns the id under which an export is read.
pub(crate) const fn export_id(number: u64) -> EntryId {
    EntryId {
        term: Term(0),
        index: Index(number >> 1),
    }
}

pub(crate) const fn is_export(id: EntryId) -> bool {
    id.term.0 == 0
}

/// The reading end of an export. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ExportReader(Arc<Mutex<Parts>>);

#[derive(Debug)]
struct Parts {
    encoded: Receiver<Result<Chunk, SnapshotError>>,
    /// The latest part and its offset, in case its reply is lost. The last part is not kept, because nothing would release it.
    latest: Option<(u64, Chunk)>,
    is_finished: bool,
}

impl ExportReader {
    /// Starts the thread that encodes an export.
    pub(crate) fn start<I: Image>(export: Export<I>) -> Result<Self, SnapshotError> {
        let (sender, encoded) = bounded(1);
        let encode = move || {
            let send = |part| sender.send_timeout(part, KEPT).map_err(|_| abandoned());
            let mut part = Vec::new();
            let written = MachineFailure::catch("Image::write", || {
                let export = export;
                export.write(&mut |bytes| {
                    if part.len() as u64 >= PART_BYTES {
                        send(Ok(chunk(UNKNOWN_TOTAL, &mut part)))?;
                    }
                    part.extend_from_slice(bytes);
                    Ok(())
                })
            });
            let total =
                written.unwrap_or_else(|panic| Err(ImageError::Disk(panic.to_string()).into()));
            let _ = send(total.map(|total| chunk(total, &mut part)));
        };
        spawn("raft-export", encode).map_err(|error| DiskError::Failed {
            operation: "starting",
            name: "a thread for the backup".to_string(),
            message: error.to_string(),
        })?;
        Ok(Self(Arc::new(Mutex::new(Parts {
            encoded,
            latest: None,
            is_finished: false,
        }))))
    }

    /// Waits for the part at an offset, which has to be the latest one or the next.
    pub(crate) fn read(&self, offset: u64) -> Result<Chunk, SnapshotError> {
        let mut parts = lock(&self.0);
        let expected = match &parts.latest {
            Some((at, part)) if *at == offset => return Ok(part.clone()),
            Some((at, part)) => at + part.bytes.len() as u64,
            None if parts.is_finished => return Err(abandoned().into()),
            None => 0,
        };
        if offset != expected {
            let found = offset;
            return Err(SnapshotError::OutOfPlace { expected, found });
        }
        let part = parts.encoded.recv().map_err(|_| abandoned())??;
        parts.is_finished = part.total != UNKNOWN_TOTAL;
        parts.latest = (!parts.is_finished).then(|| (offset, part.clone()));
        Ok(part)
    }
}

fn chunk(total: u64, part: &mut Vec<u8>) -> Chunk {
    let bytes = Bytes::from(std::mem::take(part));
    Chunk { total, bytes }
}

/// Returns the error for an export that has ended, or never began.
pub(crate) fn abandoned() -> DiskError {
    let name = "for this backup any more; begin it again".to_string();
    DiskError::NotFound { name }
}
