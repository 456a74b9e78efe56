//! Work on snapshot files, and its results.

use raft_core::EntryId;
use raft_core::engine::Job;
use raft_core::replica::SnapshotDone;
use raft_core::wal::SnapshotError;
use tracing::warn;

use super::Single;
use crate::error::StopError;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::LostSnapshot;
use crate::storage::copies::BackupWork;
use crate::storage::snapshots::{SnapshotEvent, Work};

const PANICKED: StopError = StopError::Panicked { thread: "snapshot" };

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    pub(super) fn queue_snapshot_work(&mut self, io: &mut Io, work: Work<Job<S>>) {
        if !self.snapshots.queue(io.now, work) {
            io.stop(Err(PANICKED));
        }
    }

    /// Passes events of the snapshot threads to the engine.
    pub(super) fn take_snapshot_events(&mut self, io: &mut Io) {
        while let Some(event) = self.snapshots.events.take() {
            match event {
                SnapshotEvent::Panicked(_) => io.stop(Err(PANICKED)),
                SnapshotEvent::Done(completion) => {
                    if let Some(done) = completion.of_snapshots() {
                        self.note_result(done);
                    }
                    self.engine.complete(io.now, completion);
                }
                SnapshotEvent::Copied(copied) => {
                    if copied.is_last() {
                        self.snapshots.copies.note_end(copied.id);
                    }
                    if let Err(error) = &copied.part {
                        self.note_damage(copied.id, error);
                    }
                    self.group().copied(io, copied);
                }
            }
        }
        if !self.snapshots.copies.is_empty() {
            self.remove_unused_copies(io);
        }
    }

    /// Notes the result of a job for the status, and for the backups that take space.
    fn note_result(&mut self, done: &SnapshotDone<S::Image>) {
        let latest = self.engine.replica().status().snapshot;
        self.state.reporter.note_snapshot(done);
        if let SnapshotDone::Taken(_, result) = done {
            self.snapshot_lacks_space = matches!(result, Err(SnapshotError::Full { .. }));
        } else if let Some((_, SnapshotError::Full { .. })) = done.receive_failure() {
            self.snapshots.copies.abort_backups_of_replaced();
        } else if let SnapshotDone::Read(read, Err(error)) = done {
            self.note_damage(read.id, error);
        } else if let SnapshotDone::Checked(id, result) = done
            && latest == Some(*id)
            && self.state.reporter.note_check(*id, result)
            && let Err(error) = result
        {
            warn!(%error, "the latest snapshot of this node was deleted or moved; taking another one after the next write");
        }
    }

    /// Notes if a peer or a backup has met damage in the latest snapshot. The replica learns of it by itself.
    fn note_damage(&mut self, id: EntryId, error: &SnapshotError) {
        let is_latest = self.engine.replica().status().snapshot == Some(id);
        if is_latest && matches!(error, SnapshotError::Damaged { .. }) {
            let error = error.clone();
            self.state.reporter.lost_snapshot = Some(LostSnapshot { id, error });
        }
    }

    /// Removes the snapshots that were kept for backups, once these have ended or the disk needs the space.
    fn remove_unused_copies(&mut self, io: &mut Io) {
        if self.log_lacks_space || self.snapshot_lacks_space {
            self.snapshots.copies.abort_backups_of_replaced();
        }
        for id in self.snapshots.copies.take_unused(io.now) {
            self.queue_snapshot_work(io, Work::Backup(BackupWork::Remove(id)));
        }
    }
}
