//! Proposals: from the request to its outcome (P3), and the quotas for which a leader refuses them.
//!
//! Invariant: a proposal is rejected only if its entry was never appended and never will be. If
//! that cannot be known, the outcome is reported as unknown.

use bytes::Bytes;

use crate::action::{Outcome, Quota, Rejection};
use crate::entry::{OVERHEAD_BYTES, Payload};
use crate::log::raft_log::RaftLog;
use crate::node::Node;
use crate::node::requests::proposal_queue::{Decided, ProposalQueue};
use crate::options::Options;
use crate::primitives::{EntryId, RequestId, Term, Time};

use super::outgoing::Unsent;
use super::table::Stage;

/// Proposals of this node with a known log position, by that position, with their deadlines.
pub(in crate::node) type Appended = ProposalQueue<(RequestId, Time)>;

impl Appended {
    /// Returns when the first proposal expires. The deadlines follow the order of the positions,
    /// except after late replies of earlier leaders. Those proposals expire slightly late.
    #[inline]
    pub(in crate::node) fn deadline(&self) -> Option<Time> {
        self.first().map(|(_, (_, deadline))| deadline)
    }

    /// Returns whether the committed log may decide the first proposal. No entry has a later term
    /// than the current one, so a proposal of that term stays undecided until its index is
    /// committed.
    #[inline(always)]
    fn may_be_decided(&self, term: Term, log: &RaftLog) -> bool {
        self.first()
            .is_some_and(|(first, _)| first.term != term || first.index <= log.commit_index)
    }

    /// Removes the next proposal that the committed log decides, and returns it with its outcome.
    #[inline(always)]
    fn next_decided(&mut self, committed: EntryId, log: &RaftLog) -> Option<(RequestId, Outcome)> {
        if let Some(((request, _), id)) = self.committed(committed) {
            return Some((request, Outcome::Committed(id)));
        }
        let ((request, _), id, decided) =
            self.decided(committed, log.base(), |index| log.term(index))?;
        let outcome = match decided {
            Decided::Committed => Outcome::Committed(id),
            Decided::Superseded => Outcome::Superseded(id),
            Decided::Unknown => Outcome::Unknown,
        };
        Some((request, outcome))
    }
}

impl Node {
    pub(in crate::node) fn on_propose(&mut self, request: RequestId, command: Bytes) {
        if !self.has_room_for(request) {
            return;
        }
        if let Some(rejection) = too_large(&command, &self.options) {
            self.report_outcome(request, Outcome::Rejected(rejection));
            return;
        }
        // Queue the proposal behind those that already wait. During a leadership transfer it waits,
        // too, for the next leader. But a leader without disk space refuses it immediately, because
        // the next leader may have space.
        let waits =
            self.cold.outgoing.has_proposals() || (self.role.hands_over() && !self.disk.is_full());
        if self.role.is_leader() && !waits {
            self.append_proposal(request, command, self.now + self.options.request_timeout);
        } else if let Some(ticket) = self.admit(request, Stage::Waiting) {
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
        if let Some(rejection) = too_large(&command, &self.options) {
            self.report_outcome(request, Outcome::Rejected(rejection));
        } else if expected != found {
            let rejection = Rejection::OtherTerm { expected, found };
            self.report_outcome(request, Outcome::Rejected(rejection));
        } else if !self.role.is_leader() {
            self.report_outcome(request, self.role.not_leader());
        } else {
            // Earlier proposals come first.
            self.flush_proposals();
            self.append_proposal(request, command, self.now + self.options.request_timeout);
        }
    }

    /// Appends a proposal of this leader's own caller, or refuses it.
    pub(super) fn append_proposal(&mut self, request: RequestId, command: Bytes, deadline: Time) {
        if let Some(refused) = self.quota_for(&command) {
            self.report_outcome(request, Outcome::Rejected(refused));
            return;
        }
        if let Some(counters) = &mut self.counters {
            // Without `counters`, this node has forwarded no proposals that an earlier leader could
            // return.
            counters.numbers.note_handed_in(self.hard_state.term);
        }
        let id = self.append_own(Payload::Command(command));
        self.appended.push(id, (request, deadline));
    }

    /// Appends a command without a request, if this node leads and its quotas allow that.
    pub(crate) fn append_unasked(&mut self, at: Time, command: Bytes) -> Option<EntryId> {
        if self.cold.halted.is_some() || !self.role.is_leader() {
            return None;
        }
        self.now = self.now.max(at);
        if self.quota_for(&command).is_some() {
            return None;
        }
        Some(self.append_own(Payload::Command(command)))
    }

    /// Returns why a leader cannot accept this command, if so. While nothing is uncommitted, the
    /// quota for uncommitted bytes allows any size.
    pub(in crate::node) fn quota_for(&self, command: &Bytes) -> Option<Rejection> {
        let leader = self.role.as_leader()?;
        // During a transfer, report the transfer even if the disk is full: the next leader may have
        // space.
        if self.role.hands_over() {
            return Some(Rejection::Transferring);
        }
        if self.disk.is_full() || leader.lacks_space {
            return Some(Rejection::StorageFull);
        }
        if self.disk.has_backlog(&self.log, &self.options) {
            return Some(Rejection::Busy(Quota::UndurableBytes));
        }
        let uncommitted = leader.uncommitted_bytes;
        let wanted = uncommitted.saturating_add(command.len() as u64 + OVERHEAD_BYTES);
        let is_too_much =
            wanted > self.options.uncommitted_bytes_max || self.cold.is_uncommitted_limited;
        (uncommitted > 0 && is_too_much).then_some(Rejection::Busy(Quota::UncommittedBytes))
    }

    /// Resolves the proposals that the committed log decides.
    #[inline(always)]
    pub(in crate::node) fn resolve_decided(&mut self) {
        let term = self.hard_state.term;
        if self.appended.may_be_decided(term, &self.log)
            && let Some(committed) = self.log.id(self.log.commit_index)
        {
            while self.appended.may_be_decided(term, &self.log)
                && let Some((request, outcome)) = self.appended.next_decided(committed, &self.log)
            {
                self.report_outcome(request, outcome);
            }
        }
    }
}

/// Returns the rejection of a command above the limit.
pub(super) fn too_large(command: &Bytes, options: &Options) -> Option<Rejection> {
    let bytes = command.len() as u64;
    let limit = options.command_bytes_max;
    (bytes > limit).then_some(Rejection::TooLarge { bytes, limit })
}
