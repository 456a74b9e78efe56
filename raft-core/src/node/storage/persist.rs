//! The log lane: writes to the disk and their completions (§5.1, "persistent state"). `Persistence`
//! holds back votes until they are durable.
//!
//! Invariant: a driver cannot send a promise before it is durable.

use alloc::boxed::Box;
use alloc::sync::Arc;

use crate::action::{Action, Persist};
use crate::entry::{Entry, Payload};
use crate::message::{Body, DiskHealth, Session};
use crate::node::Node;
use crate::primitives::{Boot, Index, Member, PersistId, StorageId};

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
        self.disk
            .note_completion(&self.persistence, self.now, &self.options);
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

    /// Starts as many writes as the lane has room for.
    #[inline(never)]
    pub(in crate::node) fn begin_persist(&mut self) {
        let last = self.log.last().index;
        let limit = self.options.inflight_persists_max;
        while (self.persistence.has_room(limit)
            || (self.disk.is_full()
                && self
                    .cold
                    .full_disk
                    .admits_write(&self.persistence, &self.log, limit)))
            && self.begin_persist_from(self.persistence.next(), last) < last
        {}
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
            let commit = self
                .cold
                .rollback
                .commit_to_write(&self.log, &self.hard_state, to);
            self.hard_state.set_stored_commit(commit);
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

    /// Returns the entries of one write. They share the memory of an append that has the same
    /// entries.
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
        let entries = without_later_commands(entries);
        let end = entries.last().map_or(to, |entry| entry.id.index);
        match self.persistence.next_mark() {
            // Entries that were applied from memory: a mark may not precede those in its snapshot.
            Some(mark) if mark > end => self.log.slice(from, mark, u64::MAX).0,
            Some(_) | None => entries,
        }
    }

    /// Writes the commit index, because a leader contradicts committed entries, and the node halts.
    /// Without it, a restarted node would replace these entries, although it may have the only
    /// copy.
    pub(in crate::node) fn persist_commit_index(&mut self) {
        let Some(id) = self.persistence.begin_last() else {
            return;
        };
        let mut hard_state = *self.hard_state;
        // Earlier writes may still be under way, so more entries than the durable ones will be on
        // the disk.
        let last = self.persistence.last_issued();
        hard_state.commit = self
            .cold
            .rollback
            .commit_to_write(&self.log, &hard_state, last);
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

    /// Sends a message once the current term and vote are durable.
    pub(in crate::node) fn send_when_durable(&mut self, to: Member, session: Session, body: Body) {
        let envelope = self.envelope(to, session, body);
        if let Some(envelope) = self.persistence.withhold(envelope) {
            self.outbox.push(Action::Send(envelope));
        }
    }

    #[inline]
    pub(in crate::node) fn disk_health(&self) -> DiskHealth {
        self.disk.health(&self.persistence, self.now, &self.options)
    }
}

/// Cuts the entries of a write before a command that follows another kind of entry.
///
/// A full disk has space for a leader's first entry, but maybe not for the commands behind it. The
/// node learns that its disk is full only when a write fails, so the cut cannot wait for that.
#[inline]
fn without_later_commands(entries: Arc<[Entry]>) -> Arc<[Entry]> {
    let is_command = |entry: &Entry| matches!(entry.payload, Payload::Command(_));
    let is_cut = |pair: &[Entry]| !is_command(&pair[0]) && is_command(&pair[1]);
    match entries.windows(2).position(is_cut) {
        Some(last) => entries[..=last].into(),
        None => entries,
    }
}
