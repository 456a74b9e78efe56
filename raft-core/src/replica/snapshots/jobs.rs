//! The work on snapshot files, and its results.
//!
//! Invariant: a driver runs jobs in their order, so that no snapshot is removed while a job uses it. Only reads of chunks
//! and writes of verdicts may run beside the others, the verdicts in their own order.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use crate::event::{Event, Input};
use crate::message::Session;
use crate::primitives::{EntryId, Index, Member, StorageId, Time};
use crate::replica::{
    FrozenState, Image, MachineFailure, Notice, Output, Replica, ReplicaImage, StateHash,
    StateMachine,
};
use crate::snapshot::SnapshotMeta;
use crate::wal::{Chunk, Disk, DiskError, SnapshotError, SnapshotStore};

/// Work on a [`SnapshotStore`], which any thread may do.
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
    /// Hash the state, for a comparison with the other members.
    Hash(FrozenState<I>),
    /// Find out whether the file of a snapshot still exists. Only a driver asks for that.
    Check(EntryId),
    /// Store the entry after which the state of this store was found to be wrong, or that it is no
    /// longer. Pass it to the next start as
    /// [`stored_verdict`](crate::replica::ReplicaOptions::stored_verdict).
    StoreVerdict(StorageId, Option<Index>),
}

/// A request to read a part of a snapshot, for another replica or for this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadChunk {
    /// The replica that needs the part.
    pub to: Member,
    /// The exchange in which the peer requested it.
    pub session: Session,
    /// The snapshot.
    pub id: EntryId,
    /// Offset of the part.
    pub offset: u64,
    /// Maximum length of the part.
    pub bytes_max: u64,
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
    /// If the latest snapshot is missing, the replica takes another one.
    Checked(EntryId, Result<(), SnapshotError>),
    /// The image of this snapshot has panicked. The state is unchanged, so the replica tries again.
    TakePanicked(EntryId, Box<MachineFailure>),
    /// Reading an image has panicked, so the replica halts.
    RestorePanicked(Box<MachineFailure>),
    /// A write that fails is repeated, because a wrong state would serve clients after a restart.
    VerdictStored(Result<(), DiskError>),
}

// The contents of snapshots do not belong in a driver's log.
impl<I> fmt::Debug for SnapshotJob<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Take(snapshot, _) => write!(f, "Take {snapshot:?}"),
            Self::Restore(id) => write!(f, "Restore {id:?}"),
            Self::Read(read) => read.fmt(f),
            Self::BeginReceive(id, total) => write!(f, "BeginReceive {id:?} of {total}"),
            Self::Receive(id, offset, bytes) => {
                write!(f, "Receive {id:?} at {offset}, {} bytes", bytes.len())
            }
            Self::FinishReceive(id) => write!(f, "FinishReceive {id:?}"),
            Self::Retain(keep) => write!(f, "Retain {keep:?}"),
            Self::Hash(state) => state.fmt(f),
            Self::Check(id) => write!(f, "Check {id:?}"),
            Self::StoreVerdict(_, verdict) => write!(f, "StoreVerdict {verdict:?}"),
        }
    }
}

impl<I: Image> SnapshotJob<I> {
    /// Does the work. Pass the result to [`Replica::complete`]. With the feature `std`, a panic of
    /// an image is a result, too.
    pub fn run<D: Disk>(self, store: &mut SnapshotStore<D>) -> SnapshotDone<I> {
        match self {
            Self::Take(meta, image) => {
                let done = take(meta, image, |meta, image| {
                    store.take(meta, &mut |sink| image.write(sink))
                });
                if let SnapshotDone::TakePanicked(id, _) = done {
                    store.abandon(id);
                }
                done
            }
            Self::Restore(id) => restore(id, || store.image(id)),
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
            Self::Hash(state) => hash(state, &|| store.is_closed()),
            Self::Check(id) => SnapshotDone::Checked(id, store.length(id).map(drop)),
            Self::StoreVerdict(id, verdict) => {
                SnapshotDone::VerdictStored(store.store_verdict(id, verdict))
            }
        }
    }
}

impl<I> SnapshotJob<I> {
    /// Returns whether the job may run beside the others.
    #[doc(hidden)]
    pub const fn only_reads(&self) -> bool {
        matches!(self, Self::Read(_) | Self::Check(_))
    }
}

/// Writes an image, and drops it. Both run code of the program.
pub(super) fn take<I>(
    meta: SnapshotMeta,
    image: ReplicaImage<I>,
    write: impl FnOnce(&SnapshotMeta, ReplicaImage<I>) -> Result<u64, SnapshotError>,
) -> SnapshotDone<I> {
    match MachineFailure::catch("Image::write", || write(&meta, image)) {
        Ok(bytes) => SnapshotDone::Taken(meta, bytes),
        Err(panic) => SnapshotDone::TakePanicked(meta.id, panic),
    }
}

pub(super) fn restore<I>(
    id: EntryId,
    read: impl FnOnce() -> Result<ReplicaImage<I>, SnapshotError>,
) -> SnapshotDone<I> {
    match MachineFailure::catch("Image::read", read) {
        Ok(image) => SnapshotDone::Restored(id, image),
        Err(mut panic) => {
            panic.entry = Some(id.index);
            SnapshotDone::RestorePanicked(panic)
        }
    }
}

pub(super) fn hash<I: Image>(state: FrozenState<I>, is_over: &dyn Fn() -> bool) -> SnapshotDone<I> {
    let hash = state.hash_unless(is_over);
    // The hash is complete, and the state machine has no part in the panic of a drop.
    let _ = MachineFailure::catch("Image::drop", || drop(state));
    SnapshotDone::Hashed(hash)
}

impl<I> SnapshotDone<I> {
    /// Returns the error of a job on snapshots, if it has failed without a panic.
    #[must_use]
    pub const fn error(&self) -> Option<&SnapshotError> {
        match self {
            Self::Taken(_, Err(error))
            | Self::Restored(_, Err(error))
            | Self::Read(_, Err(error))
            | Self::ReceiveBegun(_, _, Err(error))
            | Self::Received(_, Err(error))
            | Self::ReceivedAll(_, Err(error))
            | Self::Retained(Err(error))
            | Self::Checked(_, Err(error)) => Some(error),
            Self::Taken(..)
            | Self::Restored(..)
            | Self::Read(..)
            | Self::ReceiveBegun(..)
            | Self::Received(..)
            | Self::ReceivedAll(..)
            | Self::Retained(_)
            | Self::Checked(..)
            | Self::Hashed(_)
            | Self::TakePanicked(..)
            | Self::RestorePanicked(_)
            | Self::VerdictStored(_) => None,
        }
    }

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
    /// Acts on the result of a job that is not held back.
    pub(super) fn snapshot_done(&mut self, at: Time, done: SnapshotDone<S::Image>) {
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
            SnapshotDone::Checked(id, Err(SnapshotError::Missing { .. }))
                if !self.is_damaged(id) =>
            {
                self.snapshot_damaged(at, id);
            }
            SnapshotDone::TakePanicked(_, panic) | SnapshotDone::RestorePanicked(panic)
                if !self.failures.contains =>
            {
                panic!("{panic}")
            }
            SnapshotDone::TakePanicked(id, panic) => {
                self.begun
                    .push(Output::Notice(Notice::ImagePanicked(panic)));
                self.snapshot_failed(at, id);
            }
            SnapshotDone::RestorePanicked(panic) => {
                self.failures.fatal.get_or_insert(panic);
                let input = Input::StorageFailed;
                self.handle(Event { at, input });
            }
            // Other errors of a check, such as too many open files, say nothing about the file.
            SnapshotDone::Checked(..)
            | SnapshotDone::Retained(_)
            | SnapshotDone::VerdictStored(_) => {}
            SnapshotDone::Hashed(hash) => self.hashed(at, hash),
        }
    }
}
