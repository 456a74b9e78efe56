//! The threads that work on snapshot files. One takes, receives and restores snapshots, the other reads chunks for
//! peers, so that neither delays the other.
//!
//! Invariant: each thread processes its jobs in order, so that no snapshot is removed while a job uses it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use crossbeam_channel::Receiver;
use raft_core::replica::{FrozenState, Image, ReadChunk, ReplicaImage, StateHash};
use raft_core::wal::{Chunk, Disk, DiskError, SnapshotError, SnapshotStore};
use raft_core::{EntryId, RequestId, SnapshotMeta, Time};
use tracing::{debug, error, info, warn};

use crate::base::clock;
use crate::base::inbox::Outlet;
use crate::base::log_limit::LogLimit;
use crate::storage::folder::backup::PART_BYTES;
use crate::storage::log::writer::{PATIENCE, RETRY};

/// Jobs for the snapshot threads.
#[derive(Debug)]
pub(crate) enum SnapshotJob<I> {
    /// Write this image to a new snapshot.
    Take(SnapshotMeta, ReplicaImage<I>),
    /// Read the image in a snapshot.
    Restore(EntryId),
    /// Read a chunk for a peer.
    Read(ReadChunk),
    /// Read a part for a backup, for this request.
    Copy(RequestId, EntryId, u64),
    /// Start to receive a snapshot of this many bytes.
    BeginReceive(EntryId, u64),
    /// Write a received chunk at this offset.
    Receive(EntryId, u64, Bytes),
    /// Verify and install the received snapshot.
    FinishReceive(EntryId),
    /// Remove all other snapshots.
    Retain(Vec<EntryId>),
    /// Hash this state, to compare it with those of other members.
    Hash(FrozenState<I>),
}

/// Results of the jobs.
#[derive(Debug)]
pub(crate) enum SnapshotEvent<I> {
    /// The snapshot is durable.
    Taken(SnapshotMeta),
    /// The snapshot could not be written.
    NotTaken(EntryId, SnapshotError),
    /// The hash of a state.
    Hashed(StateHash),
    /// The image to restore the state machine from.
    Restored(EntryId, ReplicaImage<I>),
    /// The snapshot is damaged, missing or of another version.
    NotRestored(EntryId),
    /// The snapshot could not be read, but there is no sign of damage.
    Unreadable(DiskError),
    /// A chunk, or `None` if it could not be read.
    Read(ReadChunk, Option<Chunk>),
    /// The part for a backup.
    Copied(RequestId, EntryId, Result<Chunk, SnapshotError>),
    /// Receiving can start at this offset; everything before it is already on the disk.
    ReceiveBegun(EntryId, u64),
    /// Everything before this offset was received.
    Received(EntryId, u64),
    /// The snapshot is complete, verified and durable.
    ReceivedAll(SnapshotMeta),
    /// The snapshot could not be received, because the disk is full or for another reason.
    NotReceived { id: EntryId, is_full: bool },
}

/// Processes jobs until all senders are gone or the server stops.
pub(crate) fn run<I: Image, D: Disk>(
    mut store: SnapshotStore<D>,
    jobs: &Receiver<SnapshotJob<I>>,
    events: &Outlet<SnapshotEvent<I>>,
    ending: &Arc<AtomicBool>,
) {
    let mut told = LogLimit::default();
    for job in jobs {
        if ending.load(Ordering::SeqCst) {
            break;
        }
        let event = carry_out(&mut store, &mut told, job, ending);
        // The replica thread may be waiting for this thread to end instead of receiving events.
        let ended = || ending.load(Ordering::SeqCst);
        if event.is_some_and(|event| !events.send_until(event, ended)) {
            break;
        }
    }
}

fn carry_out<I: Image, D: Disk>(
    store: &mut SnapshotStore<D>,
    told: &mut LogLimit,
    job: SnapshotJob<I>,
    ending: &AtomicBool,
) -> Option<SnapshotEvent<I>> {
    Some(match job {
        SnapshotJob::Take(meta, image) => take(store, told, meta, &image),
        SnapshotJob::Restore(id) => return restore(store, id, ending),
        SnapshotJob::Read(read) => {
            let chunk = store.chunk(read.id, read.offset, read.bytes_max);
            let chunk = chunk.inspect_err(|failure| tell_unreadable(told, failure));
            SnapshotEvent::Read(read, chunk.ok())
        }
        SnapshotJob::Copy(request, id, offset) => {
            let part = store.chunk(id, offset, PART_BYTES);
            let part = part.inspect_err(|failure| tell_unreadable(told, failure));
            SnapshotEvent::Copied(request, id, part)
        }
        SnapshotJob::BeginReceive(id, total) => {
            let begun = store.begin_receive(id, total).map(|offset| {
                info!(index = id.index.0, bytes = total, "receiving a snapshot");
                SnapshotEvent::ReceiveBegun(id, offset)
            });
            received(told, id, begun)
        }
        SnapshotJob::Receive(id, offset, bytes) => {
            let end = store.receive(id, offset, &bytes);
            received(told, id, end.map(|end| SnapshotEvent::Received(id, end)))
        }
        SnapshotJob::FinishReceive(id) => {
            let whole = store.finish_receive(id);
            if whole.is_ok() {
                *told = LogLimit::default();
            }
            received(told, id, whole.map(SnapshotEvent::ReceivedAll))
        }
        SnapshotJob::Retain(keep) => {
            if let Err(failure) = store.retain(&keep) {
                warn!(%failure, "cannot remove old snapshots; trying again after the next snapshot");
            }
            return None;
        }
        SnapshotJob::Hash(state) => {
            SnapshotEvent::Hashed(state.hash_unless(&|| ending.load(Ordering::SeqCst)))
        }
    })
}

/// Reads the image in a snapshot. Retries for a while after errors that are unrelated to the file, such as too many
/// open files. Returns `None` if the server stops in the meantime.
fn restore<I: Image, D: Disk>(
    store: &mut SnapshotStore<D>,
    id: EntryId,
    ending: &AtomicBool,
) -> Option<SnapshotEvent<I>> {
    let end = clock::now() + PATIENCE;
    loop {
        match store.image(id) {
            Ok(image) => {
                info!(index = id.index.0, "read a snapshot");
                return Some(SnapshotEvent::Restored(id, image));
            }
            Err(_) if ending.load(Ordering::SeqCst) => return None,
            Err(SnapshotError::Disk(failure)) if clock::now() < end => {
                warn!(%failure, "cannot read a snapshot; trying again");
                thread::park_timeout(RETRY);
            }
            Err(SnapshotError::Disk(failure)) => return Some(SnapshotEvent::Unreadable(failure)),
            Err(failure) => {
                error!(%failure, "cannot restore the snapshot");
                return Some(SnapshotEvent::NotRestored(id));
            }
        }
    }
}

/// Logs why a snapshot of this node cannot be read. The replica takes another one.
fn tell_unreadable(told: &mut LogLimit, failure: &SnapshotError) {
    // Usually, a later snapshot has replaced a missing one.
    let is_gone = matches!(failure, SnapshotError::Missing { .. });
    if !is_gone && is_news(told, "read", failure, clock::now()) {
        let next =
            "check the disk of this node; do not restart it before it has taken another snapshot";
        warn!(%failure, next, "cannot read a snapshot of this node; taking another one after the next write");
    } else {
        debug!(%failure, "cannot read a snapshot of this node");
    }
}

/// Returns whether to log a failure: once for each cause, and again after a long time. While a disk is
/// full, there is an attempt every few seconds, each with another file.
fn is_news(told: &mut LogLimit, what: &str, failure: &SnapshotError, now: Time) -> bool {
    let cause = match failure {
        SnapshotError::Full { .. } => "full".to_string(),
        SnapshotError::Missing { .. }
        | SnapshotError::Damaged { .. }
        | SnapshotError::Version { .. }
        | SnapshotError::OutOfPlace { .. }
        | SnapshotError::Length { .. }
        | SnapshotError::NotReceiving { .. }
        | SnapshotError::Image(_)
        | SnapshotError::Disk(_) => failure.to_string(),
    };
    told.allows(None, format!("{what}: {cause}"), now)
}

fn take<I: Image, D: Disk>(
    store: &mut SnapshotStore<D>,
    told: &mut LogLimit,
    meta: SnapshotMeta,
    image: &ReplicaImage<I>,
) -> SnapshotEvent<I> {
    match store.take(&meta, &mut |sink| image.write(sink)) {
        Ok(bytes) => {
            *told = LogLimit::default();
            info!(index = meta.id.index.0, bytes, "took a snapshot");
            SnapshotEvent::Taken(meta)
        }
        Err(failure) => {
            if is_news(told, "take", &failure, clock::now()) {
                warn!(%failure, "cannot take a snapshot; trying again every few seconds");
            }
            SnapshotEvent::NotTaken(meta.id, failure)
        }
    }
}

fn received<I>(
    told: &mut LogLimit,
    id: EntryId,
    result: Result<SnapshotEvent<I>, SnapshotError>,
) -> SnapshotEvent<I> {
    match result {
        Ok(event) => event,
        Err(failure) => {
            // Chunks that were in flight when an earlier one failed. That failure was already reported.
            let is_late = matches!(failure, SnapshotError::NotReceiving { .. });
            if is_late || !is_news(told, "receive", &failure, clock::now()) {
                debug!(%failure, "cannot receive a snapshot");
            } else if matches!(failure, SnapshotError::Damaged { .. }) {
                // The file that the other node sent may have been damaged before.
                let next = "if it happens again, take a new snapshot at the node that sends it";
                warn!(%failure, next, "received a damaged snapshot; trying again");
            } else {
                warn!(%failure, "cannot receive a snapshot; trying again");
            }
            let is_full = matches!(failure, SnapshotError::Full { .. });
            SnapshotEvent::NotReceived { id, is_full }
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::replica::Serde;
    use raft_core::{Index, Span, Term};

    use super::*;
    use crate::base::inbox::silent;
    use crate::storage::disk::memory::MemoryDisk;

    /// Regression: while a disk was full, the log got the same line every five seconds.
    #[test]
    fn repeated_snapshot_failures_are_logged_once_per_cause() {
        let mut told = LogLimit::default();
        let full = |name: &str| SnapshotError::Full { name: name.into() };
        assert!(is_news(&mut told, "take", &full("a"), Time(0)));
        let later = Time(0) + Span::from_millis(5_000);
        assert!(!is_news(&mut told, "take", &full("b"), later));
        let other = SnapshotError::Missing { name: "b".into() };
        assert!(is_news(&mut told, "take", &other, later));
    }

    /// Regression: a server without sockets wipes its log on the thread that should receive these events.
    #[test]
    fn the_thread_ends_although_its_events_are_not_received() {
        let store = SnapshotStore::open(MemoryDisk::new()).unwrap();
        let (jobs, taken) = crossbeam_channel::unbounded::<SnapshotJob<Serde<()>>>();
        let (outlet, inbox) = silent(1);
        let ending = Arc::new(AtomicBool::new(false));
        for index in 1..=3 {
            let (term, index) = (Term(1), Index(index));
            jobs.send(SnapshotJob::BeginReceive(EntryId { term, index }, 10))
                .unwrap();
        }
        thread::scope(|scope| {
            let working = scope.spawn(|| run(store, &taken, &outlet, &ending));
            while taken.len() > 1 {
                thread::yield_now();
            }
            ending.store(true, Ordering::SeqCst);
            working.join().unwrap();
        });
        assert!(inbox.take().is_some());
    }
}
