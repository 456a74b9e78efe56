//! Forwarded proposals: from this node to the leader, and from other nodes to this one as the leader. When the leader is
//! lost, waiting proposals are kept for the next one, or refused.
//!
//! Invariant: a proposal that was not sent to a leader was never appended, so it can be sent to any leader, or be
//! refused. Proposals wait in order of arrival. Those that a leader returns are queued before all others or refused, so
//! that no proposal overtakes an earlier one. A forwarded message is accepted once, and a number is used once, even
//! across boots, so that each reply belongs to exactly one message.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::action::{Outcome, Quota, Refusal, Rejection};
use crate::codec::outline;
use crate::entry::{OVERHEAD_BYTES, Payload};
use crate::message::{Body, Envelope, ForwardOutcome, Session};
use crate::node::parts::by_member::ByMember;
use crate::node::parts::forward_window::ForwardWindow;
use crate::node::{Node, Role};
use crate::options::Options;
use crate::types::{Boot, EntryId, Index, Member, Span, Term};

use super::outgoing::{Kind, Sent, Unsent, bytes_of};
use super::table::{Standing, Ticket};

/// The numbers of the forwarded messages that a leader has taken, so that none takes effect twice.
///
/// They are kept after the end of the leadership, because without them a repeated message looks like a new one.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
pub(in crate::node) struct ForwardWindows {
    seen: ByMember<(Boot, ForwardWindow)>,
}

impl ForwardWindows {
    pub(in crate::node) fn clear(&mut self) {
        let Self { seen } = self;
        seen.clear();
    }

    pub(in crate::node) fn forget(&mut self, origin: Member) {
        self.seen.remove(origin);
    }

    /// Returns whether the message before the latest one of a member has not arrived.
    fn has_gap(&self, origin: Member) -> bool {
        self.seen
            .get(origin)
            .is_some_and(|(_, window)| window.has_gap())
    }

    /// Records a message, and returns whether it is certainly new. The numbers of an earlier boot are not known any more.
    pub(in crate::node) fn accept(&mut self, origin: Member, boot: Boot, number: u64) -> bool {
        let (known, window) = self.seen.get_or_insert(origin, Default::default());
        if boot < *known {
            return false;
        }
        if core::mem::replace(known, boot) != boot {
            *window = ForwardWindow::default();
        }
        window.accept(number)
    }
}

/// Forwarded messages that a leader holds during a leadership transfer. It accepts them if it continues to lead, and
/// returns them otherwise.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
pub(in crate::node) struct HeldForwards {
    messages: VecDeque<Held>,
    bytes: u64,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Held {
    pub(in crate::node) origin: Member,
    pub(in crate::node) session: Session,
    #[serde(with = "outline::commands")]
    pub(in crate::node) commands: Vec<Bytes>,
}

impl Held {
    fn bytes(&self) -> u64 {
        OVERHEAD_BYTES + bytes_of(&self.commands)
    }
}

impl HeldForwards {
    /// Adds a message, which must be answered when leadership ends. Returns false if the capacity is exhausted.
    pub(in crate::node) fn push(&mut self, held: Held, options: &Options) -> bool {
        let bytes = self.bytes.saturating_add(held.bytes());
        let full = self.messages.len() >= options.requests_max as usize;
        if full || bytes > options.uncommitted_bytes_max {
            return false;
        }
        self.bytes = bytes;
        self.messages.push_back(held);
        true
    }

    pub(in crate::node) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(in crate::node) fn pop(&mut self) -> Option<Held> {
        let held = self.messages.pop_front()?;
        self.bytes -= held.bytes();
        Some(held)
    }
}

impl Node {
    /// Returns whether this node leads `term`, or led it last in this boot.
    pub(super) fn has_led(&self, term: Term) -> bool {
        if self.role.is_leader() {
            return self.hard_state.term == term;
        }
        let counters = self.counters.as_ref();
        counters.is_some_and(|counters| counters.led == Some(term))
    }

    /// Returns whether it is certain that no copy of this message with proposals has arrived before.
    pub(crate) fn is_new_forward(&self, envelope: &Envelope) -> bool {
        self.counters.as_ref().is_none_or(|counters| {
            let mut seen = counters.proposals_seen.clone();
            seen.accept(
                envelope.from.member,
                envelope.boot,
                envelope.session.counter,
            )
        })
    }

    /// Returns whether a proposal is queued for a leader.
    #[inline]
    pub(super) fn is_forward_waiting(&self) -> bool {
        let cold = self.cold.existing();
        cold.is_some_and(|cold| cold.outgoing.has_proposals())
    }

    /// Sends the queued proposals to the leader, in as few messages as the limits allow.
    #[inline]
    pub(in crate::node) fn flush_forwards(&mut self) {
        if self.is_forward_waiting() {
            self.flush_waiting();
        }
    }

    fn flush_waiting(&mut self) {
        match &*self.role {
            Role::Leader(_) if self.role.hands_over() => self.refuse_beyond(),
            Role::Leader(_) => {
                while let Some(unsent) = self.next_outgoing() {
                    if let Some((request, deadline)) = self.take_proposal(unsent.ticket) {
                        self.append_proposal(request, unsent.command, deadline);
                    }
                }
            }
            // The entries would have no space on this disk, so the state machine could not answer.
            Role::Follower(_) if self.storage_full => {
                self.refuse_outgoing(Outcome::Rejected(Rejection::OwnStorageFull));
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                match self.leader_for_proposals() {
                    Some(leader) => self.forward_outgoing(leader),
                    None if self.awaits_leader() => self.refuse_beyond(),
                    None => self.refuse_outgoing(self.unserved()),
                }
            }
        }
    }

    /// Returns the outcome of a proposal that no leader received.
    pub(super) fn unserved(&self) -> Outcome {
        let transferring = self.role.hands_over().then_some(Rejection::Transferring);
        transferring.map_or_else(|| self.not_leader(), Outcome::Rejected)
    }

    fn refuse_outgoing(&mut self, outcome: Outcome) {
        while let Some(unsent) = self.next_outgoing() {
            self.resolve(unsent.ticket, outcome);
        }
    }

    fn next_outgoing(&mut self) -> Option<Unsent> {
        self.cold.existing_mut()?.outgoing.pop()
    }

    /// Refuses the newest queued proposals, so that the queue takes no more memory than a leader's uncommitted entries
    /// may.
    fn refuse_beyond(&mut self) {
        let outcome = self.unserved();
        let bytes_max = self.options.uncommitted_bytes_max;
        while let Some(cold) = self.cold.existing_mut()
            && let Some(unsent) = cold.outgoing.pop_beyond(bytes_max)
        {
            self.resolve(unsent.ticket, outcome);
        }
    }

    fn forward_outgoing(&mut self, leader: Member) {
        let mut tickets = Vec::new();
        let mut commands = Vec::new();
        let mut bytes = 0;
        while let Some(unsent) = self.next_outgoing() {
            let size = unsent.command.len() as u64;
            if !commands.is_empty() && bytes + size > self.options.append_bytes_max {
                let tickets = core::mem::take(&mut tickets);
                let commands = core::mem::take(&mut commands);
                self.forward(leader, tickets, commands);
                bytes = 0;
            }
            bytes += size;
            self.set_standing(unsent.ticket, Standing::Handed);
            tickets.push(unsent.ticket);
            commands.push(unsent.command);
        }
        self.forward(leader, tickets, commands);
    }

    fn forward(&mut self, leader: Member, tickets: Vec<Ticket>, commands: Vec<Bytes>) {
        let term = self.hard_state.term;
        self.counters().handed_in = term;
        let kept = self.cold.outgoing.kept_bytes() + bytes_of(&commands);
        let sent = Sent {
            leader,
            term,
            tickets,
            control: None,
            commands: if kept <= self.options.uncommitted_bytes_max {
                commands.clone()
            } else {
                Vec::new()
            },
        };
        self.send_numbered(Kind::Proposals, sent, Body::ForwardProposals { commands });
    }

    pub(in crate::node) fn on_forward_proposals(
        &mut self,
        envelope: &Envelope,
        commands: &[Bytes],
    ) {
        let origin = envelope.from.member;
        let session = envelope.session;
        let led = self.has_led(session.term);
        if !led || !self.log.configuration().contains(origin) {
            // The message may have been accepted before a restart. Any reply could be wrong, so none is sent.
            self.refuse(origin, Refusal::StaleSession);
            return;
        }
        let seen = &mut self.counters().proposals_seen;
        let new = seen.accept(origin, envelope.boot, session.counter);
        if !new {
            return;
        }
        // A message without proposals only shows whether the one before it has arrived.
        if commands.is_empty() {
            if seen.has_gap(origin)
                && let Some(leader) = self.role.as_leader_mut()
            {
                leader.obstacles.make_mut().note_lost_proposals(
                    origin,
                    self.now,
                    self.options.request_timeout,
                );
            }
            return;
        }
        if let Some(leader) = self.role.as_leader_mut()
            && let Some(obstacles) = leader.obstacles.existing_mut()
        {
            obstacles.note_arrived_proposals(origin);
        }
        // If a transfer has ended since the last drain, the messages that it held come first.
        self.take_held();
        let hands_over = self.role.hands_over();
        if let Some(leader) = self.role.as_leader_mut()
            && self.hard_state.term == session.term
            && hands_over
        {
            let held = Held {
                origin,
                session,
                commands: commands.to_vec(),
            };
            if leader.held.push(held, &self.options) {
                return;
            }
        }
        self.answer_forwarded(origin, session, commands);
    }

    fn answer_forwarded(&mut self, origin: Member, session: Session, commands: &[Bytes]) {
        let leads = self.leads() == Some(session.term);
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            outcomes.push(self.take_forwarded(leads, origin, command));
        }
        self.send(origin, session, Body::ForwardProposalsReply { outcomes });
    }

    /// Accepts the messages held during a transfer, if this leader continues to lead.
    #[inline(always)]
    pub(in crate::node) fn take_held(&mut self) {
        while let Some(leader) = self.role.as_leader_mut()
            && !leader.held.is_empty()
            && leader.transfer.is_none()
            && leader.leaving.is_none()
            && let Some(held) = leader.held.pop()
        {
            self.answer_forwarded(held.origin, held.session, &held.commands);
        }
    }

    /// Returns held messages to their senders when leadership ends.
    pub(in crate::node) fn return_held_forwards(&mut self, mut held: HeldForwards) {
        while let Some(held) = held.pop() {
            self.answer_forwarded(held.origin, held.session, &held.commands);
        }
    }

    fn take_forwarded(&mut self, leads: bool, origin: Member, command: &Bytes) -> ForwardOutcome {
        if !leads {
            return ForwardOutcome::NotLeader;
        }
        if self.command_too_large(command).is_some() {
            return ForwardOutcome::Busy;
        }
        match self.quota_for(command.len() as u64) {
            None => {
                let id = self.append_own(Payload::Command(command.clone()));
                self.notify_on_commit(origin, id.index);
                ForwardOutcome::Appended(id.index)
            }
            Some(Rejection::StorageFull) => ForwardOutcome::StorageFull,
            Some(Rejection::Transferring) => ForwardOutcome::Transferring,
            Some(
                Rejection::Busy(_)
                | Rejection::NotLeader { .. }
                | Rejection::TooLarge { .. }
                | Rejection::OwnStorageFull
                | Rejection::NoQuorum
                | Rejection::CommandUnknown
                | Rejection::Change(_)
                | Rejection::Transfer(_)
                | Rejection::Identity(_)
                | Rejection::OtherTerm { .. }
                | Rejection::WrongState
                | Rejection::Halted,
            ) => ForwardOutcome::Busy,
        }
    }

    pub(in crate::node) fn on_forward_proposals_reply(
        &mut self,
        envelope: &Envelope,
        outcomes: &[ForwardOutcome],
    ) {
        // Leaders of earlier releases also answer a message without proposals.
        if outcomes.is_empty()
            && self
                .cold
                .outgoing
                .asked(Kind::Proposals, envelope.from.member, envelope.session)
                .is_none()
        {
            return;
        }
        let fits = |count| count == outcomes.len() && are_ascending(outcomes);
        let Some(sent) = self.take_answered(Kind::Proposals, envelope, fits) else {
            return;
        };
        let from = envelope.from.member;
        let session = envelope.session;
        // The order is kept only if no later proposal was sent to a newer leader.
        let latest = sent.term >= self.counters().handed_in;
        let takes_back = latest && self.cold.outgoing.takes_back(session.counter);
        let mut commands = sent.commands.into_iter();
        let mut returned = Vec::new();
        for (ticket, outcome) in sent.tickets.into_iter().zip(outcomes) {
            let command = commands.next();
            let rejection = match outcome {
                ForwardOutcome::Appended(index) => {
                    let term = sent.term;
                    let index = *index;
                    if let Some((request, deadline)) = self.take_proposal(ticket) {
                        self.track_proposal(EntryId { term, index }, request, deadline);
                    }
                    continue;
                }
                ForwardOutcome::NotLeader => {
                    match command.filter(|_| takes_back) {
                        Some(command) => {
                            self.set_standing(ticket, Standing::Waiting);
                            returned.push(Unsent { ticket, command });
                        }
                        None => self.resolve(ticket, self.not_leader()),
                    }
                    continue;
                }
                ForwardOutcome::Busy => Rejection::Busy(Quota::Leader),
                ForwardOutcome::StorageFull => {
                    self.diagnostics
                        .make_mut()
                        .note_leader_full(self.now, self.log.last().index);
                    Rejection::StorageFull
                }
                ForwardOutcome::Transferring => Rejection::Transferring,
                ForwardOutcome::CommandUnknown => Rejection::CommandUnknown,
            };
            self.resolve(ticket, Outcome::Rejected(rejection));
        }
        if !returned.is_empty() {
            self.cold
                .make_mut()
                .outgoing
                .put_back(session.counter, returned);
            self.leader_resigned(from, sent.term);
        }
    }

    /// Looks for forwarded requests without an answer, if that is due. If there are any, and the latest proposals have no answer
    /// either, it sends the leader an empty message with the next number. The leader notices the gap if the proposals were lost.
    pub(in crate::node) fn check_forwarded(&mut self) {
        let next_check = self.cold.outgoing.next_check();
        if next_check.is_none_or(|due| self.now < due) {
            return;
        }

        let now = self.now;
        let term = self.hard_state.term;
        let timeout = self.options.overdue_after();
        let latest_number = self.counters().proposals;
        let outgoing = &mut self.cold.make_mut().outgoing;
        // The check also decides whether this node withholds its claim.
        let is_overdue = outgoing.check(now, term, timeout);

        if is_overdue && let Some(leader) = outgoing.receiver_of_proposals(latest_number, term) {
            self.counters().proposals += 1;
            let session = self.session_of(latest_number + 1);
            let commands = Vec::new();
            self.send(leader, session, Body::ForwardProposals { commands });
        }
    }

    /// Ends the proposals that a failed leader received. Their outcome is unknown.
    pub(in crate::node) fn end_forwards(&mut self) {
        self.shorten(Kind::Proposals, self.hard_state.term.next(), Span(0));
        self.expire_requests();
    }

    /// Limits how long requests to leaders of terms before `before` wait for their replies.
    pub(in crate::node) fn shorten(&mut self, kind: Kind, before: Term, timeout: Span) {
        let soon = self.now + timeout;
        for ticket in self.cold.outgoing.tickets(kind, before) {
            self.set_deadline(ticket, |deadline| deadline.min(soon));
        }
    }

    /// Ends the requests to leaders that do not know this node any more. Their outcome is unknown.
    pub(in crate::node) fn leave(&mut self, kind: Kind) {
        let all = Term(u64::MAX);
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        for ticket in cold.outgoing.take(kind, all) {
            self.resolve(ticket, Outcome::Unknown);
        }
    }
}

/// Returns whether the indexes of the appended entries ascend. Two proposals never share an entry.
fn are_ascending(outcomes: &[ForwardOutcome]) -> bool {
    let mut last = Index(0);
    outcomes.iter().all(|outcome| match outcome {
        ForwardOutcome::Appended(index) => *index > core::mem::replace(&mut last, *index),
        ForwardOutcome::NotLeader
        | ForwardOutcome::Busy
        | ForwardOutcome::StorageFull
        | ForwardOutcome::Transferring
        | ForwardOutcome::CommandUnknown => true,
    })
}

#[cfg(test)]
#[path = "../tests/forwarding.rs"]
mod tests;
