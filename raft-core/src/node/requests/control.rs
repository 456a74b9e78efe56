//! Control requests to the leader, from any node: membership changes, leadership transfers and
//! stepping down.
//!
//! Other nodes forward these requests to the leader. The message or its reply may be lost, so the
//! node repeats the message at intervals. The leader answers a repeated message with "under way"
//! while the request is in progress.
//!
//! Invariant: each request takes effect at most once, however often its message arrives, and is
//! forwarded to one leader only.

use alloc::vec::Vec;

use crate::action::{Outcome, Quota, Refusal, Rejection};
use crate::codec::session::ForwardExchange;
use crate::message::{Body, Control, ControlOutcome, Envelope, Session};
use crate::node::Node;
use crate::primitives::{Member, RequestId};

use super::forwarding::forwarder;
use super::leader_wait::Route;
use super::outgoing::{Kind, Sent};
use super::table::{Asker, Stage, Ticket};

impl Node {
    pub(in crate::node) fn on_control(&mut self, request: RequestId, control: Control) {
        let Some(ticket) = self.admit(request, Stage::Handed) else {
            return;
        };
        if self.role.is_leader() {
            self.take_control(ticket, control);
            return;
        }
        match self.route(Kind::Control) {
            Route::To(leader) => self.forward_control(leader, ticket, control),
            Route::Wait | Route::Refuse if control == to_lead(self.me()) && self.may_campaign() => {
                let cold = self.cold.make_mut();
                cold.table.set_stage(ticket, Stage::Waiting);
                cold.outgoing.push_campaign(ticket);
                self.on_campaign();
            }
            Route::Wait | Route::Refuse => self.resolve(ticket, self.role.not_leader()),
        }
    }

    /// Continues the requests for this node to lead when a new leader is known. They are fulfilled
    /// if it is this node; otherwise the new leader is asked to transfer leadership.
    pub(super) fn follow_orders_to_lead(&mut self) {
        for ticket in self.cold.make_mut().outgoing.take_campaigns() {
            if let Some(leader) = self.leader().filter(|leader| *leader != self.me()) {
                self.cold.make_mut().table.set_stage(ticket, Stage::Handed);
                self.forward_control(leader, ticket, to_lead(self.me()));
            } else {
                let outcome = ControlOutcome::Transferred(self.hard_state.term);
                self.finish_control(Some(ticket), outcome);
            }
        }
    }

    fn forward_control(&mut self, leader: Member, ticket: Ticket, control: Control) {
        // The leader's answer to a repetition renews the request, so it must come before the
        // deadline.
        let again = self.now + self.options.overdue_after();
        let sent = Sent {
            leader,
            term: self.hard_state.term,
            tickets: Vec::from([ticket]),
            commands: Vec::new(),
            after: self.log.commit_index,
            control: Some((control.clone(), again)),
        };
        self.send_numbered(Kind::Control, sent, Body::ForwardControl { control });
    }

    /// Repeats control requests that the leader has not answered.
    pub(in crate::node) fn repeat_controls(&mut self) {
        let term = self.hard_state.term;
        let leader = self
            .leader()
            .filter(|_| self.log.configuration().contains(self.me()));
        let next = self.now + self.options.overdue_after();
        let sender = forwarder(self);
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        for (leader, number, control) in cold.outgoing.repetitions((leader, term), self.now, next) {
            let session = ForwardExchange::new(term, sender, number).repeated(true);
            self.send(leader, session.encode(), Body::ForwardControl { control });
        }
    }

    pub(in crate::node) fn on_forward_control(&mut self, envelope: &Envelope, control: &Control) {
        let origin = envelope.from.member;
        let session = envelope.session;
        if !self.can_answer_forwarded(envelope) {
            return;
        }
        if !self
            .counters
            .get_or_insert_default()
            .incoming
            .accept_control(envelope)
        {
            self.answer_again(origin, session);
            return;
        }
        if self.leads() != Some(session.term) {
            self.answer_control(origin, session, ControlOutcome::NotLeader);
            return;
        }
        match self.admit_from(envelope, Stage::Handed) {
            Some(ticket) => self.take_control(ticket, control.clone()),
            None => self.answer_control(origin, session, ControlOutcome::Busy),
        }
    }

    /// Replies to a message that arrived before. The sender has missed a reply only if the message
    /// is marked as repeated, because the network may duplicate messages, too.
    ///
    /// The reply has the epoch of the first message. After a rollback, the sender may use the number
    /// for another request. It then refuses the reply, because its seed has changed.
    fn answer_again(&mut self, origin: Member, session: Session) {
        if !ForwardExchange::decode(session).is_repeated {
            return;
        }
        let incoming = &self.counters.get_or_insert_default().incoming;
        let open = self.cold.table.open_control_of(origin, session);
        let (first, body) = if let Some(first) = open {
            (first, Body::ControlUnderWay)
        } else if let Some((first, outcome)) = incoming.answer_to(origin, session) {
            (first, Body::ForwardControlReply { outcome })
        } else {
            return;
        };
        let session = ForwardExchange::decode(first).repeated(open.is_none());
        self.send(origin, session.encode(), body);
    }

    fn take_control(&mut self, ticket: Ticket, control: Control) {
        match control {
            Control::ChangeMembership(change) => self.begin_change(ticket, &change, &[]),
            Control::AddMembers { change, newcomers } => {
                self.begin_change(ticket, &change, &newcomers);
            }
            Control::AgreeVersion { commands } => self.begin_agreement(ticket, commands),
            Control::TransferLeadership { to } => self.transfer_asked(ticket, to),
            Control::StepDown => self.step_down_asked(ticket),
        }
    }

    /// Reports the outcome of a control request to its requester. It has none if the leader has
    /// started the operation itself, or if the request has expired.
    pub(in crate::node) fn finish_control(
        &mut self,
        ticket: Option<Ticket>,
        outcome: ControlOutcome,
    ) {
        let closed = ticket.and_then(|ticket| self.cold.make_mut().table.close(ticket));
        match closed.map(|closed| closed.asker) {
            Some(Asker::Here(request)) => {
                self.report_outcome(request, local_outcome(outcome, self.role.not_leader()));
            }
            Some(Asker::There(exchange)) => {
                let (member, session) = *exchange;
                self.answer_control(member, session, outcome);
            }
            None => {}
        }
    }

    /// Sends an outcome to another node, and keeps it in case the reply is lost.
    pub(super) fn answer_control(
        &mut self,
        member: Member,
        session: Session,
        outcome: ControlOutcome,
    ) {
        self.counters
            .get_or_insert_default()
            .incoming
            .note_answer(member, session, outcome);
        self.send(member, session, Body::ForwardControlReply { outcome });
    }

    /// Handles the reply to a control request. It has no outcome while the request is in progress.
    pub(in crate::node) fn on_forward_control_reply(
        &mut self,
        envelope: &Envelope,
        outcome: Option<ControlOutcome>,
    ) {
        let from = envelope.from.member;
        let session = envelope.session;
        let outgoing = &self.cold.outgoing;
        let asked = outgoing.asked(Kind::Control, from, session);
        let Some(ticket) = asked.and_then(|sent| sent.tickets.first().copied()) else {
            self.refuse(from, Refusal::StaleSession);
            return;
        };
        let Some(outcome) = outcome else {
            return self.renew(ticket);
        };
        let outgoing = &mut self.cold.make_mut().outgoing;
        outgoing.answered(Kind::Control, from, session, |_| true);
        self.resolve(ticket, local_outcome(outcome, self.role.not_leader()));
    }
}

/// Returns the request that makes a member the leader. The current leader transfers leadership;
/// without a leader, the member campaigns.
const fn to_lead(member: Member) -> Control {
    Control::TransferLeadership {
        to: Some(member.node),
    }
}

/// Returns the outcome of a control request for its caller.
const fn local_outcome(outcome: ControlOutcome, not_leader: Outcome) -> Outcome {
    match outcome {
        ControlOutcome::Changed(id) => Outcome::Changed(id),
        ControlOutcome::Transferred(term) => Outcome::Transferred(term),
        ControlOutcome::ChangeRefused(refusal) => Outcome::Rejected(Rejection::Change(refusal)),
        ControlOutcome::TransferRefused(refusal) => Outcome::Rejected(Rejection::Transfer(refusal)),
        ControlOutcome::NotLeader => not_leader,
        ControlOutcome::Busy => Outcome::Rejected(Rejection::Busy(Quota::Leader)),
        ControlOutcome::Unknown => Outcome::Unknown,
    }
}
