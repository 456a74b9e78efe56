//! The snapshot lane of a server. It stands for the thread that stores snapshots in production, and works
//! independently of the log.
//!
//! Invariant: jobs run in the order in which they were requested, so a snapshot is not removed before a job that
//! uses it.

use std::collections::VecDeque;

use raft_core::engine::Job;
use raft_core::groups::GroupsInput;
use raft_core::replica::{ImageError, Replica, SnapshotDone, SnapshotJob};
use raft_core::wal::SnapshotStore;
use raft_core::{NodeId, Time};

use super::state::World;
use crate::disk::MemoryDisk;
use crate::events::class::RESTORED;
use crate::events::trace::Happening;
use crate::judge::ImageOf;
use crate::workload::machine::{Machine, Watched};

/// The jobs that a process has handed out.
pub(crate) struct SnapshotLane<S: Machine> {
    /// The store for the jobs of a host. Those of an engine bring their own.
    store: SnapshotStore<MemoryDisk>,
    jobs: VecDeque<Queued<S>>,
}

enum Queued<S: Machine> {
    OfEngine(Job<Watched<S>>),
    OfHost(SnapshotJob<ImageOf<S>>),
}

impl<S: Machine> SnapshotLane<S> {
    pub(super) const fn new(store: SnapshotStore<MemoryDisk>) -> Self {
        Self {
            store,
            jobs: VecDeque::new(),
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Returns the waiting jobs, the next one first.
    pub(super) fn jobs(&self) -> impl Iterator<Item = &SnapshotJob<ImageOf<S>>> {
        self.jobs.iter().map(|job| match job {
            Queued::OfEngine(job) => job.work(),
            Queued::OfHost(job) => job,
        })
    }

    /// Whether a received snapshot waits to be verified.
    pub(super) fn verifies(&self) -> bool {
        self.jobs()
            .any(|job| matches!(job, SnapshotJob::FinishReceive(_)))
    }

    pub(super) fn push(&mut self, job: Job<Watched<S>>) {
        self.jobs.push_back(Queued::OfEngine(job));
    }
}

impl<S: Machine> World<S> {
    /// Checks a job when its replica creates it.
    pub(super) fn check_job(&mut self, node: NodeId, job: &SnapshotJob<ImageOf<S>>) {
        if let SnapshotJob::Take(snapshot, image) = job {
            self.group.judge.freezing(node, snapshot, image);
        } else if let SnapshotJob::Restore(id) = job
            && let Some(process) = self.process_mut(node)
        {
            process.since = process.since.max(id.index);
        }
    }

    /// Adds a job of a replica on a host, after checking it.
    pub(super) fn add_job(&mut self, node: NodeId, job: SnapshotJob<ImageOf<S>>) {
        self.check_job(node, &job);
        let Some(process) = self.process_mut(node) else {
            return;
        };
        if !matches!(job, SnapshotJob::StoreVerdict(..)) {
            return process.snapshots.jobs.push_back(Queued::OfHost(job));
        }
        // A verdict overtakes the other jobs.
        if let done @ SnapshotDone::VerdictStored(Err(_)) = job.run(&mut process.snapshots.store) {
            let at = process.now;
            self.return_to_host(at, node, done);
        }
    }

    fn return_to_host(&mut self, at: Time, node: NodeId, done: SnapshotDone<ImageOf<S>>) {
        if let Some(id) = self.id(node) {
            self.tell_host(at, node, GroupsInput::SnapshotDone(id, done));
        }
    }

    /// Executes the next job of the snapshot lane.
    pub(crate) fn snapshot_lane(&mut self, at: Time, node: NodeId) {
        self.end_job(at, node, None);
    }

    /// Lets the next job fail in the store of the state machine, if it writes or reads an image.
    pub(super) fn fail_image(&mut self, at: Time, node: NodeId) {
        let error = ImageError::Disk("the store of the state machine has no space".into());
        let next = self
            .process(node)
            .and_then(|process| process.snapshots.jobs().next());
        let failure = match next {
            Some(SnapshotJob::Take(meta, _)) => {
                Some(SnapshotDone::Taken(meta.clone(), Err(error.into())))
            }
            Some(SnapshotJob::Restore(id)) => Some(SnapshotDone::Restored(*id, Err(error.into()))),
            Some(_) | None => None,
        };
        self.end_job(at, node, failure);
    }

    /// Runs the next job, or ends it with a failure.
    fn end_job(&mut self, at: Time, node: NodeId, failure: Option<SnapshotDone<ImageOf<S>>>) {
        let context = self.replica(node).and_then(Replica::image_context);
        let Some(process) = self.process_mut(node) else {
            return;
        };
        process.inputs += 1;
        let lane = &mut process.snapshots;
        let is_restored = match lane.jobs.pop_front() {
            Some(Queued::OfEngine(job)) => {
                let completion = match failure {
                    Some(failure) => job.end_with(failure),
                    None => job.run(),
                };
                let done = completion.of_snapshots();
                let is_restored = done.is_some_and(|done| self.note_result(node, done));
                if let Some(engine) = self.engine_mut(node) {
                    engine.complete(at, completion);
                }
                is_restored
            }
            Some(Queued::OfHost(job)) => {
                lane.store.set_image_context(context);
                let done = failure.unwrap_or_else(|| job.run(&mut lane.store));
                let is_restored = self.note_result(node, &done);
                self.return_to_host(at, node, done);
                is_restored
            }
            None => false,
        };
        if is_restored {
            self.check_restored(node);
        }
    }

    /// Records the result of a job. Returns whether it has read an image.
    fn note_result(&mut self, node: NodeId, done: &SnapshotDone<ImageOf<S>>) -> bool {
        self.counts.hashed += u64::from(matches!(done, SnapshotDone::Hashed(_)));
        if let Some(text) = describe(done) {
            self.note(|| Happening::Disk { node, text });
        }
        let SnapshotDone::Restored(id, Ok(image)) = done else {
            return false;
        };
        let hash = self.group.judge.hasher.machine(image.machine());
        let committed = self.commit_index();
        if let Some(process) = self.process_mut(node) {
            process.restoring = Some((*id, hash));
            process.replays_to = Some(committed);
        }
        true
    }
}

/// Describes a result for the trace, unless it concerns only a part of a snapshot.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "most results are not worth a line"
)]
fn describe<I>(done: &SnapshotDone<I>) -> Option<String> {
    let (what, id) = match done {
        SnapshotDone::Taken(snapshot, Ok(_)) => ("took", snapshot.id),
        SnapshotDone::Taken(snapshot, Err(_)) => ("could not take", snapshot.id),
        SnapshotDone::Restored(id, Ok(_)) => (RESTORED, *id),
        SnapshotDone::Restored(id, Err(_)) => ("could not restore", *id),
        SnapshotDone::ReceivedAll(id, Ok(_)) => ("received", *id),
        other => ("could not receive", other.receive_failure()?.0),
    };
    Some(format!("{what} a snapshot up to {}", id.index))
}
