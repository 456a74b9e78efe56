//! Forwarding at the leader: it appends the proposals of other members, holds them, or returns
//! them.
//!
//! Read first: `incoming.rs`, which recognizes repeated messages.
//!
//! Invariant: a reply says that a proposal was not appended only if no copy of its message was.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::action::{Refusal, Rejection};
use crate::entry::Payload;
use crate::message::{Body, Envelope, ForwardOutcome, Session};
use crate::node::Node;
use crate::node::parts::reserved::Forwarded;
use crate::types::Member;

use super::incoming::{Held, HeldForwards};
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

    /// Returns whether it is certain that no copy of this message with proposals has arrived
    /// before.
    pub(crate) fn is_new_forward(&self, envelope: &Envelope) -> bool {
        let counters = self.counters.as_ref();
        counters.is_none_or(|counters| counters.incoming.are_proposals_new(envelope))
    }

    pub(in crate::node) fn on_forward_proposals(
        &mut self,
        envelope: &Envelope,
        content: Forwarded<'_>,
    ) {
        if !self.can_answer_forwarded(envelope) {
            return;
        }
        let origin = envelope.from.member;
        let session = envelope.session;
        let incoming = &mut self.counters.get_or_insert_default().incoming;
        if !incoming.accept_proposals(envelope) {
            return;
        }
        let Forwarded::Proposals(commands) = content else {
            if incoming.has_gap(origin)
                && let Some(leader) = self.role.as_leader_mut()
            {
                let obstacles = leader.obstacles.make_mut();
                obstacles.note_lost_proposals(origin, self.now, self.options.request_timeout);
            }
            return;
        };
        // If a transfer has ended since the last drain, the messages that it held come first.
        self.take_held();
        let hands_over = self.role.hands_over();
        if let Some(leader) = self.role.as_leader_mut() {
            if let Some(obstacles) = leader.obstacles.existing_mut() {
                obstacles.note_arrived_proposals(origin);
            }
            let held = || Held {
                origin,
                session,
                commands: commands.to_vec(),
            };
            if hands_over && leader.held.push(held(), &self.options) {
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
    pub(in crate::node) fn answer_held(&mut self, mut held: HeldForwards) {
        while let Some(held) = held.pop() {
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
        self.send(origin, session, Body::ForwardProposalsReply { outcomes });
    }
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
        | Rejection::CommandUnknown
        | Rejection::Change(_)
        | Rejection::Transfer(_)
        | Rejection::Identity(_)
        | Rejection::OtherTerm { .. }
        | Rejection::WrongState
        | Rejection::Halted => ForwardOutcome::Busy,
    }
}
