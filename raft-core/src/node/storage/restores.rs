//! The snapshots from which the state machine still has to be restored.
//!
//! Invariant: one restore runs at a time, and only from a snapshot whose mark is durable (S62).

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::primitives::{EntryId, Index};
use crate::snapshot::SnapshotMeta;

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Restores {
    /// The snapshot to restore next, not passed to the state machine yet.
    next: Option<Box<SnapshotMeta>>,
    running: Option<EntryId>,
    /// Whether the attempts to restore the running one have failed for some time.
    keeps_failing: bool,
}

impl Restores {
    pub(in crate::node) const NONE: Self = Self {
        next: None,
        running: None,
        keeps_failing: false,
    };

    /// Returns the snapshot that the state machine still has to restore; the latest if there are
    /// two.
    #[inline]
    pub(in crate::node) fn pending(&self) -> Option<EntryId> {
        self.next.as_ref().map(|next| next.id).or(self.running)
    }

    /// Returns the snapshot that the state machine is restoring.
    #[inline]
    pub(in crate::node) const fn running(&self) -> Option<EntryId> {
        self.running
    }

    /// Returns the snapshot of the running restore, if that keeps failing.
    pub(in crate::node) fn failing(&self) -> Option<EntryId> {
        self.running.filter(|_| self.keeps_failing)
    }

    pub(in crate::node) const fn note_failures(&mut self) {
        self.keeps_failing = self.running.is_some();
    }

    /// Returns the entry that another snapshot has to contain, if the running restore keeps failing
    /// and no later one waits.
    pub(crate) fn wanted_replacement(&self) -> Option<EntryId> {
        let failing = self.failing().filter(|_| self.next.is_none())?;
        Some(EntryId {
            index: failing.index.next(),
            ..failing
        })
    }

    /// Gives up the running restore if a later snapshot can take its place. Returns whether it did.
    pub(in crate::node) fn skip(&mut self) -> bool {
        self.next.is_some() && self.running.is_some_and(|running| self.complete(running))
    }

    /// Schedules a snapshot, in place of any other that has not begun.
    pub(in crate::node) fn schedule(&mut self, snapshot: SnapshotMeta) {
        self.next = Some(Box::new(snapshot));
    }

    /// Returns the snapshot whose restore begins now, if the log is durable up to this index.
    #[cold]
    pub(super) fn begin(&mut self, durable: Index) -> Option<SnapshotMeta> {
        let is_idle = self.running.is_none();
        let snapshot = self
            .next
            .take_if(|next| is_idle && next.id.index <= durable)?;
        self.running = Some(snapshot.id);
        Some(*snapshot)
    }

    /// Records the end of a restore, and returns whether it is the running one.
    pub(super) fn complete(&mut self, id: EntryId) -> bool {
        let has_ended = self.running.take_if(|running| *running == id).is_some();
        self.keeps_failing &= !has_ended;
        has_ended
    }
}
