//! Carries out the decisions on full disks.
//!
//! Read first: `full_disks.rs`, which makes them.

use crate::action::Action;
use crate::entry::Entry;
use crate::message::{Body, DiskHealth, Session};
use crate::node::Node;
use crate::primitives::{EntryId, Member, Term};

use super::full_disks::{UnstoredEntries, voters_lack_space};

impl Node {
    /// Handles the report that a write has no space: makes room, tells the other members, and hands
    /// leadership over if that helps.
    pub(in crate::node) fn on_storage_full(&mut self) {
        self.disk.set_full(true);
        self.make_room();
        self.report_full_disk();
        self.check_fitness();
    }

    pub(in crate::node) fn on_storage_available(&mut self) {
        self.disk.set_full(false);
        if let Some(cold) = self.cold.existing_mut()
            && cold.full_disk.end()
        {
            self.send_disk_report(DiskHealth::Healthy);
        }
    }

    pub(in crate::node) fn on_apply_from_memory(&mut self) {
        let full_disk = &mut self.cold.make_mut().full_disk;
        full_disk.apply_from_memory(self.disk.is_full());
    }

    /// Returns for how many entries of an append this follower has room.
    #[inline(always)]
    pub(in crate::node) fn room_for_entries(&self, previous: EntryId, entries: &[Entry]) -> usize {
        let has_backlog = self.disk.has_backlog(&self.log, &self.options);
        if !self.disk.is_full() {
            return if has_backlog { 0 } else { entries.len() };
        }
        let full_disk = &self.cold.full_disk;
        full_disk.accepts(self.hard_state.term, previous, entries, has_backlog)
    }

    pub(crate) fn unstored_entries(&self) -> UnstoredEntries<'_> {
        UnstoredEntries::new(&self.log, &self.persistence, self.disk.is_full())
    }

    /// Drops the [`UnstoredEntries`] after `kept`.
    pub(in crate::node) fn drop_entries_after(&mut self, kept: EntryId) {
        if kept < self.log.last() {
            self.truncate(kept.index.next());
            // Their writes were issued, and may still reach the disk.
            self.persistence.dropped();
        }
    }

    /// Tells the other members that the disk of this node is full, once in each election timeout.
    pub(in crate::node) fn report_full_disk(&mut self) {
        let interval = self.options.election_timeout;
        if self.disk.is_full()
            && self
                .cold
                .make_mut()
                .full_disk
                .take_due_report(self.now, interval)
        {
            self.send_disk_report(DiskHealth::Full);
        }
    }

    /// Sends the state of the disk to the other members. A node that is no member sends nothing.
    fn send_disk_report(&mut self, disk: DiskHealth) {
        let me = self.me();
        let mut receivers = self.log.configuration().members();
        if !receivers.remove(&me) {
            return;
        }
        // The leader learns it from the replies to its heartbeats.
        if let Some(leader) = self.leader() {
            receivers.remove(&leader);
        }
        for receiver in receivers {
            let mut envelope =
                self.envelope(receiver, Session::default(), Body::DiskReport { disk });
            // The report must not change the receiver's term.
            envelope.term = Term(0);
            self.outbox.push(Action::Send(envelope));
        }
    }

    #[cold]
    pub(in crate::node) fn on_disk_report(&mut self, from: Member, disk: DiskHealth) {
        // Only members are recorded, so that memory stays bounded.
        let is_full = disk == DiskHealth::Full && self.log.configuration().contains(from);
        let diagnostics = self.diagnostics.make_mut();
        diagnostics.note_disk(from, is_full, self.now, self.options.election_timeout);
    }

    /// Updates whether this leader refuses proposals, after a change of its peers or their disks.
    #[cold]
    pub(in crate::node) fn count_full_disks(&mut self) {
        let lacks_space = self.leader_view().is_some_and(voters_lack_space);
        if let Some(leader) = self.role.as_leader_mut() {
            leader.lacks_space = lacks_space;
        }
    }
}
