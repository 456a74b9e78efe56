//! Forwarding at the sender: proposals go to the leader, wait for the next one, or are refused.
//!
//! Read first: `leader_wait.rs`, which chooses among these. `repetition.rs` decides on lost
//! messages, and `forwarded.rs` has the leader's side.
//!
//! Invariant: a proposal that was not sent to a leader was never appended, so it can be sent to any
//! leader, or be refused. Proposals wait in order of arrival. Those that a leader returns are
//! queued before all others or refused, so that no proposal overtakes an earlier one. Each reply
//! belongs to exactly one message.

use alloc::vec::Vec;

use crate::action::{Outcome, Quota, Refusal, Rejection};
use crate::codec::session::{ForwardExchange, Forwarder};
use crate::message::{Body, Envelope, ForwardOutcome};
use crate::node::Node;
use crate::primitives::{EntryId, Index, Member, Span, Term};

use super::leader_wait::Route;
use super::outgoing::{Kind, Sent, Unsent};
use super::repetition::Receipt;
use super::table::Stage;

impl Node {
    /// Returns the way of requests from this node, which does not lead.
    pub(super) fn route(&self, kind: Kind) -> Route {
        // Leaders reply to members only.
        if !self.log.configuration().contains(self.me()) {
            return Route::Refuse;
        }
        self.cold.leader_wait.route(kind, self.leader(), self.now)
    }

    /// Sends the queued requests, or lets them wait if the leader was lost since the last drain.
    pub(in crate::node) fn flush_requests(&mut self) {
        let had_leader = self
            .cold
            .reported_role
            .is_some_and(|role| role.leader.is_some());
        if had_leader && self.leader().is_none() {
            let leader_wait = &mut self.cold.make_mut().leader_wait;
            leader_wait.begin(self.now, self.options.election_timeout);
        }
        if self.cold.outgoing.has_proposals() {
            self.flush_proposals();
        }
        if self.cold.outgoing.has_reads() {
            self.flush_reads();
        }
    }

    /// Appends the queued proposals, sends them to the leader, lets them wait, or refuses them.
    pub(super) fn flush_proposals(&mut self) {
        // The queue takes no more memory than a leader's uncommitted entries may.
        let bytes_max = self.options.uncommitted_bytes_max;
        if self.role.hands_over() {
            self.refuse_proposals(Some(bytes_max), self.role.unserved());
        } else if self.role.is_leader() {
            while let Some(cold) = self.cold.existing_mut()
                && let Some(Unsent { ticket, command }) = cold.outgoing.pop()
            {
                if let Some((request, deadline)) = cold.table.take_proposal(ticket) {
                    self.append_proposal(request, command, deadline);
                }
            }
        } else if self.disk.is_full() && self.role.as_follower().is_some() {
            // The entries would have no space on this disk, so the state machine could not answer.
            self.refuse_proposals(None, Outcome::Rejected(Rejection::OwnStorageFull));
        } else {
            match self.route(Kind::Proposals) {
                Route::To(_) if self.cold.outgoing.awaits_repetitions(self.hard_state.term) => {
                    let busy = Outcome::Rejected(Rejection::Busy(Quota::UncommittedBytes));
                    self.refuse_proposals(Some(bytes_max), busy);
                }
                Route::To(leader) => self.forward_proposals(leader),
                Route::Wait => self.refuse_proposals(Some(bytes_max), self.role.unserved()),
                Route::Refuse => self.refuse_proposals(None, self.role.unserved()),
            }
        }
    }

    /// Refuses the newest queued proposals beyond `kept_bytes`, or else all of them in their order.
    fn refuse_proposals(&mut self, kept_bytes: Option<u64>, outcome: Outcome) {
        loop {
            let outgoing = &mut self.cold.make_mut().outgoing;
            let refused = match kept_bytes {
                Some(bytes_max) => outgoing.pop_beyond(bytes_max),
                None => outgoing.pop(),
            };
            let Some(unsent) = refused else {
                return;
            };
            self.resolve(unsent.ticket, outcome);
        }
    }

    /// Sends the queued proposals in as few messages as the limits allow.
    fn forward_proposals(&mut self, leader: Member) {
        let term = self.hard_state.term;
        self.counters
            .get_or_insert_default()
            .numbers
            .note_handed_in(term);
        let follower = self.role.as_follower();
        let after = follower.map_or(Index(0), |follower| follower.verified);
        while self.cold.outgoing.has_proposals() {
            let cold = self.cold.make_mut();
            let (tickets, commands) = cold.outgoing.pop_batch(self.options.append_bytes_max);
            for ticket in &tickets {
                cold.table.set_stage(*ticket, Stage::Handed);
            }
            let kept_max = self.options.uncommitted_bytes_max;
            let sent = Sent {
                leader,
                term,
                tickets,
                after,
                control: None,
                commands: cold.outgoing.commands_to_keep(&commands, kept_max),
            };
            self.send_numbered(Kind::Proposals, sent, Body::ForwardProposals { commands });
        }
    }

    /// Sends a message with the next number of its kind to a leader, and remembers it for the
    /// reply.
    pub(super) fn send_numbered(&mut self, kind: Kind, sent: Sent, body: Body) {
        let number = self
            .counters
            .get_or_insert_default()
            .numbers
            .next(kind, self.boot);
        let mut session = ForwardExchange::new(sent.term, forwarder(self), number);
        if kind == Kind::Proposals {
            session = session.in_sequence(self.cold.outgoing.sequence_of(number, sent.term));
        }
        self.send(sent.leader, session.encode(), body);
        let outgoing = &mut self.cold.make_mut().outgoing;
        outgoing.watch(kind, number, self.now + self.options.overdue_after());
        outgoing.send(kind, number, sent);
    }

    /// Removes the message that a reply belongs to, if its number of requests `fits`. Refuses the
    /// reply otherwise.
    pub(super) fn take_answered(
        &mut self,
        kind: Kind,
        reply: &Envelope,
        fits: impl FnOnce(usize) -> bool,
    ) -> Option<Sent> {
        let from = reply.from.member;
        let cold = self.cold.existing_mut();
        let sent = cold.and_then(|cold| cold.outgoing.answered(kind, from, reply.session, fits));
        if sent.is_none() {
            self.refuse(from, Refusal::StaleSession);
        }
        sent
    }

    pub(in crate::node) fn on_forward_proposals_reply(
        &mut self,
        envelope: &Envelope,
        outcomes: &[ForwardOutcome],
    ) {
        let session = envelope.session;
        let outgoing = &self.cold.outgoing;
        let asked = outgoing.asked(Kind::Proposals, envelope.from.member, session);
        let after = asked.map_or(Index(0), |sent| sent.after);
        let fits = |count| count == outcomes.len() && are_ascending(after, outcomes);
        let Some(sent) = self.take_answered(Kind::Proposals, envelope, fits) else {
            return;
        };
        let term = sent.term;
        let passes = &mut self.cold.make_mut().outgoing.passes;
        passes.note_accepted(session.counter);
        // The order is kept only if no later proposal was sent to a newer leader.
        let numbers = &self.counters.get_or_insert_default().numbers;
        let takes_back =
            !numbers.has_handed_in_after(term) && self.cold.outgoing.takes_back(session.counter);
        let returned = self.take_outcomes(sent, outcomes, takes_back);
        if !returned.is_empty() {
            self.cold
                .make_mut()
                .outgoing
                .put_back(session.counter, returned);
            self.hold_back_from(envelope.from.member, term, Kind::Proposals);
        }
    }

    /// Gives each proposal of a message its log position or its rejection. If it `takes_back` those
    /// that the leader has returned, it returns them instead.
    fn take_outcomes(
        &mut self,
        sent: Sent,
        outcomes: &[ForwardOutcome],
        takes_back: bool,
    ) -> Vec<Unsent> {
        let mut commands = sent.commands.into_iter().filter(|_| takes_back);
        let mut returned = Vec::new();
        for (ticket, outcome) in sent.tickets.into_iter().zip(outcomes) {
            let table = &mut self.cold.make_mut().table;
            let outcome = match (*outcome, commands.next()) {
                (ForwardOutcome::Appended(index), _) => {
                    if let Some(waiting) = table.take_proposal(ticket) {
                        let term = sent.term;
                        self.appended.push(EntryId { term, index }, waiting);
                    }
                    continue;
                }
                (ForwardOutcome::NotLeader, Some(command)) => {
                    table.set_stage(ticket, Stage::Waiting);
                    returned.push(Unsent { ticket, command });
                    continue;
                }
                (ForwardOutcome::NotLeader, None) => self.role.not_leader(),
                (ForwardOutcome::StorageFull, _) => {
                    let last = self.log.last().index;
                    self.diagnostics.make_mut().note_leader_full(self.now, last);
                    Outcome::Rejected(Rejection::StorageFull)
                }
                (ForwardOutcome::Busy, _) => Outcome::Rejected(Rejection::Busy(Quota::Leader)),
                (ForwardOutcome::Transferring, _) => Outcome::Rejected(Rejection::Transferring),
                (ForwardOutcome::CommandUnknown, _) => Outcome::Rejected(Rejection::CommandUnknown),
            };
            self.resolve(ticket, outcome);
        }
        returned
    }

    /// Holds requests of one kind back from the leader of `term`, if that is still the present one.
    pub(super) fn hold_back_from(&mut self, leader: Member, term: Term, kind: Kind) {
        if self.hard_state.term == term && self.leader() == Some(leader) {
            let leader_wait = &mut self.cold.make_mut().leader_wait;
            leader_wait.hold_back(kind, self.now, self.options.election_timeout);
        }
    }

    /// Looks for forwarded requests without an answer, if that is due, and sends a gap probe after
    /// proposals that may be lost.
    pub(in crate::node) fn check_forwarded(&mut self) {
        if self
            .cold
            .outgoing
            .next_check()
            .is_none_or(|due| self.now < due)
        {
            return;
        }
        let term = self.hard_state.term;
        let interval = self.options.overdue_after();
        let sender = forwarder(self);
        let outgoing = &mut self.cold.make_mut().outgoing;
        if let Some(leader) = outgoing.check_replies(term, self.now, interval) {
            let numbers = &mut self.counters.get_or_insert_default().numbers;
            let number = numbers.next(Kind::Proposals, self.boot);
            let session = ForwardExchange::new(term, sender, number);
            let session = session.in_sequence(outgoing.sequence_of(number, term));
            let commands = Vec::new();
            self.send(
                leader,
                session.encode(),
                Body::ForwardProposals { commands },
            );
        }
    }

    /// Holds requests back from an unreachable leader until its next message or a new leader.
    pub(in crate::node) fn on_leader_unreachable(&mut self, leader: Member) {
        let term = self.hard_state.term;
        let outgoing = &mut self.cold.make_mut().outgoing;
        outgoing.look_soon(self.now);
        outgoing.check_soon(self.now + self.options.heartbeat_interval);
        // The leader may have received the proposals, and its reply may still arrive.
        self.shorten(Kind::Proposals, term.next(), self.options.election_timeout);
        self.hold_back_from(leader, term, Kind::Proposals);
        self.hold_back_from(leader, term, Kind::Reads);
    }

    /// Handles pending requests when a new leader is known. Reads that an earlier leader received
    /// are repeated. All other requests wait only briefly for replies that may still arrive.
    pub(in crate::node) fn redirect_requests(&mut self) {
        let term = self.hard_state.term;
        let timeout = self.options.election_timeout;
        self.shorten(Kind::Proposals, term, timeout);
        self.shorten(Kind::Control, term, timeout);
        let cold = self.cold.make_mut();
        cold.leader_wait.release();
        cold.outgoing.ask_reads_again(term);
        self.follow_orders_to_lead();
    }

    /// Limits how long requests to leaders of terms before `before` wait for their replies.
    pub(in crate::node) fn shorten(&mut self, kind: Kind, before: Term, timeout: Span) {
        let soon = self.now + timeout;
        if let Some(cold) = self.cold.existing_mut() {
            for ticket in cold.outgoing.tickets(kind, before) {
                cold.table
                    .set_deadline(ticket, |deadline| deadline.min(soon));
            }
        }
    }

    /// Ends the sent requests of some kinds, because leaders do not know this node any more. Their
    /// outcome is unknown. Reads are queued again.
    pub(in crate::node) fn abandon_forwarded(&mut self, kinds: &[Kind]) {
        let after_all = self.hard_state.term.next();
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        cold.outgoing.ask_reads_again(after_all);
        for kind in kinds {
            for ticket in self.cold.make_mut().outgoing.take(*kind, Term(u64::MAX)) {
                self.resolve(ticket, Outcome::Unknown);
            }
        }
    }
}

/// Returns what tells the sessions of this run of a node from those of its earlier runs.
#[inline]
pub(in crate::node) fn forwarder(node: &Node) -> Forwarder {
    Forwarder::new(node.boot, node.seed())
}

/// Repeats the messages whose proposals or reply were lost, as a leader's receipt shows.
#[cold]
pub(in crate::node) fn on_receipt(node: &mut Node, envelope: &Envelope) {
    let leader = envelope.from.member;
    let term = envelope.session.term;
    let sequence = ForwardExchange::decode(envelope.session).sequence;
    let is_current = node.hard_state.term == term && node.leader() == Some(leader);
    let (Some(sequence), Some(cold)) = (sequence.filter(|_| is_current), node.cold.existing_mut())
    else {
        return;
    };
    let repeated = cold.outgoing.repeat_after(Receipt {
        leader,
        term,
        number: envelope.session.counter,
        pass: sequence.pass,
        accepted: sequence.bound.unwrap_or(0),
    });
    for (number, commands) in repeated {
        let session = ForwardExchange::new(term, forwarder(node), number).repeated(true);
        let session = session.in_sequence(node.cold.outgoing.sequence_of(number, term));
        let body = Body::ForwardProposals { commands };
        node.send(leader, session.encode(), body);
    }
}

/// Returns whether the indexes of the appended entries ascend from above `last`. Two proposals never
/// share an entry, and none gets an entry that existed before it.
fn are_ascending(mut last: Index, outcomes: &[ForwardOutcome]) -> bool {
    outcomes.iter().all(|outcome| match outcome {
        ForwardOutcome::Appended(index) => *index > core::mem::replace(&mut last, *index),
        ForwardOutcome::NotLeader
        | ForwardOutcome::Busy
        | ForwardOutcome::StorageFull
        | ForwardOutcome::Transferring
        | ForwardOutcome::CommandUnknown => true,
    })
}
