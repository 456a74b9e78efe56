//! Forwarding at the leader: it appends the proposals of other members, holds them, or returns
//! them.
//!
//! Read first: `incoming.rs`, which recognizes repeated messages.
//!
//! Invariant: a reply says that a proposal was not appended only if no copy of its message was.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::action::{Refusal, Rejection};
use crate::codec::session::{ForwardExchange, Sequence};
use crate::collections::lazy_box::LazyBox;
use crate::entry::Payload;
use crate::message::{Body, Envelope, ForwardOutcome, Session};
use crate::node::Node;
use crate::primitives::Member;

use super::incoming::{Arrival, Held, HeldForwards, Incoming};
use super::proposals::too_large;

impl Node {
    /// Returns whether this node knows which forwarded messages of that sender and term it has
    /// accepted. Refuses the message if not: it may have been accepted before a restart, so any
    /// reply could be wrong.
    pub(super) fn can_answer_forwarded(&mut self, envelope: &Envelope) -> bool {
        let term = envelope.session.term;
        let has_led = match (self.leads(), &self.counters) {
            (Some(own), _) => own == term,
            (None, Some(counters)) => counters.incoming.has_led(term),
            (None, None) => false,
        };
        let can_answer = has_led && self.log.configuration().contains(envelope.from.member);
        if !can_answer {
            self.refuse(envelope.from.member, Refusal::StaleSession);
        }
        can_answer
    }

    /// Returns whether this leader would accept a message with proposals: no copy of it has arrived
    /// before, and it is in order.
    pub(crate) fn is_new_forward(&self, envelope: &Envelope) -> bool {
        match &self.counters {
            Some(counters) => counters.incoming.are_proposals_new(envelope),
            None => Incoming::default().are_proposals_new(envelope),
        }
    }

    pub(in crate::node) fn on_forward_proposals(
        &mut self,
        envelope: &Envelope,
        commands: &[Bytes],
    ) {
        let origin = envelope.from.member;
        let session = envelope.session;
        if ForwardExchange::decode(session).sequence.is_none() {
            return self.refuse(origin, Refusal::Outdated);
        }
        if !self.can_answer_forwarded(envelope) {
            return;
        }
        let incoming = &mut self.counters.get_or_insert_default().incoming;
        let arrival = incoming.accept_proposals(envelope);
        if arrival == Arrival::Old {
            if let Some((session, outcomes)) = incoming.reply_again(envelope) {
                self.send(origin, session, Body::ForwardProposalsReply { outcomes });
            }
            return;
        }
        let is_probe = commands.is_empty();
        if is_probe {
            if incoming.shows_loss(envelope, arrival)
                && let Some(leader) = self.role.as_leader_mut()
            {
                let obstacles = leader.obstacles.make_mut();
                obstacles.note_lost_proposals(origin, self.now, self.options.request_timeout);
            }
            return send_receipt(self, envelope, arrival);
        }
        if let Some(leader) = self.role.as_leader_mut()
            && let Some(obstacles) = leader.obstacles.existing_mut()
        {
            obstacles.note_arrived_proposals(origin);
        }
        if arrival != Arrival::New {
            return send_receipt(self, envelope, arrival);
        }

        // If a transfer has ended since the last drain, the messages that it held come first.
        self.take_held();
        let hands_over = self.role.hands_over();
        if let Some(leader) = self.role.as_leader_mut() {
            let held = || Held {
                origin,
                session,
                commands: commands.to_vec(),
            };
            if hands_over && leader.held.make_mut().push(held(), &self.options) {
                return;
            }
        }
        self.answer_forwarded(origin, session, commands);
    }

    /// Accepts the messages held during a transfer, if this leader continues to lead.
    #[inline(always)]
    pub(in crate::node) fn take_held(&mut self) {
        if !self.role.hands_over()
            && let Some(leader) = self.role.as_leader_mut()
            && !leader.held.is_empty()
        {
            let held = core::mem::take(&mut leader.held);
            self.answer_held(held);
        }
    }

    /// Answers held messages. After the end of the leadership, that returns them to their senders.
    pub(in crate::node) fn answer_held(&mut self, mut held: LazyBox<HeldForwards>) {
        while let Some(held) = held.existing_mut().and_then(HeldForwards::pop) {
            self.answer_forwarded(held.origin, held.session, &held.commands);
        }
    }

    /// Appends the commands that the quotas allow, and tells their sender the outcomes.
    fn answer_forwarded(&mut self, origin: Member, session: Session, commands: &[Bytes]) {
        let leads = self.leads() == Some(session.term);
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            let rejection = too_large(command, &self.options).or_else(|| self.quota_for(command));
            outcomes.push(match rejection {
                _ if !leads => ForwardOutcome::NotLeader,
                Some(rejection) => forward_outcome(rejection),
                None => {
                    let id = self.append_own(Payload::Command(command.clone()));
                    self.role.notify_on_commit(origin, id.index);
                    ForwardOutcome::Appended(id.index)
                }
            });
        }
        let incoming = &mut self.counters.get_or_insert_default().incoming;
        incoming.note_reply(origin, session, &outcomes, &self.options);
        self.send(origin, session, Body::ForwardProposalsReply { outcomes });
    }
}

/// Tells the sender of a probe or of an early message how far its sequence is accepted.
#[cold]
fn send_receipt(node: &mut Node, envelope: &Envelope, arrival: Arrival) {
    let session = ForwardExchange::decode(envelope.session);
    let Some(sequence) = session.sequence.filter(|_| node.role.is_leader()) else {
        return;
    };
    let accepted = match arrival {
        Arrival::Early { accepted } => accepted,
        Arrival::New | Arrival::Old => envelope.session.counter,
    };
    let receipt = session.repeated(false).in_sequence(Sequence {
        bound: Some(accepted),
        ..sequence
    });
    node.send(
        envelope.from.member,
        receipt.encode(),
        Body::ProposalsReceipt,
    );
}

/// Returns the form in which the sender of a proposal learns its rejection.
const fn forward_outcome(rejection: Rejection) -> ForwardOutcome {
    match rejection {
        Rejection::StorageFull => ForwardOutcome::StorageFull,
        Rejection::Transferring => ForwardOutcome::Transferring,
        Rejection::Busy(_)
        | Rejection::NotLeader { .. }
        | Rejection::TooLarge { .. }
        | Rejection::OwnStorageFull
        | Rejection::NoQuorum
        | Rejection::Behind(_)
        | Rejection::CommandUnknown
        | Rejection::Change(_)
        | Rejection::Transfer(_)
        | Rejection::Identity(_)
        | Rejection::OtherTerm { .. }
        | Rejection::WrongState
        | Rejection::AwaitsVoters { .. }
        | Rejection::OtherCluster(_)
        | Rejection::Halted => ForwardOutcome::Busy,
    }
}
