//! The interface between the replica thread and the threads that work on snapshot files.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender};
use raft_core::replica::{Image, Output};
use raft_core::wal::{Disk, DiskError, SnapshotStore};
use raft_core::{EntryId, Input, RequestId, Span, Time};

use crate::base::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::runtime::front::Front;
use crate::runtime::group::receive_failures::ReceiveFailures;
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::runtime::request::AdminOutcome;
use crate::storage::disk::abortable::AbortableDisk;
use crate::storage::snapshots::{SnapshotEvent, SnapshotJob, run};
use crate::types::error::StopError;

/// Capacity of the queue of events from the snapshot threads, which wait while it is full.
const EVENTS_WAITING: usize = 64;

/// How long a snapshot is kept after a request for a part of it.
const COPIED_KEPT: Span = Span::from_millis(60_000);

/// The snapshot store of a server, on a disk whose operations can be aborted.
#[derive(Debug)]
pub(crate) struct AbortableStore<D: Disk> {
    store: SnapshotStore<AbortableDisk<D>>,
    ending: Arc<AtomicBool>,
}

impl<D: Disk> AbortableStore<D> {
    /// Opens the store. Must be called only once for each start of a server.
    pub(crate) fn open(disk: D) -> Result<Self, DiskError> {
        let disk = AbortableDisk::new(disk);
        let ending = Arc::clone(disk.flag());
        let store = SnapshotStore::open(disk)?;
        Ok(Self { store, ending })
    }
}

/// The replica thread's handle to the snapshot threads, which end when it is dropped.
#[derive(Debug)]
pub(crate) struct Snapshots<I> {
    /// For taking, receiving and restoring snapshots; `None` after [`Snapshots::end`].
    jobs: Option<Sender<SnapshotJob<I>>>,
    /// For reading chunks that are sent to peers.
    reads: Option<Sender<SnapshotJob<I>>>,
    events: Inbox<SnapshotEvent<I>>,
    failures: ReceiveFailures,
    /// Why the latest attempt to take a snapshot failed, if it did.
    pub(super) untaken: Option<String>,
    /// Snapshots of which backups are being made, with the time of the last request for each.
    copied: BTreeMap<EntryId, Time>,
    ending: Arc<AtomicBool>,
}

/// Handles for joining the snapshot threads.
#[derive(Debug)]
pub(crate) struct SnapshotThreads {
    pub(crate) threads: Vec<JoinHandle<()>>,
    /// Disconnected when all threads have ended.
    pub(crate) ended: Receiver<Infallible>,
}

impl<I: Image> Snapshots<I> {
    /// Starts the threads.
    pub(crate) fn start<D: Disk + Clone + Send + 'static>(
        AbortableStore { store, ending }: AbortableStore<D>,
        wakeup: &Arc<Wakeup>,
    ) -> io::Result<(Self, SnapshotThreads)> {
        let (outlet, events) = inbox(EVENTS_WAITING, wakeup);
        let (alive, ended) = crossbeam_channel::bounded(0);
        let mut threads = Vec::new();
        let mut start = |name: &str| {
            // Unbounded, but the replica limits the jobs: one snapshot at a time, and few chunks in flight.
            let (jobs, taken) = crossbeam_channel::unbounded();
            let (store, ending, alive) = (store.clone(), Arc::clone(&ending), alive.clone());
            let outlet: Outlet<_> = outlet.clone();
            let thread = thread::Builder::new().name(name.to_string());
            threads.push(thread.spawn(move || {
                let _alive: Sender<Infallible> = alive;
                run(store, &taken, &outlet, &ending);
            })?);
            Ok::<_, io::Error>(Some(jobs))
        };
        let (jobs, reads) = (start("raft-snapshots")?, start("raft-chunks")?);
        let snapshots = Self {
            jobs,
            reads,
            events,
            failures: ReceiveFailures::default(),
            untaken: None,
            copied: BTreeMap::new(),
            ending,
        };
        Ok((snapshots, SnapshotThreads { threads, ended }))
    }

    /// Queues a job. Returns false if the thread has panicked. After [`Snapshots::end`] the job is dropped.
    fn ask(&self, job: SnapshotJob<I>) -> bool {
        let jobs = if matches!(job, SnapshotJob::Read(_) | SnapshotJob::Copy(..)) {
            &self.reads
        } else {
            &self.jobs
        };
        jobs.as_ref().is_none_or(|jobs| jobs.send(job).is_ok())
    }
}

impl<I> Snapshots<I> {
    /// Returns the time at which a failure has to be reported, if any.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.failures.next_due()
    }

    /// Returns the snapshots of which backups are being made.
    fn copied_at(&mut self, now: Time) -> impl Iterator<Item = EntryId> {
        self.copied.retain(|_, asked| now < *asked + COPIED_KEPT);
        self.copied.keys().copied()
    }

    /// Makes the threads end and aborts their current work.
    pub(crate) fn end(&mut self) {
        self.ending.store(true, Ordering::SeqCst);
        self.jobs = None;
        self.reads = None;
    }
}

impl<I> Drop for Snapshots<I> {
    fn drop(&mut self) {
        self.end();
    }
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    /// Reads a part of a snapshot for a backup, and keeps the snapshot until the next request.
    pub(super) fn copy_snapshot(&mut self, request: RequestId, id: EntryId, offset: u64) {
        self.snapshots.copied.insert(id, self.state.now);
        self.ask_snapshots(SnapshotJob::Copy(request, id, offset));
    }

    pub(super) fn ask_snapshots(&mut self, job: SnapshotJob<S::Image>) {
        if !self.snapshots.ask(job) {
            self.stop(Err(StopError::Panicked { thread: "snapshot" }));
        }
    }

    /// Translates an output of the replica into a job for the snapshot threads.
    pub(super) fn move_snapshot(&mut self, output: Output<S>) {
        let job = match output {
            Output::TakeSnapshot { snapshot, image } => SnapshotJob::Take(snapshot, image),
            Output::RestoreSnapshot { snapshot } => SnapshotJob::Restore(snapshot.id),
            Output::ReadChunk(read) => SnapshotJob::Read(read),
            Output::BeginReceive { id, total } => {
                self.snapshots.failures.expect(total);
                SnapshotJob::BeginReceive(id, total)
            }
            Output::WriteChunk { id, offset, bytes } => SnapshotJob::Receive(id, offset, bytes),
            Output::FinishReceive { id } => SnapshotJob::FinishReceive(id),
            Output::RetainSnapshots { mut keep } => {
                keep.extend(self.snapshots.copied_at(self.state.now));
                SnapshotJob::Retain(keep)
            }
            Output::Action(_)
            | Output::Reply { .. }
            | Output::Registered { .. }
            | Output::Done { .. }
            | Output::Snapshot { .. } => unreachable!("not an output for snapshot files"),
        };
        self.ask_snapshots(job);
    }

    /// Passes events of the snapshot threads to the replica.
    pub(super) fn hand_in_snapshots(&mut self) {
        while let Some(event) = self.snapshots.events.take() {
            self.on_snapshot_event(event);
        }
        let now = self.state.now;
        if let Some(id) = self.snapshots.failures.take_due(now) {
            self.replica.receive_failed(now, id);
        }
        if self.state.is_full {
            self.note_space();
        }
    }

    /// If the disk is full, returns how much space must be free for the log and for a snapshot that the node needs.
    pub(crate) fn needed_bytes(&self) -> Option<u64> {
        let snapshot = self.snapshots.failures.needed_bytes(self.state.now);
        self.state.log_needs.max(snapshot)
    }

    /// Tells the node when its disk becomes full, for the log or for a snapshot that the node needs, and when both have
    /// space again.
    pub(super) fn note_space(&mut self) {
        let is_full = self.needed_bytes().is_some();
        if core::mem::replace(&mut self.state.is_full, is_full) != is_full {
            self.input(if is_full {
                Input::StorageFull
            } else {
                Input::StorageAvailable
            });
        }
    }

    fn on_snapshot_event(&mut self, event: SnapshotEvent<S::Image>) {
        let (at, replica) = (self.state.now, &mut self.replica);
        match event {
            SnapshotEvent::Taken(snapshot) => {
                self.snapshots.untaken = None;
                self.input(Input::SnapshotTaken { snapshot });
            }
            SnapshotEvent::NotTaken(id, failure) => {
                self.snapshots.untaken = Some(failure.to_string());
                replica.snapshot_failed(at, id);
            }
            SnapshotEvent::Hashed(hash) => replica.hashed(at, hash),
            SnapshotEvent::Restored(id, image) => replica.restored(at, id, image),
            SnapshotEvent::NotRestored(id) => replica.restore_failed(at, id),
            SnapshotEvent::Unreadable(failure) => self.lose_disk(failure),
            SnapshotEvent::Read(read, chunk) => replica.chunk_read(at, &read, chunk),
            SnapshotEvent::Copied(request, id, part) => {
                if part.is_err() {
                    replica.snapshot_damaged(at, id);
                }
                self.answer_admin(request, Ok(AdminOutcome::Part(part)));
            }
            SnapshotEvent::ReceiveBegun(id, offset) => {
                self.snapshots.failures.begun(id);
                replica.receive_begun(at, id, offset);
                self.note_space();
            }
            SnapshotEvent::Received(id, end) => replica.chunk_written(at, id, end),
            SnapshotEvent::ReceivedAll(snapshot) => {
                self.snapshots.failures.end();
                // It replaces the log, so no other attempt is due.
                self.snapshots.untaken = None;
                replica.received(at, snapshot);
            }
            SnapshotEvent::NotReceived { id, is_full } => {
                self.snapshots.failures.add(at, id, is_full);
                self.note_space();
            }
        }
    }
}
