//! Proposals: from the request to its outcome (P3), and the quotas for which a leader refuses them.
//!
//! Invariant: a proposal is rejected only if its entry was never appended and never will be. If that cannot be known,
//! the outcome is reported as unknown.

use bytes::Bytes;

use crate::action::{Outcome, Quota, Rejection};
use crate::entry::{OVERHEAD_BYTES, Payload};
use crate::node::Node;
use crate::types::{EntryId, RequestId, Term, Time};

use super::outgoing::{Kind, Unsent};
use super::table::Standing;

impl Node {
    pub(in crate::node) fn on_propose(&mut self, request: RequestId, command: Bytes) {
        if !self.has_room_for(request) {
            return;
        }
        if let Some(rejection) = self.command_too_large(&command) {
            self.report_outcome(request, Outcome::Rejected(rejection));
            return;
        }
        // Queue the proposal behind those that already wait. During a leadership transfer it waits, too, for the next
        // leader. But a leader without disk space refuses it immediately, because the next leader may have space.
        let waits = self.is_forward_waiting() || (self.role.hands_over() && !self.storage_full);
        if self.role.is_leader() && !waits {
            self.append_proposal(request, command, self.request_deadline());
        } else if let Some(ticket) = self.admit(request, Standing::Waiting) {
            self.cold
                .make_mut()
                .outgoing
                .push(Unsent { ticket, command });
        }
    }

    /// Appends a proposal now or refuses it: one that waits could reach the leader of another term.
    pub(in crate::node) fn on_propose_in_term(
        &mut self,
        request: RequestId,
        term: Term,
        command: Bytes,
    ) {
        if !self.has_room_for(request) {
            return;
        }
        let expected = term;
        let found = self.hard_state.term;
        if let Some(rejection) = self.command_too_large(&command) {
            self.report_outcome(request, Outcome::Rejected(rejection));
        } else if expected != found {
            let rejection = Rejection::OtherTerm { expected, found };
            self.report_outcome(request, Outcome::Rejected(rejection));
        } else if !self.role.is_leader() {
            self.report_outcome(request, self.not_leader());
        } else {
            // Earlier proposals come first.
            self.flush_forwards();
            self.append_proposal(request, command, self.request_deadline());
        }
    }

    /// Appends a proposal of this leader's own caller, or refuses it.
    pub(super) fn append_proposal(&mut self, request: RequestId, command: Bytes, deadline: Time) {
        if let Some(refused) = self.quota_for(command.len() as u64) {
            self.report_outcome(request, Outcome::Rejected(refused));
            return;
        }
        if let Some(counters) = &mut self.counters {
            // Without `counters`, this node has forwarded no proposals that an earlier leader could return.
            counters.handed_in = self.hard_state.term;
        }
        let id = self.append_own(Payload::Command(command));
        self.track_proposal(id, request, deadline);
    }

    /// Appends a command without a request, if this node leads and its quotas allow that.
    pub(crate) fn append_unasked(&mut self, at: Time, command: Bytes) -> Option<EntryId> {
        if self.cold.halted.is_some() || !self.role.is_leader() {
            return None;
        }
        self.now = self.now.max(at);
        if self.quota_for(command.len() as u64).is_some() {
            return None;
        }
        Some(self.append_own(Payload::Command(command)))
    }

    /// Returns why a leader cannot accept a command of this size, if so. While nothing is uncommitted, the quota for
    /// uncommitted bytes allows any size.
    pub(super) fn quota_for(&self, bytes: u64) -> Option<Rejection> {
        let leader = self.role.as_leader()?;
        // During a transfer, report the transfer even if the disk is full: the next leader may have space.
        let transferring = self.role.hands_over().then_some(Rejection::Transferring);
        if transferring.is_some() {
            return transferring;
        }
        if self.storage_full || leader.lacks_space {
            return Some(Rejection::StorageFull);
        }
        if self.has_too_much_to_write() {
            return Some(Rejection::Busy(Quota::UndurableBytes));
        }
        let uncommitted = leader.uncommitted_bytes;
        let wanted = uncommitted.saturating_add(bytes + OVERHEAD_BYTES);
        let is_too_much =
            wanted > self.options.uncommitted_bytes_max || self.cold.is_uncommitted_limited;
        (uncommitted > 0 && is_too_much).then_some(Rejection::Busy(Quota::UncommittedBytes))
    }

    /// Returns the size of the entries that a leader cannot evict before they are committed.
    #[inline]
    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        match self.role.as_leader() {
            // The entries of earlier terms are not counted one by one.
            Some(leader) if self.log.commit_index < leader.noop => self.log.tail_bytes(),
            Some(leader) => leader.uncommitted_bytes,
            None => 0,
        }
    }

    /// Resolves the proposals that the committed log decides.
    #[inline(always)]
    pub(in crate::node) fn resolve_decided(&mut self) {
        if self.is_first_decided() {
            self.resolve_first();
        }
    }

    /// Returns whether the committed log may decide the first proposal. No entry has a later term than the current one,
    /// so a proposal of the current term stays undecided until its index is committed.
    #[inline(always)]
    fn is_first_decided(&self) -> bool {
        self.first_appended().is_some_and(|first| {
            first.term != self.hard_state.term || first.index <= self.log.commit_index
        })
    }

    #[inline(always)]
    fn resolve_first(&mut self) {
        let Some(committed) = self.log.id(self.log.commit_index) else {
            return;
        };
        while self.is_first_decided()
            && let Some((request, outcome)) = self.next_decided(committed)
        {
            self.report_outcome(request, outcome);
        }
    }

    /// Handles pending requests when a new leader is known. Reads that an earlier leader received are repeated. All
    /// other requests wait only briefly for replies that may still arrive.
    pub(in crate::node) fn redirect_requests(&mut self) {
        let term = self.hard_state.term;
        let timeout = self.options.election_timeout;
        self.shorten(Kind::Proposals, term, timeout);
        self.shorten(Kind::Control, term, timeout);
        self.ask_reads_again(term);
        self.follow_orders_to_lead();
    }
}
