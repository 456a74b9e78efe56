//! The snapshot lane of a server. It stands for the thread that stores snapshots in production, and works
//! independently of the log.
//!
//! Invariant: jobs run in the order in which they were requested, so a snapshot is not removed before a job that
//! uses it.

use std::collections::VecDeque;

use raft_core::groups::GroupsInput;
use raft_core::replica::{ImageError, Replica, SnapshotBackoff, SnapshotDone, SnapshotJob};
use raft_core::wal::{DiskError, SnapshotStore};
use raft_core::{Index, NodeId, Options, StorageId, Time};

use super::server::{Owner, Process};
use super::state::World;
use crate::base::disk::MemoryDisk;
use crate::events::class::RESTORED;
use crate::events::trace::Happening;
use crate::judge::ImageOf;
use crate::workload::machine::Machine;

type RunJob<I> = fn(SnapshotJob<I>, &mut SnapshotStore<MemoryDisk>) -> SnapshotDone<I>;

/// A server's snapshots, and the waiting jobs.
pub(crate) struct SnapshotLane<S: Machine> {
    store: SnapshotStore<MemoryDisk>,
    pub(super) jobs: VecDeque<SnapshotJob<ImageOf<S>>>,
    pub(super) backoff: SnapshotBackoff,
    /// Whether the disk says that the state is wrong.
    has_verdict: bool,
}

impl<S: Machine> SnapshotLane<S> {
    pub(crate) fn new(disk: MemoryDisk, options: &Options) -> Result<Self, DiskError> {
        Ok(Self {
            store: SnapshotStore::open(disk)?,
            jobs: VecDeque::new(),
            backoff: SnapshotBackoff::new(options),
            has_verdict: false,
        })
    }

    /// Returns the verdict about the state of a store from before this start.
    pub(super) fn stored_verdict(&mut self, store: StorageId) -> Result<Option<Index>, DiskError> {
        let verdict = self.store.stored_verdict(store)?;
        self.has_verdict = verdict.is_some();
        Ok(verdict)
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Whether a received snapshot waits to be verified.
    pub(super) fn verifies(&self) -> bool {
        let mut jobs = self.jobs.iter();
        jobs.any(|job| matches!(job, SnapshotJob::FinishReceive(_)))
    }
}

impl<S: Machine> World<S> {
    /// Adds a replica's snapshot job, after checking it.
    pub(super) fn add_job(&mut self, node: NodeId, job: SnapshotJob<ImageOf<S>>) {
        if let SnapshotJob::Take(snapshot, image) = &job {
            self.judge.freezing(node, snapshot, image);
        }
        if let Some(process) = self.process_mut(node) {
            if let SnapshotJob::Restore(id) = &job {
                process.since = process.since.max(id.index);
            }
            process.snapshots.jobs.push_back(job);
        }
    }

    /// Stores the verdict about the state of a replica, if that has begun or ended.
    pub(super) fn store_verdict(&mut self, node: NodeId) {
        let Some(replica) = self.replica(node).filter(|_| self.stores_verdicts) else {
            return;
        };
        let store = replica.identity().member.store;
        let verdict = replica.verdict();
        if let Some(Process { snapshots, .. }) = self.process_mut(node)
            && snapshots.has_verdict != verdict.is_some()
            && snapshots.store.store_verdict(store, verdict).is_ok()
        {
            snapshots.has_verdict = verdict.is_some();
        }
    }

    /// Executes the next job of the snapshot lane.
    pub(crate) fn snapshot_lane(&mut self, at: Time, node: NodeId) {
        self.end_job(at, node, SnapshotJob::run);
    }

    /// Lets the next job fail in the store of the state machine, if it writes or reads an image.
    pub(super) fn fail_image(&mut self, at: Time, node: NodeId) {
        self.end_job(at, node, |job, store| {
            let error = ImageError::Disk("the store of the state machine has no space".into());
            if let SnapshotJob::Take(snapshot, _) = job {
                SnapshotDone::Taken(snapshot, Err(error.into()))
            } else if let SnapshotJob::Restore(id) = job {
                SnapshotDone::Restored(id, Err(error.into()))
            } else {
                job.run(store)
            }
        });
    }

    fn end_job(&mut self, at: Time, node: NodeId, run: RunJob<ImageOf<S>>) {
        let hasher = self.judge.hasher;
        let committed = self.commit_index();
        let context = self.replica(node).and_then(Replica::image_context);
        let Some(process) = self.process_mut(node) else {
            return;
        };
        process.inputs += 1;
        let lane = &mut process.snapshots;
        lane.store.set_image_context(context);
        let Some(job) = lane.jobs.pop_front() else {
            return;
        };
        let done = run(job, &mut lane.store);
        let text = describe(&done);
        let is_hash = matches!(done, SnapshotDone::Hashed(_));
        let is_restored = matches!(done, SnapshotDone::Restored(_, Ok(_)));
        if let SnapshotDone::Restored(id, Ok(image)) = &done {
            process.restoring = Some((*id, hasher.machine(image.machine())));
            process.replays_to = Some(committed);
        }
        match &mut process.owner {
            Owner::Process(replica) => lane.backoff.report(replica, at, done),
            &mut Owner::Host(id) => self.tell_host(at, node, GroupsInput::SnapshotDone(id, done)),
        }
        if is_restored {
            self.check_restored(node);
        }
        self.counts.hashed += u64::from(is_hash);
        if let Some(text) = text {
            self.note(|| Happening::Disk { node, text });
        }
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
