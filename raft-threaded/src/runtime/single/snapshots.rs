//! Work on snapshot files, and its results.

use raft_core::replica::SnapshotDone;
use raft_core::wal::SnapshotError;
use tracing::warn;

use super::Single;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::main_loop::io::Io;
use crate::storage::snapshots::{ImageUse, SnapshotEvent, Work};
use crate::storage::verdict::StoredVerdict;
use crate::types::error::StopError;

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    pub(super) fn queue_snapshot_work(&mut self, io: &mut Io, work: Work<S::Image>) {
        if !self.snapshots.queue(io.now, work) {
            io.stop(Err(StopError::Panicked { thread: "snapshot" }));
        }
    }

    /// Requests a snapshot that did not fit, now that there is space. The log could fill the disk again before the replica's own
    /// next attempt.
    pub(super) fn retry_snapshot(&mut self, io: &Io) {
        if core::mem::take(&mut self.snapshot_lacks_space) {
            let request = self.group().wait_for(Waiter::Admin(Completion::call(drop)));
            self.replica.snapshot(io.now, request);
        }
    }

    /// Passes events of the snapshot threads to the replica.
    pub(super) fn take_snapshot_events(&mut self, io: &mut Io) {
        while let Some(event) = self.snapshots.events.take() {
            match event {
                // There is no sign of damage.
                SnapshotEvent::Done(SnapshotDone::Restored(_, Err(SnapshotError::Disk(error)))) => {
                    self.lose_disk(io, error)
                }
                SnapshotEvent::Panicked(ImageUse::Take(id), panic) => {
                    self.state.reporter.note_snapshot_panic(panic);
                    self.replica.snapshot_failed(io.now, id);
                }
                SnapshotEvent::Panicked(ImageUse::Restore(id), mut panic) => {
                    panic.entry = Some(id.index);
                    self.lose_machine(io, panic);
                }
                SnapshotEvent::Panicked(ImageUse::Hash, panic) => {
                    warn!("cannot compare the state: {panic}")
                }
                SnapshotEvent::Panicked(ImageUse::None, _) => {
                    io.stop(Err(StopError::Panicked { thread: "snapshot" }))
                }
                SnapshotEvent::Done(done) => {
                    if let SnapshotDone::Taken(_, result) = &done {
                        self.snapshot_lacks_space =
                            matches!(result, Err(SnapshotError::Full { .. }));
                    }
                    if let Some((_, SnapshotError::Full { .. })) = done.receive_failure() {
                        self.snapshots.copies.abort_backups_of_replaced();
                    }
                    self.state.reporter.note_snapshot(&done);
                    self.backoff.report(&mut self.replica, io.now, done);
                }
                SnapshotEvent::Copied(copied) => {
                    if copied.is_last() {
                        self.snapshots.copies.note_end(copied.id);
                    }
                    self.group().copied(io, copied);
                }
                SnapshotEvent::VerdictFailed(_) => {
                    self.stored_verdict = StoredVerdict::Unknown(io.now)
                }
                SnapshotEvent::Nothing => {}
            }
        }
        if self.backoff.next_deadline().is_some() {
            self.backoff.poll(&mut self.replica, io.now);
        }
        if !self.snapshots.copies.is_empty() {
            self.remove_unused_copies(io);
        }
    }

    /// Removes the snapshots that were kept for backups, once these have ended or the disk needs the space.
    fn remove_unused_copies(&mut self, io: &mut Io) {
        if self.log_lacks_space || self.snapshot_lacks_space {
            self.snapshots.copies.abort_backups_of_replaced();
        }
        for id in self.snapshots.copies.take_unused(io.now) {
            self.queue_snapshot_work(io, Work::Remove(id));
        }
    }
}
