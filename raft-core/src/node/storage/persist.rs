//! The log lane: writes to the disk and their completions (§5.1, "persistent state"). `writes` holds back votes until
//! they are durable.
//!
//! Invariant: a driver cannot send a promise before it is durable.

use alloc::boxed::Box;
use alloc::sync::Arc;

use crate::action::{Action, Persist};
use crate::entry::{Entry, Payload};
use crate::message::{Body, DiskHealth, Session};
use crate::node::Node;
use crate::types::{Boot, Index, Member, PersistId, StorageId, Time};

impl Node {
    pub(in crate::node) fn on_persisted(&mut self, store: StorageId, boot: Boot, id: PersistId) {
        // A write that began before the store changed its identity still counts.
        let own = store == self.me().store || self.persistence.is_pending(store, id);
        if !own || boot != self.boot {
            self.diagnostics.make_mut().count_stale_completion();
            return;
        }
        if let Some(durable) = self.persistence.completed(id) {
            self.log.set_durable(durable);
        }
        self.follow_completion();
    }

    #[cold]
    pub(in crate::node) fn on_persisted_ahead(
        &mut self,
        store: StorageId,
        boot: Boot,
        id: PersistId,
    ) {
        if !self.persistence.is_pending(store, id) || boot != self.boot {
            self.diagnostics.make_mut().count_stale_completion();
            return;
        }
        // The commit index marks a loss on the disk, and is not always written ahead.
        if self.cold.rollback.is_recovering() {
            return;
        }
        if let Some(in_snapshot) = self.persistence.completed_ahead(id) {
            self.log.set_durable(in_snapshot.max(self.log.durable()));
        }
        self.follow_completion();
    }

    /// Acts on the marks and the hard state that have become durable.
    #[inline(always)]
    fn follow_completion(&mut self) {
        // A snapshot counts once it is durable, even if a later one has arrived meanwhile (S63).
        while let Some(snapshot) = self.persistence.marked() {
            self.snapshots.make_mut().note_durable(snapshot);
        }
        self.is_stall_reported = self.is_stall_reported && self.disk_stalls();
        if self.persistence.hard_state_is_durable() {
            self.count_own_vote();
        }
    }

    #[inline]
    pub(in crate::node) fn release_withheld(&mut self) {
        while let Some(envelope) = self.persistence.released() {
            // A promise for an earlier term is useless.
            if envelope.term == self.hard_state.term {
                self.outbox.push(Action::Send(envelope));
            }
        }
    }

    #[inline]
    pub(in crate::node) fn begin_persist(&mut self) {
        if self.persistence.has_unwritten(self.log.last().index) {
            self.persist_unwritten();
        }
    }

    #[inline(never)]
    fn persist_unwritten(&mut self) {
        let last = self.log.last().index;
        let limit = self.options.inflight_persists_max;
        while (self.persistence.has_room(limit) || (self.storage_full && self.has_room_when_full()))
            && self.begin_persist_from(self.persistence.next(), last) < last
        {}
    }

    #[cold]
    fn has_room_when_full(&self) -> bool {
        let issued = self.persistence.last_issued();
        let has_first_entry = self.log.term(issued) != Some(self.log.last().term);
        let limit = self.options.inflight_persists_max;
        let writes_ahead = self.cold.full_disk.applies_from_memory();
        self.persistence
            .has_room_when_full(limit, writes_ahead, has_first_entry)
    }

    /// Starts a write of as many entries as it may contain, and returns the index of the last one.
    fn begin_persist_from(&mut self, from: Index, last: Index) -> Index {
        let entries = if from <= last {
            self.persist_slice(from, last)
        } else {
            Arc::default()
        };
        let to = entries.last().map_or(last, |entry| entry.id.index);
        let write = self.persistence.begin(self.me().store, to, self.now);
        let hard_state = write.with_hard_state.then(|| {
            self.hard_state.set_stored_commit(self.commit_to_write(to));
            Box::new(*self.hard_state)
        });
        self.outbox.push(Action::Persist(Persist {
            id: write.id,
            store: self.me().store,
            boot: self.boot,
            hard_state,
            snapshot: write.mark,
            identity: write.identity,
            entries,
        }));
        to
    }

    /// Writes the commit index, because a leader contradicts committed entries, and the node halts. Without it, a restarted
    /// node would replace these entries, although it may have the only copy.
    pub(in crate::node) fn persist_commit_index(&mut self) {
        let Some(id) = self.persistence.begin_last() else {
            return;
        };
        let mut hard_state = *self.hard_state;
        // Earlier writes may still be under way, so more entries than the durable ones will be on the disk.
        hard_state.commit = self.commit_to_write(self.persistence.last_issued());
        self.outbox.push(Action::Persist(Persist {
            id,
            store: self.me().store,
            boot: self.boot,
            hard_state: Some(Box::new(hard_state)),
            snapshot: None,
            identity: None,
            entries: Arc::default(),
        }));
    }

    /// Returns the commit index for a write after which the log on disk ends at `last`.
    fn commit_to_write(&self, last: Index) -> Index {
        self.cold
            .rollback
            .commit_to_write(&self.log, self.hard_state.commit, last)
    }

    /// Returns the entries of one write. They share the memory of an append that has the same entries.
    fn persist_slice(&mut self, from: Index, to: Index) -> Arc<[Entry]> {
        let bytes_max = if self.persistence.is_whole() {
            u64::MAX
        } else {
            self.options.append_bytes_max
        };
        let entries = self.log.slice(from, to, bytes_max).0;
        if self.persistence.is_whole() {
            return entries;
        }
        let end = entries.last().map_or(to, |entry| entry.id.index);
        match self.persistence.next_mark() {
            // Entries that were applied from memory: a mark may not precede those in its snapshot.
            Some(mark) if mark > end => self.log.slice(from, mark, u64::MAX).0,
            None if self.storage_full => before_commands(entries),
            Some(_) | None => entries,
        }
    }

    /// Sends a message once the current term and vote are durable.
    pub(in crate::node) fn send_when_durable(&mut self, to: Member, session: Session, body: Body) {
        let envelope = self.envelope(to, session, body);
        if let Some(envelope) = self.persistence.withhold(envelope) {
            self.outbox.push(Action::Send(envelope));
        }
    }

    /// Returns whether further entries are refused, because too many wait for the disk.
    #[inline]
    pub(in crate::node) fn has_too_much_to_write(&self) -> bool {
        self.is_throttled || self.log.undurable_bytes() >= self.options.undurable_bytes_max
    }

    /// Returns whether a write has been pending for at least `Options::disk_stall_timeout`, and not for lack of space.
    #[inline]
    pub(in crate::node) fn disk_stalls(&self) -> bool {
        let since = self
            .persistence
            .waits_since()
            .filter(|_| !self.storage_full);
        since.is_some_and(|since| since + self.options.disk_stall_timeout <= self.now)
    }

    /// Returns when the pending write will count as stalled; `None` once that was reported.
    #[inline]
    pub(in crate::node) fn stall_deadline(&self) -> Option<Time> {
        let since = self.persistence.waits_since()?;
        (!self.is_stall_reported && !self.storage_full)
            .then(|| since + self.options.disk_stall_timeout)
    }

    #[inline]
    pub(in crate::node) fn disk_health(&self) -> DiskHealth {
        if self.storage_full {
            DiskHealth::Full
        } else if self.disk_stalls() {
            DiskHealth::Stalled
        } else {
            DiskHealth::Healthy
        }
    }
}

/// Returns the entries before the first command, or all if there are none. A full disk still has space for those.
fn before_commands(entries: Arc<[Entry]>) -> Arc<[Entry]> {
    let is_command = |entry: &Entry| matches!(entry.payload, Payload::Command(_));
    match entries.iter().position(is_command) {
        Some(0) | None => entries,
        Some(count) => entries[..count].into(),
    }
}
