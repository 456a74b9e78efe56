//! The threads that run the snapshot jobs of a server. One takes, receives and restores snapshots, the other reads chunks for
//! peers, so that neither delays the other.
//!
//! Invariant: each thread processes its jobs in order, so that no snapshot is removed while a job uses it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use raft_core::Time;
use raft_core::engine::{Completion, Job};
use raft_core::replica::{MachineFailure, SnapshotDone, StateMachine};
use raft_core::wal::{Disk, SnapshotError, SnapshotStore};
use tracing::{debug, error, info, warn};

use crate::log_limit::LogLimit;
use crate::os::clock;
use crate::storage::copies::{BackupWork, CopiedPart, Copies};
use crate::storage::disk::abortable::AbortableDisk;
use crate::storage::export::is_export;
use crate::threads::channel::{self, Receiver, Sender};
use crate::threads::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::threads::serving::Service;
use crate::threads::spawn;

/// The default multiple of the latest snapshot to which a log may grow. Servers and hosts can have
/// one, because they measure their free space.
pub(crate) const SNAPSHOT_DISTANCE_FACTOR: u32 = 2;
/// Capacity of the queue of events from the snapshot threads, which wait while it is full.
const EVENTS_WAITING: usize = 64;

/// Work on the snapshots of a replica.
#[derive(Debug)]
pub(crate) enum Work<J> {
    Job(J),
    Backup(BackupWork),
}

/// The result of [`Work`].
#[derive(Debug)]
pub(crate) enum SnapshotEvent<D> {
    Done(D),
    Copied(CopiedPart),
    /// A panic outside of the program's images.
    Panicked(Box<MachineFailure>),
}

impl<J> Work<J> {
    /// Does the work. The store is for backups, and for `run`.
    pub(crate) fn perform<D: Disk, R>(
        self,
        store: &mut SnapshotStore<D>,
        run: impl FnOnce(J, &mut SnapshotStore<D>) -> R,
    ) -> Option<SnapshotEvent<R>> {
        let event = MachineFailure::catch("SnapshotJob::run", || match self {
            Self::Job(job) => Some(SnapshotEvent::Done(run(job, store))),
            Self::Backup(work) => work.run(store).map(SnapshotEvent::Copied),
        });
        event.unwrap_or_else(|panic| Some(SnapshotEvent::Panicked(panic)))
    }
}

/// The handle to the snapshot threads of a server, which end when it is dropped.
pub(crate) struct SnapshotWorkers<S: StateMachine> {
    /// For taking, receiving and restoring snapshots.
    jobs: Sender<Work<Job<S>>>,
    /// For reading chunks that are sent to peers.
    reads: Sender<Work<Job<S>>>,
    pub(crate) events: Inbox<SnapshotEvent<Completion<S>>>,
    pub(crate) copies: Copies,
    /// Closes the disk of the jobs.
    ending: Arc<AtomicBool>,
}

impl<S: StateMachine + 'static> SnapshotWorkers<S>
where
    Completion<S>: Send,
{
    /// Starts the threads, and returns their handles.
    pub(crate) fn start<D: Disk + Clone + Send + 'static>(
        disk: &AbortableDisk<D>,
        wakeup: &Arc<Wakeup>,
    ) -> io::Result<(Self, Vec<JoinHandle<()>>)> {
        let (outlet, events) = inbox(EVENTS_WAITING, wakeup);
        let mut threads = Vec::new();
        let mut start = |name: &str| {
            // Unbounded, but the engine hands out one job for each thread, and a backup asks for one part at a time.
            let (jobs, taken) = channel::unbounded();
            let disk = disk.clone();
            let outlet: Outlet<_> = outlet.clone();
            let service = Service::of(wakeup);
            threads.push(spawn(name, move || {
                let _serving = service.serve();
                run(&disk, &taken, &outlet);
            })?);
            Ok::<_, io::Error>(jobs)
        };
        let snapshots = Self {
            jobs: start("raft-snapshots")?,
            reads: start("raft-chunks")?,
            events,
            copies: Copies::default(),
            ending: disk.ending(),
        };
        Ok((snapshots, threads))
    }

    /// Queues work. Returns false if the thread has panicked.
    pub(crate) fn queue(&mut self, now: Time, mut work: Work<Job<S>>) -> bool {
        let only_reads = match &mut work {
            Work::Job(job) => {
                self.copies.spare_in(job.work_mut());
                job.work().only_reads()
            }
            Work::Backup(work) => {
                self.copies.note_work(now, work);
                !matches!(work, BackupWork::Remove(_))
            }
        };
        let jobs = if only_reads { &self.reads } else { &self.jobs };
        jobs.send(work).is_ok()
    }

    /// Lets the present and all later jobs fail at once.
    pub(crate) fn abort(&self) {
        self.ending.store(true, Ordering::SeqCst);
    }
}

impl<S: StateMachine> Drop for SnapshotWorkers<S> {
    fn drop(&mut self) {
        self.ending.store(true, Ordering::SeqCst);
    }
}

/// Processes work until the server has stopped.
fn run<S: StateMachine + 'static, D: Disk + Clone>(
    disk: &AbortableDisk<D>,
    jobs: &Receiver<Work<Job<S>>>,
    events: &Outlet<SnapshotEvent<Completion<S>>>,
) {
    let mut store = SnapshotStore::beside(disk.clone());
    let mut told = LogLimit::default();
    for work in jobs.iter() {
        // A job returns even then, because a wipe waits for it.
        if disk.is_closed() && matches!(work, Work::Backup(_)) {
            continue;
        }
        let Some(event) = work.perform(&mut store, |job, _| job.run()) else {
            continue;
        };
        // The errors of an aborted job are no failure to report.
        if !disk.is_closed() {
            tell_event(&mut told, &event);
        }
        if !events.send(event) {
            break;
        }
    }
}

fn tell_event<S: StateMachine>(told: &mut LogLimit, event: &SnapshotEvent<Completion<S>>) {
    match event {
        SnapshotEvent::Done(completion) => {
            if let Some(done) = completion.of_snapshots() {
                tell(told, done);
            }
        }
        SnapshotEvent::Copied(CopiedPart {
            id,
            part: Err(failure),
            ..
        }) if !is_export(*id) => tell_unreadable(told, failure),
        SnapshotEvent::Copied(_) | SnapshotEvent::Panicked(_) => {}
    }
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

    use super::*;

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
}
