//! Work on the snapshots of a host's replicas, each of which has a folder of its own.
//!
//! Invariant: one job of a replica runs at a time, in order. Jobs of different replicas run side by side.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_core::groups::{GroupsInput, ReplicaId};
use raft_core::replica::SnapshotDone;
use raft_core::wal::{DiskError, SnapshotError, SnapshotStore};
use raft_core::{Span, Time};

use super::{Replicas, Step};
use crate::base::clock;
use crate::runtime::group::SendMachine;
use crate::runtime::group::requests::discard;
use crate::runtime::main_loop::io::Io;
use crate::storage::copies::Copies;
use crate::storage::disk::abortable::{AbortableDisk, Activity};
use crate::storage::disk::file::FileDisk;
use crate::storage::log::writer::{RETRY_PAUSE, may_retry};
use crate::storage::snapshots::{ImageUse, SnapshotEvent, Work, perform};

type Store = SnapshotStore<AbortableDisk<FileDisk>>;

/// The space that snapshots leave. On a full disk, the log frees a file of its reserve and fills another one again and again.
const LEFT_BYTES: u64 = 1 << 20;

/// The jobs of one replica. When it is dropped, the job that runs can no longer write.
pub(super) struct Lane<I> {
    waiting: VecDeque<Work<I>>,
    is_running: bool,
    /// `None` before the first job, and while one runs.
    store: Option<Store>,
    copies: Copies,
    ending: Arc<AtomicBool>,
    activity: Activity,
    /// The activity of the job that runs, and since when it has been that.
    resting: Option<(u64, Time)>,
}

impl<I> Lane<I> {
    fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            is_running: false,
            store: None,
            copies: Copies::default(),
            ending: Arc::default(),
            activity: Activity::default(),
            resting: None,
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        self.is_running
    }

    /// Returns for how long the job that runs has not used its disk, so that it waits for the program's code. Call it at intervals.
    pub(super) fn pause(&mut self, now: Time) -> Span {
        let count = self.activity.at_rest();
        let unchanged = self.resting.filter(|(before, _)| Some(*before) == count);
        self.resting = unchanged.or(count.map(|count| (count, now)));
        self.resting.map_or(Span(0), |(_, since)| now - since)
    }

    pub(super) fn is_busy(&self, now: Time) -> bool {
        self.is_running || self.copies.is_needed(now)
    }

    /// Queues the removal of the snapshots that were kept for backups which have ended.
    fn remove_unused_copies(&mut self, now: Time) {
        let unused = self.copies.take_unused(now);
        self.waiting.extend(unused.into_iter().map(Work::Remove));
    }

    /// Follows the backups through the result of a job.
    fn note_result(&mut self, now: Time, event: &SnapshotEvent<I>) {
        if let SnapshotEvent::Copied(copied) = event
            && copied.is_last()
        {
            self.copies.note_end(copied.id);
        } else if let SnapshotEvent::Done(SnapshotDone::Taken(_, Err(SnapshotError::Full { .. }))) =
            event
        {
            self.copies.give_way();
        }
        self.remove_unused_copies(now);
    }
}

impl<I> Drop for Lane<I> {
    fn drop(&mut self) {
        self.ending.store(true, Ordering::SeqCst);
    }
}

fn open(disk: &AbortableDisk<FileDisk>, ending: &AtomicBool) -> Result<Store, DiskError> {
    let mut failing = None;
    loop {
        match SnapshotStore::open(disk.clone()) {
            Err(error) if !ending.load(Ordering::SeqCst) && may_retry(&mut failing, &error) => {
                clock::sleep(RETRY_PAUSE)
            }
            opened => {
                let mut store = opened?;
                store.leave_free(LEFT_BYTES);
                return Ok(store);
            }
        }
    }
}

impl<S: SendMachine> Replicas<S> {
    pub(super) fn queue_snapshot_work(&mut self, io: &Io, id: ReplicaId, mut work: Work<S::Image>) {
        let Some((active, _)) = self.activate(io.now, id) else {
            return discard(work);
        };
        let lane = active.lane.get_or_insert_with(|| Box::new(Lane::new()));
        work.follow_copies(io.now, &mut lane.copies);
        lane.remove_unused_copies(io.now);
        lane.waiting.push_back(work);
        if !lane.is_running {
            self.start_snapshot_work(io, id, None);
        }
    }

    /// Starts the next job of a replica, once the one before has returned the store.
    fn start_snapshot_work(&mut self, io: &Io, id: ReplicaId, returned: Option<Store>) {
        let Some(lane) = self.activate(io.now, id).and_then(|it| it.0.lane.as_mut()) else {
            return;
        };
        let (store, work) = (returned.or(lane.store.take()), lane.waiting.pop_front());
        lane.is_running = work.is_some();
        let Some(work) = work else {
            lane.store = store;
            return;
        };
        lane.resting = None;
        let activity = lane.activity.clone();
        let (ending, setup) = (Arc::clone(&lane.ending), Arc::clone(&self.setup));
        self.snapshots.push(io.now, move || -> Step<S> {
            let _job = setup.changes.begin_job(id.group);
            let disk =
                || AbortableDisk::watched(setup.folder(id.group), Arc::clone(&ending), activity);
            match store.map_or_else(|| open(&disk(), &ending), Ok) {
                Ok(mut store) => {
                    let event = perform(&mut store, work, &ending);
                    Box::new(move |replicas, io| {
                        event
                            .into_iter()
                            .for_each(|event| replicas.on_snapshot_event(io, id, event));
                        replicas.start_snapshot_work(io, id, Some(store));
                    })
                }
                Err(error) => {
                    Box::new(move |replicas, io| replicas.halt(io, id, error.to_string()))
                }
            }
        });
    }

    fn on_snapshot_event(&mut self, io: &Io, id: ReplicaId, event: SnapshotEvent<S::Image>) {
        if let Some((active, _)) = self.activate(io.now, id)
            && let Some(lane) = &mut active.lane
        {
            lane.note_result(io.now, &event);
        }
        let Some(mut group) = self.group(io.now, id) else {
            return discard(event);
        };
        match event {
            SnapshotEvent::Nothing => {}
            SnapshotEvent::Copied(copied) => group.copied(io, copied),
            SnapshotEvent::Done(SnapshotDone::Restored(_, Err(error))) => {
                self.halt(io, id, format!("cannot restore its snapshot: {error}"))
            }
            SnapshotEvent::Done(done) => {
                group.state.reporter.note_snapshot(&done);
                self.summarize(id, &done);
                self.groups
                    .handle(io.now, GroupsInput::SnapshotDone(id, done));
            }
            SnapshotEvent::Panicked(ImageUse::Take(snapshot), panic) => {
                group.replica.snapshot_failed(io.now, snapshot);
                group.state.reporter.note_snapshot_panic(panic);
            }
            SnapshotEvent::Panicked(ImageUse::Hash, panic) => {
                self.summary
                    .warn("replicas cannot compare their states", id.group, &panic)
            }
            SnapshotEvent::Panicked(ImageUse::Restore(_) | ImageUse::None, panic) => {
                self.halt(io, id, panic.to_string())
            }
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most results are not worth a line"
    )]
    fn summarize(&mut self, ReplicaId { group, .. }: ReplicaId, done: &SnapshotDone<S::Image>) {
        let summary = &mut self.summary;
        match done {
            SnapshotDone::Taken(_, Ok(_)) => summary.note("replicas took snapshots", group),
            SnapshotDone::ReceivedAll(_, Ok(_)) => {
                summary.note("replicas received snapshots", group)
            }
            SnapshotDone::Taken(_, Err(error)) => {
                summary.warn("replicas cannot take snapshots", group, error)
            }
            // Usually, a later snapshot has replaced a missing one.
            SnapshotDone::Read(_, Err(SnapshotError::Missing { .. })) => {}
            SnapshotDone::Read(_, Err(error)) | SnapshotDone::Retained(Err(error)) => {
                summary.warn("replicas cannot read or remove snapshots", group, error)
            }
            other => {
                if let Some((_, error)) = other.receive_failure() {
                    summary.warn("replicas cannot receive snapshots", group, error);
                }
            }
        }
    }
}
