//! Work on snapshot files, and its results.

use raft_core::replica::SnapshotDone;
use raft_core::wal::SnapshotError;
use raft_core::{EntryId, Span};
use tracing::warn;

use super::Single;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::LostSnapshot;
use crate::storage::snapshots::{ImageUse, SnapshotEvent, Work};
use crate::storage::verdict::StoredVerdict;
use crate::types::error::StopError;

/// The interval at which a server looks for the file of its latest snapshot.
const CHECK_INTERVAL: Span = Span::from_millis(1_000);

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
                    if let SnapshotDone::Read(read, Err(error)) = &done {
                        self.note_damage(read.id, error);
                    }
                    self.state.reporter.note_snapshot(&done);
                    self.backoff.report(&mut self.replica, io.now, done);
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
                SnapshotEvent::VerdictFailed(_) => {
                    self.stored_verdict = StoredVerdict::Unknown(io.now)
                }
                SnapshotEvent::FormationStored(result) => self.on_formation_stored(io, result),
                SnapshotEvent::Checked(id, result) => self.on_checked(io, id, result),
                SnapshotEvent::Nothing => {}
            }
        }
        if self.backoff.next_deadline().is_some() {
            self.backoff.poll(&mut self.replica, io.now);
        }
        if !self.snapshots.copies.is_empty() {
            self.remove_unused_copies(io);
        }
        if self.check_snapshot_at.is_some_and(|due| due <= io.now) {
            self.check_snapshot(io);
        }
    }

    /// Looks for the file of the latest snapshot. Otherwise only the next start might need it, and would fail.
    fn check_snapshot(&mut self, io: &mut Io) {
        self.check_snapshot_at = None;
        let has_data_folder = io.recorder.is_running();
        if !has_data_folder {
            return;
        }
        match self.replica.status().snapshot {
            Some(id) => self.queue_snapshot_work(io, Work::Check(id)),
            None => self.check_snapshot_at = Some(io.now + CHECK_INTERVAL),
        }
    }

    /// Replaces the latest snapshot if its file is gone.
    fn on_checked(&mut self, io: &Io, id: EntryId, result: Result<(), SnapshotError>) {
        self.check_snapshot_at = Some(io.now + CHECK_INTERVAL);
        // A later snapshot may have replaced it meanwhile.
        if self.replica.status().snapshot != Some(id) {
            return;
        }
        let lost = &mut self.state.reporter.lost_snapshot;
        let is_known = lost.as_ref().is_some_and(|lost| lost.id == id);
        match result {
            // A file that was moved away may be back.
            Ok(()) => {
                drop(lost.take_if(|lost| matches!(lost.error, SnapshotError::Missing { .. })))
            }
            Err(error @ SnapshotError::Missing { .. }) if !is_known => {
                warn!(%error, "the latest snapshot of this node was deleted or moved; taking another one after the next write");
                *lost = Some(LostSnapshot { id, error });
                self.replica.snapshot_damaged(io.now, id);
            }
            // Other errors, such as too many open files, say nothing about the file.
            Err(_) => {}
        }
    }

    /// Notes if a peer or a backup has met damage in the latest snapshot. The replica learns of it by itself.
    fn note_damage(&mut self, id: EntryId, error: &SnapshotError) {
        let is_latest = self.replica.status().snapshot == Some(id);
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
            self.queue_snapshot_work(io, Work::Remove(id));
        }
    }
}
