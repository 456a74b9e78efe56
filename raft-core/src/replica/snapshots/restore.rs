//! Restoring the state machine from a snapshot, and repeating that after an error of a disk.
//!
//! Invariant: the state machine is replaced only by an image that was read and verified completely.
//! Only a damaged or unknown snapshot halts the node, and only if it has no later one.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::event::Input;
use crate::primitives::{EntryId, Index, Span, Time};
use crate::replica::apply::executor::Loaded;
use crate::replica::{Output, Replica, SnapshotJob, StateMachine};
use crate::snapshot::SnapshotMeta;
use crate::state::replica_image::ReplicaImage;

/// The longest pause between two attempts, in election timeouts.
const PAUSE_TIMEOUTS_MAX: u64 = 20;

/// A snapshot that is being restored.
#[derive(Clone, Debug)]
pub(super) struct Restore {
    snapshot: SnapshotMeta,
    began: Time,
    /// The time of the first failure, if there was one.
    failing_since: Option<Time>,
    /// The pause after the latest failure, and its end. No attempt runs until then.
    pause: Span,
    retry_at: Option<Time>,
}

impl Restore {
    pub(super) const fn id(&self) -> EntryId {
        self.snapshot.id
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.failing_since.is_some()
    }

    pub(super) const fn retry_at(&self) -> Option<Time> {
        self.retry_at
    }
}

impl<S: StateMachine> Replica<S> {
    /// Replaces the state machine by the snapshot of `SnapshotJob::Restore`, which was read
    /// and verified completely.
    pub(crate) fn restored(&mut self, at: Time, id: EntryId, image: ReplicaImage<S::Image>) {
        self.now = self.now.max(at);
        let restore = self.snapshots.restore.as_deref();
        let Some(restore) = restore.filter(|restore| restore.id() == id) else {
            return;
        };
        assert!(
            id.index > self.applied,
            "a restored snapshot is newer than the state machine"
        );
        if self.known_versions().cover(image.replica.agreed) {
            let snapshot = restore.snapshot.clone();
            self.restore(id, Some(Loaded { snapshot, image }));
        } else {
            self.node.halt_as_outdated(image.replica.agreed);
        }
    }

    /// Reports that the snapshot of `SnapshotJob::Restore` is missing or damaged. The node
    /// halts, because the entries before it are no longer in the log, unless it has received a
    /// later snapshot meanwhile.
    pub(crate) fn restore_failed(&mut self, at: Time, id: EntryId) {
        self.now = self.now.max(at);
        if self.snapshots.restoring() == Some(id) && !self.skip_outdated_restore() {
            self.tell(Input::SnapshotDamaged { id });
        }
    }

    /// Reports that the snapshot of `SnapshotJob::Restore` could not be loaded because of an
    /// [error that may pass](crate::wal::SnapshotError::may_pass).
    ///
    /// The replica repeats that output after a pause, which grows from two heartbeat intervals to
    /// 20 election timeouts. After `catch_up_timeout`, it also asks its leader for a later
    /// snapshot, and restores that instead. Meanwhile the node votes and stores entries, but does
    /// not serve.
    pub(crate) fn retry_restore(&mut self, at: Time, id: EntryId) {
        self.now = self.now.max(at);
        let options = &self.options;
        let restore = self.snapshots.restore.as_deref_mut();
        let Some(restore) = restore.filter(|restore| restore.id() == id) else {
            return;
        };
        let shortest = options.heartbeat_interval.times(2);
        let longest = options.election_timeout.times(PAUSE_TIMEOUTS_MAX);
        restore.pause = restore.pause.times(2).clamp(shortest, longest);
        restore.retry_at = Some(self.now + restore.pause);

        let since = *restore.failing_since.get_or_insert(self.now);
        if self.now >= since + options.catch_up_timeout {
            // The node asks for a later snapshot, and a leader that waits to promote it gives up.
            self.node.note_restore_fails();
        }
    }

    /// Returns whether a restore runs, and has not outlasted the time for which a leader waits. Its
    /// call of the state machine may last as long as one that hangs.
    pub(crate) fn is_restoring_in_time(&self) -> bool {
        let restore = self.snapshots.restore.as_deref();
        restore.is_some_and(|restore| self.now < restore.began + self.options.load_timeout())
    }

    /// Handles an intact snapshot whose image is not of this program's types.
    pub(super) fn restore_undecodable(&mut self, id: EntryId) {
        if self.snapshots.restoring() == Some(id) && !self.skip_outdated_restore() {
            self.node.halt_at_snapshot(id);
        }
    }

    pub(in crate::replica) fn begin_restore(
        &mut self,
        snapshot: SnapshotMeta,
        outputs: &mut Vec<Output<S>>,
    ) {
        let id = snapshot.id;
        if id.index <= self.durable.holds() {
            // The machine's own store already contains the snapshot's entries.
            self.restore(id, None);
            self.answer_applied(outputs);
            return;
        }
        self.snapshots.restore = Some(Box::new(Restore {
            snapshot: snapshot.clone(),
            began: self.now,
            failing_since: None,
            pause: Span(0),
            retry_at: None,
        }));
        outputs.push(Output::Job(SnapshotJob::Restore(snapshot.id)));
    }

    /// Continues after a failed attempt: with a later snapshot at once, or else after the pause.
    pub(in crate::replica) fn resume_restore(&mut self, outputs: &mut Vec<Output<S>>) {
        let Some(retry_at) = self.snapshots.restore_retry_at() else {
            return;
        };
        if !self.skip_outdated_restore()
            && retry_at <= self.now
            && let Some(restore) = &mut self.snapshots.restore
        {
            restore.retry_at = None;
            let snapshot = restore.snapshot.clone();
            outputs.push(Output::Job(SnapshotJob::Restore(snapshot.id)));
        }
    }

    /// Records that the state machine has the contents of a snapshot.
    pub(in crate::replica) fn restored_to(&mut self, id: EntryId) {
        // Otherwise the machine's own store had the entries, and nothing was replaced.
        if self.snapshots.restoring() == Some(id) {
            // The first snapshot of a boot may be this node's own.
            if self.applied > Index(0) {
                self.state_replaced(id.index);
            }
            self.snapshots.restore = None;
            self.snapshots.bytes = 0;
        }
        self.uses_clock = true;
        self.applied = id.index;
        self.forget_events();
        self.note_agreed(None);
        self.tell(Input::SnapshotRestored { id });
    }

    /// Restores a snapshot, now or with the next task.
    fn restore(&mut self, id: EntryId, loaded: Option<Loaded<S::Image>>) {
        let now = self.now;
        if let Some(executor) = self.at_hand() {
            executor.now = now;
            executor.restore(id, loaded);
            self.restored_to(id);
        } else {
            self.calls.images().restore = Some((id, loaded));
        }
    }

    /// Gives up a restore that has failed, if the node has installed a later snapshot since.
    /// Returns whether it did.
    fn skip_outdated_restore(&mut self) -> bool {
        let is_outdated = self.node.status().restoring != self.snapshots.restoring();
        if is_outdated {
            self.snapshots.restore = None;
            self.node.skip_restore();
        }
        is_outdated
    }
}
