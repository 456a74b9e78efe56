//! The threads that work on snapshot files. One takes, receives and restores snapshots, the other reads chunks for
//! peers, so that neither delays the other.
//!
//! Invariant: each thread processes its jobs in order, so that no snapshot is removed while a job uses it.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use raft_core::replica::{Image, ImageContext, MachineFailure, SnapshotDone, SnapshotJob};
use raft_core::wal::{Chunk, Disk, DiskError, SnapshotError, SnapshotStore};
use raft_core::{EntryId, Index, RequestId, StorageId, Time};
use tracing::{debug, error, info, warn};

use crate::base::channel::{self, Receiver, Sender};
use crate::base::clock;
use crate::base::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::base::log_limit::LogLimit;
use crate::base::serving::Service;
use crate::base::threads::spawn;
use crate::storage::copies::Copies;
use crate::storage::disk::abortable::AbortableDisk;
use crate::storage::export::{ExportReader, PART_BYTES, is_export};

/// Capacity of the queue of events from the snapshot threads, which wait while it is full.
const EVENTS_WAITING: usize = 64;

/// Work for the snapshot threads.
#[derive(Debug)]
pub(crate) enum Work<I> {
    Job(SnapshotJob<I>),
    /// Read the part at an offset for a backup, and keep the snapshot until the next request.
    Copy(RequestId, EntryId, u64),
    /// Read the part at an offset of the export with this id.
    Export(RequestId, EntryId, ExportReader, u64),
    /// Find out whether the file of a snapshot still exists.
    Check(EntryId),
    /// Remove a snapshot that was kept only for a backup.
    Remove(EntryId),
    /// Store that the state of this store was found to be wrong, or that it no longer is.
    Verdict(StorageId, Option<Index>),
    /// Store the record of the formation.
    Formation(Vec<u8>),
}

impl<I> Work<I> {
    /// Notes a request for a part of a backup, or exempts the snapshots of backups from a removal.
    pub(crate) fn follow_copies(&mut self, now: Time, copies: &mut Copies) {
        if let Self::Copy(_, id, offset) | Self::Export(_, id, _, offset) = self {
            copies.note_request(now, *id, *offset);
        } else if let Self::Job(SnapshotJob::Retain(keep)) = self {
            copies.exempt(keep);
        }
    }
}

/// The result of [`Work`].
#[derive(Debug)]
pub(crate) enum SnapshotEvent<I> {
    Done(SnapshotDone<I>),
    Copied(CopiedPart),
    Checked(EntryId, Result<(), SnapshotError>),
    Panicked(ImageUse, Box<MachineFailure>),
    /// The verdict about the state could not be stored.
    VerdictFailed(DiskError),
    FormationStored(Result<(), DiskError>),
    /// The work has no result for the replica.
    Nothing,
}

/// The answer to a request for a part of a backup.
#[derive(Debug)]
pub(crate) struct CopiedPart {
    pub(crate) request: RequestId,
    pub(crate) id: EntryId,
    offset: u64,
    pub(crate) part: Result<Chunk, SnapshotError>,
}

impl CopiedPart {
    /// Returns whether the backup asks for no further part.
    pub(crate) fn is_last(&self) -> bool {
        match &self.part {
            Ok(part) => self.offset.saturating_add(part.bytes.len() as u64) >= part.total,
            Err(_) => true,
        }
    }
}

/// A job's use of an image, which runs the program's code.
#[derive(Debug)]
pub(crate) enum ImageUse {
    Take(EntryId),
    Restore(EntryId),
    Hash,
    None,
}

/// The snapshot store of a server, on a disk whose operations can be aborted.
#[derive(Debug)]
pub(crate) struct AbortableStore<D: Disk> {
    store: SnapshotStore<AbortableDisk<D>>,
    ending: Arc<AtomicBool>,
}

impl<D: Disk> AbortableStore<D> {
    /// Opens the store. Must be called only once for each start of a server.
    pub(crate) fn open(disk: D) -> Result<Self, DiskError> {
        let ending = Arc::default();
        let store = SnapshotStore::open(AbortableDisk::new(disk, Arc::clone(&ending)))?;
        Ok(Self { store, ending })
    }

    /// As [`SnapshotStore::set_image_context`].
    pub(crate) fn set_image_context(&mut self, context: Option<ImageContext>) {
        self.store.set_image_context(context);
    }

    /// Reads what the folder has for this store besides its log and its snapshots.
    pub(crate) fn stored_beside(&mut self, id: StorageId) -> Result<StoredBeside, DiskError> {
        Ok(StoredBeside {
            verdict: self.store.stored_verdict(id)?,
            formation: self.store.stored_formation()?,
        })
    }
}

/// The small files of a server beside its snapshots.
#[derive(Debug)]
pub(crate) struct StoredBeside {
    /// The entry at which the state was found to be wrong.
    pub(crate) verdict: Option<Index>,
    /// The record of the formation.
    pub(crate) formation: Option<Vec<u8>>,
}

/// The handle to the snapshot threads, which end when it is dropped.
#[derive(Debug)]
pub(crate) struct SnapshotWorkers<I> {
    /// For taking, receiving and restoring snapshots; `None` after [`SnapshotWorkers::end`].
    jobs: Option<Sender<Work<I>>>,
    /// For reading chunks that are sent to peers.
    reads: Option<Sender<Work<I>>>,
    pub(crate) events: Inbox<SnapshotEvent<I>>,
    pub(crate) copies: Copies,
    ending: Arc<AtomicBool>,
}

/// Handles for joining the snapshot threads.
#[derive(Debug)]
pub(crate) struct SnapshotThreads {
    pub(crate) threads: Vec<JoinHandle<()>>,
    /// Disconnected when all threads have ended.
    pub(crate) ended: Receiver<Infallible>,
}

impl<I: Image> SnapshotWorkers<I> {
    /// Starts the threads.
    pub(crate) fn start<D: Disk + Clone + Send + 'static>(
        AbortableStore { store, ending }: AbortableStore<D>,
        wakeup: &Arc<Wakeup>,
    ) -> io::Result<(Self, SnapshotThreads)> {
        let (outlet, events) = inbox(EVENTS_WAITING, wakeup);
        let (alive, ended) = channel::bounded(0);
        let mut threads = Vec::new();
        let mut start = |name: &str| {
            // Unbounded, but the replica limits the jobs: one snapshot at a time, and few chunks in flight.
            let (jobs, taken) = channel::unbounded();
            let store = store.clone();
            let ending = Arc::clone(&ending);
            let alive = alive.clone();
            let outlet: Outlet<_> = outlet.clone();
            let service = Service::of(wakeup);
            threads.push(spawn(name, move || {
                let _serving = service.serve();
                let _alive: Sender<Infallible> = alive;
                run(store, &taken, &outlet, &ending);
            })?);
            Ok::<_, io::Error>(Some(jobs))
        };
        let jobs = start("raft-snapshots")?;
        let reads = start("raft-chunks")?;
        let snapshots = Self {
            jobs,
            reads,
            events,
            copies: Copies::default(),
            ending,
        };
        Ok((snapshots, SnapshotThreads { threads, ended }))
    }

    /// Queues a job. Returns false if the thread has panicked. After [`SnapshotWorkers::end`] the job is dropped.
    pub(crate) fn queue(&mut self, now: Time, mut work: Work<I>) -> bool {
        work.follow_copies(now, &mut self.copies);
        let is_read = matches!(
            work,
            Work::Job(SnapshotJob::Read(_)) | Work::Copy(..) | Work::Export(..) | Work::Check(_)
        );
        let jobs = if is_read { &self.reads } else { &self.jobs };
        jobs.as_ref().is_none_or(|jobs| jobs.send(work).is_ok())
    }
}

impl<I> SnapshotWorkers<I> {
    /// Makes the threads end and aborts their current work.
    pub(crate) fn end(&mut self) {
        self.ending.store(true, Ordering::SeqCst);
        self.jobs = None;
        self.reads = None;
    }
}

impl<I> Drop for SnapshotWorkers<I> {
    fn drop(&mut self) {
        self.end();
    }
}

/// Processes jobs until all senders are gone or the server stops.
fn run<I: Image, D: Disk>(
    mut store: SnapshotStore<D>,
    jobs: &Receiver<Work<I>>,
    events: &Outlet<SnapshotEvent<I>>,
    ending: &Arc<AtomicBool>,
) {
    let mut told = LogLimit::default();
    for job in jobs.iter() {
        if ending.load(Ordering::SeqCst) {
            break;
        }
        let event = perform(&mut store, job, ending);
        if let Some(SnapshotEvent::Done(done)) = &event {
            tell(&mut told, done);
        } else if let Some(SnapshotEvent::Copied(CopiedPart {
            id,
            part: Err(failure),
            ..
        })) = &event
            && !is_export(*id)
        {
            tell_unreadable(&mut told, failure);
        } else if let Some(SnapshotEvent::VerdictFailed(error)) = &event
            && told.allows(None, format!("verdict: {error}"), clock::now())
        {
            warn!(%error, "cannot store whether the state is wrong; trying again every second");
        }
        // The replica thread may be waiting for this thread to end instead of receiving events.
        if event.is_none_or(|event| !events.send_until(event, || ending.load(Ordering::SeqCst))) {
            break;
        }
    }
}

/// Does one job, and catches a panic of the program's code. Returns `None` if the replica stops in the meantime.
pub(crate) fn perform<I: Image, D: Disk>(
    store: &mut SnapshotStore<D>,
    job: Work<I>,
    ending: &AtomicBool,
) -> Option<SnapshotEvent<I>> {
    let (used, method) = match &job {
        Work::Job(SnapshotJob::Take(meta, _)) => (ImageUse::Take(meta.id), "Image::write"),
        Work::Job(SnapshotJob::Restore(id)) => (ImageUse::Restore(*id), "Image::read"),
        Work::Job(SnapshotJob::Hash(_)) => (ImageUse::Hash, "Image::drop"),
        Work::Job(_)
        | Work::Copy(..)
        | Work::Export(..)
        | Work::Check(_)
        | Work::Remove(_)
        | Work::Formation(_)
        | Work::Verdict(..) => (ImageUse::None, ""),
    };
    let event = MachineFailure::catch(method, || carry_out(store, job, ending));
    if let (Err(_), ImageUse::Take(id)) = (&event, &used) {
        store.abandon(*id);
    }
    event.unwrap_or_else(|panic| Some(SnapshotEvent::Panicked(used, panic)))
}

fn carry_out<I: Image, D: Disk>(
    store: &mut SnapshotStore<D>,
    work: Work<I>,
    ending: &AtomicBool,
) -> Option<SnapshotEvent<I>> {
    let has_ended = || ending.load(Ordering::SeqCst);
    let done = match work {
        Work::Copy(request, id, offset) => {
            let part = store.chunk(id, offset, PART_BYTES);
            return Some(SnapshotEvent::Copied(CopiedPart {
                request,
                id,
                offset,
                part,
            }));
        }
        Work::Export(request, id, reader, offset) => {
            let part = reader.read(offset);
            return Some(SnapshotEvent::Copied(CopiedPart {
                request,
                id,
                offset,
                part,
            }));
        }
        Work::Check(id) => return Some(SnapshotEvent::Checked(id, store.length(id).map(drop))),
        Work::Remove(id) => SnapshotDone::Retained(store.remove(id)),
        Work::Formation(record) => {
            return Some(SnapshotEvent::FormationStored(
                store.store_formation(&record),
            ));
        }
        Work::Verdict(id, verdict) => {
            return Some(match store.store_verdict(id, verdict) {
                Ok(()) => SnapshotEvent::Nothing,
                Err(error) => SnapshotEvent::VerdictFailed(error),
            });
        }
        Work::Job(SnapshotJob::Hash(state)) => SnapshotDone::Hashed(state.hash_unless(&has_ended)),
        Work::Job(job) => job.run(store),
    };
    // The disk refuses all operations once the replica stops, which is no failure to report.
    let is_aborted = matches!(done, SnapshotDone::Restored(_, Err(_))) && has_ended();
    (!is_aborted).then_some(SnapshotEvent::Done(done))
}

/// Logs the result of a job.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "most results are not worth a line"
)]
fn tell<I>(told: &mut LogLimit, done: &SnapshotDone<I>) {
    match done {
        SnapshotDone::Taken(meta, Ok(bytes)) => {
            *told = LogLimit::default();
            info!(index = meta.id.index.0, bytes, "took a snapshot");
        }
        SnapshotDone::Taken(_, Err(failure)) if is_news(told, "take", failure, clock::now()) => {
            warn!(%failure, "cannot take a snapshot; trying again every few seconds");
        }
        SnapshotDone::Restored(id, Ok(_)) => info!(index = id.index.0, "read a snapshot"),
        SnapshotDone::Restored(_, Err(failure)) if failure.may_pass() => {
            if is_news(told, "restore", failure, clock::now()) {
                warn!(%failure, "cannot read a snapshot; trying again");
            }
        }
        SnapshotDone::Restored(_, Err(failure)) => error!(%failure, "cannot restore the snapshot"),
        SnapshotDone::Read(_, Err(failure)) => tell_unreadable(told, failure),
        SnapshotDone::ReceiveBegun(id, bytes, Ok(_)) => {
            info!(index = id.index.0, bytes, "receiving a snapshot")
        }
        SnapshotDone::ReceivedAll(_, Ok(_)) => *told = LogLimit::default(),
        SnapshotDone::Retained(Err(failure)) => {
            warn!(%failure, "cannot remove old snapshots; trying again after the next snapshot");
        }
        other => {
            if let Some((_, failure)) = other.receive_failure() {
                tell_unreceived(told, failure);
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

fn tell_unreceived(told: &mut LogLimit, failure: &SnapshotError) {
    // Chunks that were in flight when an earlier one failed. That failure was already reported.
    let is_late = matches!(failure, SnapshotError::NotReceiving { .. });
    if is_late || !is_news(told, "receive", failure, clock::now()) {
        debug!(%failure, "cannot receive a snapshot");
    } else if matches!(failure, SnapshotError::Damaged { .. }) {
        // The file that the other node sent may have been damaged before.
        let next = "if it happens again, take a new snapshot at the node that sends it";
        warn!(%failure, next, "received a damaged snapshot; trying again");
    } else {
        warn!(%failure, "cannot receive a snapshot; trying again");
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Span;
    use raft_core::replica::Serde;

    use std::thread;

    use super::*;
    use crate::base::fixtures::entry_id;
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
        let (jobs, taken) = channel::unbounded::<Work<Serde<()>>>();
        let (outlet, inbox) = silent(1);
        let ending = Arc::new(AtomicBool::new(false));
        for index in 1..=3 {
            let job = SnapshotJob::BeginReceive(entry_id(1, index), 10);
            jobs.send(Work::Job(job)).unwrap();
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
