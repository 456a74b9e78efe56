//! Looks for the latest snapshots of a host's replicas, in turns. A replica replaces one that was
//! deleted; otherwise only the next start would notice, and fail.

use std::ops::Bound;
use std::sync::Arc;

use raft_core::groups::ReplicaId;
use raft_core::replica::{SnapshotDone, SnapshotJob};
use raft_core::wal::{SnapshotError, SnapshotStore};
use raft_core::{EntryId, GroupId, Span, Time};

use super::{Replicas, Step};
use crate::mutex::lock;
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::Io;
use crate::storage::snapshots::SnapshotEvent;

const INTERVAL: Span = Span::from_millis(1_000);
/// The replicas of one turn. An idle host with many groups must stay cheap.
const REPLICAS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct SnapshotChecks {
    /// The time of the next turn; the largest time during one.
    due: Time,
    /// The last group of the previous turn, unless that has ended the list.
    after: Option<GroupId>,
}

impl<S: SendMachine> Replicas<S> {
    #[inline]
    pub(super) fn check_snapshots_if_due(&mut self, io: &Io) {
        if self.snapshot_checks.due <= io.now {
            self.check_snapshots(io);
        }
    }

    #[cold]
    fn check_snapshots(&mut self, io: &Io) {
        let latest = self.next_snapshots();
        if latest.is_empty() {
            self.snapshot_checks.due = io.now + INTERVAL;
            return;
        }
        self.snapshot_checks.due = Time(u64::MAX);
        let setup = Arc::clone(&self.setup);
        self.snapshot_pool.push(io.now, move || -> Step<S> {
            let mut missing = Vec::new();
            for (id, snapshot) in latest {
                let mut store = SnapshotStore::beside(setup.folder(id.group));
                let done: SnapshotDone<S::Image> = SnapshotJob::Check(snapshot).run(&mut store);
                // Any other result would only wake an idle replica.
                if let Some(SnapshotError::Missing { .. }) = done.error() {
                    missing.push((id, done));
                }
            }
            Box::new(move |replicas, io| {
                replicas.snapshot_checks.due = io.now + INTERVAL;
                for (id, done) in missing {
                    replicas.on_snapshot_event(io, id, SnapshotEvent::Done(done));
                }
            })
        });
    }

    /// Returns the latest snapshots of the replicas whose turn it is.
    fn next_snapshots(&mut self) -> Vec<(ReplicaId, EntryId)> {
        let after = self.snapshot_checks.after;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let directory = lock(&self.directory);
        let listed = directory.range((from, Bound::Unbounded)).take(REPLICAS_MAX);
        let groups: Vec<GroupId> = listed.map(|(group, _)| *group).collect();
        drop(directory);

        self.snapshot_checks.after = groups.get(REPLICAS_MAX - 1).copied();
        let latest = |group| {
            let id = self.groups.id(group)?;
            Some((id, self.groups.replica(id)?.status().snapshot?))
        };
        groups.into_iter().filter_map(latest).collect()
    }
}
