//! The work on snapshot files: the job for each output, and its result.
//!
//! Invariant: a driver runs jobs in their order, so that no snapshot is removed while a job uses it. Only reads of chunks
//! may run beside the others.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::event::{Event, Input};
use crate::replica::{
    FrozenState, Image, Output, ReadChunk, Replica, ReplicaImage, StateHash, StateMachine,
};
use crate::snapshot::SnapshotMeta;
use crate::types::{EntryId, Time};
use crate::wal::{Chunk, Disk, SnapshotError, SnapshotStore};

/// Work on a [`SnapshotStore`], which any thread may do.
#[derive(Debug)]
#[non_exhaustive]
pub enum SnapshotJob<I> {
    /// Write this image to a new snapshot.
    Take(SnapshotMeta, ReplicaImage<I>),
    /// Read the image in a snapshot.
    Restore(EntryId),
    /// Read a chunk for a peer.
    Read(ReadChunk),
    /// Start to receive a snapshot of this many bytes.
    BeginReceive(EntryId, u64),
    /// Write a received chunk at this offset.
    Receive(EntryId, u64, Bytes),
    /// Verify and install the received snapshot.
    FinishReceive(EntryId),
    /// Remove all other snapshots.
    Retain(Vec<EntryId>),
    /// Hash the state from [`Replica::take_frozen`].
    Hash(FrozenState<I>),
}

/// The result of a [`SnapshotJob`].
#[derive(Debug)]
#[non_exhaustive]
pub enum SnapshotDone<I> {
    /// The length of the snapshot, which is durable.
    Taken(SnapshotMeta, Result<u64, SnapshotError>),
    /// The image to restore the state machine from.
    Restored(EntryId, Result<ReplicaImage<I>, SnapshotError>),
    /// The chunk for a peer.
    Read(ReadChunk, Result<Chunk, SnapshotError>),
    /// The length of the snapshot, and the offset up to which it is already on the disk.
    ReceiveBegun(EntryId, u64, Result<u64, SnapshotError>),
    /// The offset up to which the snapshot was received.
    Received(EntryId, Result<u64, SnapshotError>),
    /// The received snapshot, which is verified and durable.
    ReceivedAll(EntryId, Result<SnapshotMeta, SnapshotError>),
    /// Snapshots that could not be removed are removed after the next one.
    Retained(Result<(), SnapshotError>),
    /// The hash of the state.
    Hashed(StateHash),
}

impl<S: StateMachine> Output<S> {
    /// Returns the job for an output that concerns snapshot files, and `None` for any other. It consumes the output, so
    /// call it in the last arm of a `match`.
    #[must_use]
    pub fn into_snapshot_job(self) -> Option<SnapshotJob<S::Image>> {
        Some(match self {
            Self::TakeSnapshot { snapshot, image } => SnapshotJob::Take(snapshot, image),
            Self::RestoreSnapshot { snapshot } => SnapshotJob::Restore(snapshot.id),
            Self::ReadChunk(read) => SnapshotJob::Read(read),
            Self::BeginReceive { id, total } => SnapshotJob::BeginReceive(id, total),
            Self::WriteChunk { id, offset, bytes } => SnapshotJob::Receive(id, offset, bytes),
            Self::FinishReceive { id } => SnapshotJob::FinishReceive(id),
            Self::RetainSnapshots { keep } => SnapshotJob::Retain(keep),
            Self::Action(_)
            | Self::Reply { .. }
            | Self::Done { .. }
            | Self::Registered { .. }
            | Self::Snapshot { .. } => return None,
        })
    }
}

impl<I: Image> SnapshotJob<I> {
    /// Does the work. Pass the result to [`Replica::snapshot_done`], or to a [`SnapshotBackoff`](crate::replica::SnapshotBackoff).
    pub fn run<D: Disk>(self, store: &mut SnapshotStore<D>) -> SnapshotDone<I> {
        match self {
            Self::Take(meta, image) => {
                let bytes = store.take(&meta, &mut |sink| image.write(sink));
                SnapshotDone::Taken(meta, bytes)
            }
            Self::Restore(id) => SnapshotDone::Restored(id, store.image(id)),
            Self::Read(read) => {
                SnapshotDone::Read(read, store.chunk(read.id, read.offset, read.bytes_max))
            }
            Self::BeginReceive(id, total) => {
                SnapshotDone::ReceiveBegun(id, total, store.begin_receive(id, total))
            }
            Self::Receive(id, at, bytes) => {
                SnapshotDone::Received(id, store.receive(id, at, &bytes))
            }
            Self::FinishReceive(id) => SnapshotDone::ReceivedAll(id, store.finish_receive(id)),
            Self::Retain(keep) => SnapshotDone::Retained(store.retain(&keep)),
            Self::Hash(state) => SnapshotDone::Hashed(state.hash()),
        }
    }
}

impl<I> SnapshotDone<I> {
    /// Returns the snapshot that could not be received, and the reason.
    #[must_use]
    pub const fn receive_failure(&self) -> Option<(EntryId, &SnapshotError)> {
        if let Self::ReceiveBegun(id, _, Err(error))
        | Self::Received(id, Err(error))
        | Self::ReceivedAll(id, Err(error)) = self
        {
            return Some((*id, error));
        }
        None
    }
}

impl<S: StateMachine> Replica<S> {
    /// Reports the result of a [`SnapshotJob`].
    pub fn snapshot_done(&mut self, at: Time, done: SnapshotDone<S::Image>) {
        match done {
            SnapshotDone::Taken(snapshot, Ok(_)) => {
                let input = Input::SnapshotTaken { snapshot };
                self.handle(Event { at, input });
            }
            SnapshotDone::Taken(snapshot, Err(error)) => {
                self.snapshot_failed(at, snapshot.id);
                self.snapshots.lacked_space = matches!(error, SnapshotError::Full { .. });
                // Otherwise a slow or dead peer would keep the disk full, and even deletions would fail.
                if self.snapshots.lacked_space
                    && self.transfer.give_way(at, self.node.snapshots().latest())
                {
                    let removed_at = at + self.options.election_timeout;
                    self.snapshots.retry = self.snapshots.retry.min(Some(removed_at));
                }
            }
            SnapshotDone::Restored(id, Ok(image)) => self.restored(at, id, image),
            SnapshotDone::Restored(id, Err(error)) if error.may_pass() => {
                self.retry_restore(at, id)
            }
            SnapshotDone::Restored(id, Err(SnapshotError::Image(_))) => {
                self.restore_undecodable(id)
            }
            SnapshotDone::Restored(id, Err(_)) => self.restore_failed(at, id),
            SnapshotDone::Read(read, chunk) => self.chunk_read(at, &read, chunk.ok()),
            SnapshotDone::ReceiveBegun(id, _, Ok(offset)) => self.receive_begun(at, id, offset),
            SnapshotDone::Received(id, Ok(end)) => self.chunk_written(at, id, end),
            SnapshotDone::ReceivedAll(_, Ok(snapshot)) => self.received(at, snapshot),
            SnapshotDone::ReceiveBegun(id, _, Err(_))
            | SnapshotDone::Received(id, Err(_))
            | SnapshotDone::ReceivedAll(id, Err(_)) => self.receive_failed(at, id),
            SnapshotDone::Retained(_) => {}
            SnapshotDone::Hashed(hash) => self.hashed(at, hash),
        }
    }
}
