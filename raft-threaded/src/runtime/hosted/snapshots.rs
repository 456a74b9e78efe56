//! Work on the snapshots of a host's replicas, each of which has a folder of its own.
//!
//! This code runs on the driving thread, except for `open_store` and the closure that is pushed to the pool `raft-snapshots`. That
//! returns a `Step`, which runs on the driving thread again.
//!
//! An image is the program's view of its state, from which a snapshot is written. A copy is a snapshot that a backup reads part by
//! part. The queue of a replica is part of its state for clients: `activate` creates that state if needed, and returns `None` only
//! if the replica has halted or is gone.
//!
//! Invariant: one job of a replica runs at a time, in order. Jobs of different replicas run side by side.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_core::groups::{GroupsInput, ReplicaId};
use raft_core::replica::{SnapshotDone, SnapshotJob};
use raft_core::wal::{DiskError, SnapshotError, SnapshotStore};
use raft_core::{GroupId, Span, Time};
use tracing::warn;

use super::clients::Activated;
use super::{Replicas, Step};
use crate::os::clock;
use crate::runtime::group::SendMachine;
use crate::runtime::group::requests::discard;
use crate::runtime::main_loop::io::Io;
use crate::storage::copies::{BackupWork, Copies};
use crate::storage::disk::abortable::{AbortableDisk, Activity};
use crate::storage::disk::file::{FileDisk, is_shortage};
use crate::storage::snapshots::{SnapshotEvent, Work};

/// The snapshots in the folder of one replica.
type Store = SnapshotStore<AbortableDisk<FileDisk>>;

/// The space that snapshots leave free. On a full disk, the log frees a file of its reserve and fills another one again and again,
/// so a snapshot must not take that space in between.
const LEFT_BYTES: u64 = 1 << 20;
/// The pause before a folder is opened again, and how long that is repeated for errors other than a shortage.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const RETRY_TIMEOUT: Span = Span::from_millis(10_000);
/// The interval at which the disk is measured.
const HEADROOM_INTERVAL: Span = Span::from_millis(1_000);

/// The jobs on the snapshots of one replica. When it is dropped, the job that runs can no longer write.
pub(super) struct SnapshotQueue<I> {
    waiting: VecDeque<Work<SnapshotJob<I>>>,
    /// Whether the pool has a job of this replica.
    is_running: bool,
    /// `None` before the first job, and while one runs.
    store: Option<Store>,
    /// The snapshots that backups are reading.
    copies: Copies,
    /// Once this is set, the disk of the store refuses further operations.
    ending: Arc<AtomicBool>,
    /// Counts the operations on the disk of the store.
    activity: Activity,
    /// `None` if the job that runs was last seen in an operation on its disk, or has not been looked at yet.
    pause: Option<Pause>,
}

/// A time in which a job has not used its disk.
#[derive(Clone, Copy)]
struct Pause {
    /// The count of [`Activity`] throughout that time.
    operations: u64,
    since: Time,
}

impl<I> SnapshotQueue<I> {
    fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            is_running: false,
            store: None,
            copies: Copies::default(),
            ending: Arc::default(),
            activity: Activity::default(),
            pause: None,
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        self.is_running
    }

    /// Returns for how long the job that runs has not used its disk, which means that it waits for the program's code. The timer of
    /// the replica calls it at intervals, and tells the replica the result. A pause counts from the first call that sees it.
    pub(super) fn measure_pause(&mut self, now: Time) -> Span {
        let Some(operations) = self.activity.at_rest() else {
            // The job waits for the disk, which is no fault of the program.
            self.pause = None;
            return Span(0);
        };
        if let Some(pause) = self.pause
            && pause.operations == operations
        {
            return now - pause.since;
        }
        self.pause = Some(Pause {
            operations,
            since: now,
        });
        Span(0)
    }

    /// Returns whether this queue must be kept: a job runs, or a backup needs it.
    pub(super) fn is_busy(&self, now: Time) -> bool {
        self.is_running || self.copies.is_needed(now)
    }

    /// Queues the removal of the snapshots that were kept for backups which have ended.
    fn remove_unused_copies(&mut self, now: Time) {
        let unused = self.copies.take_unused(now).into_iter();
        self.waiting
            .extend(unused.map(BackupWork::Remove).map(Work::Backup));
    }

    /// Ends the backups that the result of a job completes or displaces, and queues the removal of their snapshots.
    fn update_backups(&mut self, now: Time, event: &SnapshotEvent<SnapshotDone<I>>) {
        if let SnapshotEvent::Copied(copied) = event
            && copied.is_last()
        {
            self.copies.note_end(copied.id);
        } else if matches!(event, SnapshotEvent::Done(done) if lacks_space(done)) {
            // The new snapshot needs the space of the old ones that only backups still read.
            self.copies.abort_backups_of_replaced();
        }
        self.remove_unused_copies(now);
    }
}

impl<I> Drop for SnapshotQueue<I> {
    fn drop(&mut self) {
        self.ending.store(true, Ordering::SeqCst);
    }
}

/// Returns whether a snapshot could not be taken or received because the disk is full.
fn lacks_space<I>(done: &SnapshotDone<I>) -> bool {
    matches!(
        done,
        SnapshotDone::Taken(_, Err(SnapshotError::Full { .. }))
    ) || matches!(
        done.receive_failure(),
        Some((_, SnapshotError::Full { .. }))
    )
}

/// Opens the snapshots of a replica. It repeats the attempt after an error that may pass, unless `ending` is set. It
/// blocks, so it runs in the pool.
fn open_store(disk: &AbortableDisk<FileDisk>, ending: &AtomicBool) -> Result<Store, DiskError> {
    let mut gives_up_at = None;
    loop {
        let error = match SnapshotStore::open(disk.clone()) {
            Ok(mut store) => {
                store.leave_free(LEFT_BYTES);
                return Ok(store);
            }
            Err(error) => error,
        };
        if gives_up_at.is_none() {
            warn!(%error, "cannot open the snapshots of a replica; trying again");
        }
        if gives_up_at.is_none() || is_shortage(&error) {
            gives_up_at = Some(clock::now() + RETRY_TIMEOUT);
        }
        if ending.load(Ordering::SeqCst) || gives_up_at <= Some(clock::now()) {
            return Err(error);
        }
        clock::sleep(RETRY_PAUSE);
    }
}

impl<S: SendMachine> Replicas<S> {
    /// Queues a job behind the others of its replica, and starts the first one if none runs. The job is dropped if the replica has
    /// halted or is gone.
    pub(super) fn queue_snapshot_work(
        &mut self,
        io: &Io,
        id: ReplicaId,
        mut work: Work<SnapshotJob<S::Image>>,
    ) {
        let Some(Activated { active, .. }) = self.activate(io.now, id) else {
            return discard(work);
        };
        let queue = active
            .snapshots
            .get_or_insert_with(|| Box::new(SnapshotQueue::new()));

        match &mut work {
            Work::Job(job) => queue.copies.spare_in(job),
            Work::Backup(work) => queue.copies.note_work(io.now, work),
        }
        queue.remove_unused_copies(io.now);
        queue.waiting.push_back(work);

        if !queue.is_running {
            self.start_next_snapshot_job(io, id, None);
        }
    }

    /// Tells the replicas how much space their logs may take between two snapshots.
    pub(super) fn report_headroom(&mut self, io: &Io) {
        self.headroom_due = io.now + HEADROOM_INTERVAL;
        if let Some(usage) = io.resources.usage() {
            let (disk_bytes, log_bytes) = usage.headroom();
            self.groups.set_headroom(disk_bytes, log_bytes);
        }
    }

    /// Removes the replaced snapshots whose backups have stalled, and all of them if the disk is almost full. The timer of the
    /// replica calls it: no job of this replica shows that the log or another group needs the space.
    pub(super) fn release_copies(&mut self, io: &Io, id: ReplicaId) {
        let entry = self.entries.get_mut(&id.group);
        let active = entry.and_then(|entry| entry.active.as_mut());
        let Some(queue) = active.and_then(|active| active.snapshots.as_mut()) else {
            return;
        };
        if queue.copies.is_empty() {
            return;
        }
        if io.resources.is_disk_almost_full() {
            queue.copies.abort_backups_of_replaced();
        }
        queue.remove_unused_copies(io.now);
        if !queue.is_running && !queue.waiting.is_empty() {
            self.start_next_snapshot_job(io, id, None);
        }
    }

    /// Passes the next job of a replica to the pool, if it has one. `returned` is the store from the job that has just ended.
    fn start_next_snapshot_job(&mut self, io: &Io, id: ReplicaId, returned: Option<Store>) {
        let Some(Activated { active, .. }) = self.activate(io.now, id) else {
            return;
        };
        let Some(queue) = &mut active.snapshots else {
            return;
        };
        let store = returned.or(queue.store.take());
        let Some(work) = queue.waiting.pop_front() else {
            queue.is_running = false;
            queue.store = store;
            return;
        };
        queue.is_running = true;
        queue.pause = None;

        let activity = queue.activity.clone();
        let ending = Arc::clone(&queue.ending);
        let context = self.contexts.get(&id.group).cloned().unwrap_or_default();
        let setup = Arc::clone(&self.setup);
        self.snapshot_pool.push(io.now, move || -> Step<S> {
            // The size of the folder is measured again because of this job.
            let _folder_job = setup.changes.begin_job(id.group);
            let opened = match store {
                Some(store) => Ok(store),
                None => {
                    let folder = setup.folder(id.group);
                    let disk = AbortableDisk::watched(folder, Arc::clone(&ending), activity);
                    open_store(&disk, &ending)
                }
            };
            let mut store = match opened {
                Ok(store) => store,
                Err(error) => {
                    return Box::new(move |replicas, io| replicas.halt(io, id, error.to_string()));
                }
            };

            store.set_image_context(context.get());

            let event = work.perform(&mut store, SnapshotJob::run);
            // The job may outlast its replica, and the store returns to the driving thread.
            store.set_image_context(None);
            Box::new(move |replicas, io| {
                if let Some(event) = event {
                    replicas.on_snapshot_event(io, id, event);
                }
                replicas.start_next_snapshot_job(io, id, Some(store));
            })
        });
    }

    /// Passes the result of a job to its replica, or to the backup that waits for it. A snapshot
    /// that is damaged or of other types halts the replica, which cannot go on without that state.
    pub(super) fn on_snapshot_event(
        &mut self,
        io: &Io,
        id: ReplicaId,
        event: SnapshotEvent<SnapshotDone<S::Image>>,
    ) {
        if let Some(Activated { active, .. }) = self.activate(io.now, id)
            && let Some(queue) = &mut active.snapshots
        {
            queue.update_backups(io.now, &event);
        }

        let Some(mut group) = self.group_for_input(io.now, id) else {
            return discard(event);
        };
        match event {
            // This answers the backup's request for one part.
            SnapshotEvent::Copied(copied) => group.copied(io, copied),
            SnapshotEvent::Done(SnapshotDone::Restored(_, Err(error))) if !error.may_pass() => {
                self.halt(io, id, format!("cannot restore its snapshot: {error}"))
            }
            SnapshotEvent::Done(done) => {
                group.state.reporter.note_snapshot(&done);
                if let SnapshotDone::Checked(snapshot, result @ Err(error)) = &done
                    && group.replica.status().snapshot == Some(*snapshot)
                    && group.state.reporter.note_check(*snapshot, result)
                {
                    let cause = "the latest snapshots of replicas were deleted or moved";
                    self.summary.warn(cause, id.group, error);
                }
                self.summarize_snapshot(id.group, &done);
                self.groups
                    .handle(io.now, GroupsInput::SnapshotDone(id, done));
            }
            SnapshotEvent::Panicked(panic) => self.halt(io, id, panic.to_string()),
        }
    }

    /// Counts the result of a job for the log of the host, if an operator would want to know of it.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most results are not worth a line"
    )]
    fn summarize_snapshot(&mut self, group: GroupId, done: &SnapshotDone<S::Image>) {
        let summary = &mut self.summary;
        match done {
            SnapshotDone::Taken(_, Ok(_)) => summary.note("replicas took snapshots", group),
            SnapshotDone::ReceivedAll(_, Ok(_)) => {
                summary.note("replicas received snapshots", group)
            }
            SnapshotDone::Taken(_, Err(error)) => {
                summary.warn("replicas cannot take snapshots", group, error)
            }
            SnapshotDone::Restored(_, Err(error)) => summary.warn(
                "replicas cannot restore their snapshots, and try again",
                group,
                error,
            ),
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
