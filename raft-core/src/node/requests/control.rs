//! Control requests to the leader, from any node: membership changes, leadership transfers and stepping down.
//!
//! Other nodes forward these requests to the leader. The message or its reply may be lost, so the node repeats the
//! message at intervals. The leader answers a repeated message with "under way" while the request is in progress.
//!
//! Invariant: each request takes effect at most once, however often its message arrives, and is forwarded to one leader
//! only.

use alloc::vec::Vec;

use crate::action::{Outcome, Quota, Refusal, Rejection};
use crate::message::{Body, Control, ControlOutcome, Envelope, Session};
use crate::node::Node;
use crate::types::{Member, RequestId};

use super::outgoing::{Kind, Sent};
use super::table::{Asker, Standing, Ticket};

/// Mark in the session of a repeated control request.
const AGAIN: u64 = 1;
/// Mark in the session of a reply: the request is still in progress.
const UNDER_WAY: u64 = 2;

impl Node {
    pub(in crate::node) fn on_control(&mut self, request: RequestId, control: Control) {
        let Some(ticket) = self.admit(request, Standing::Handed) else {
            return;
        };
        if self.role.is_leader() {
            self.take_control(ticket, control);
            return;
        }
        match self.leader_that_answers() {
            Some(leader) => self.forward_control(leader, ticket, control),
            None if control == self.to_lead() && self.may_campaign() => {
                self.set_standing(ticket, Standing::Waiting);
                self.cold.make_mut().outgoing.campaigns.push(ticket);
                self.on_campaign();
            }
            None => self.resolve(ticket, self.not_leader()),
        }
    }

    /// Returns the request that makes this node the leader. The current leader transfers leadership; without a leader,
    /// this node campaigns.
    fn to_lead(&self) -> Control {
        let to = Some(self.me().node);
        Control::TransferLeadership { to }
    }

    /// Continues the requests for this node to lead when a new leader is known. They are fulfilled if it is this node;
    /// otherwise the new leader is asked to transfer leadership.
    pub(super) fn follow_orders_to_lead(&mut self) {
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        for ticket in core::mem::take(&mut cold.outgoing.campaigns) {
            if let Some(leader) = self.leader().filter(|leader| *leader != self.me()) {
                self.set_standing(ticket, Standing::Handed);
                self.forward_control(leader, ticket, self.to_lead());
            } else {
                let outcome = ControlOutcome::Transferred(self.hard_state.term);
                self.finish_control(ticket, outcome);
            }
        }
    }

    fn forward_control(&mut self, leader: Member, ticket: Ticket, control: Control) {
        // The leader's answer to a repetition renews the request, so it must come before the deadline.
        let again = self.now + self.options.overdue_after();
        let sent = Sent {
            leader,
            term: self.hard_state.term,
            tickets: Vec::from([ticket]),
            commands: Vec::new(),
            control: Some((control.clone(), again)),
        };
        self.send_numbered(Kind::Control, sent, Body::ForwardControl { control });
    }

    /// Repeats control requests that the leader has not answered.
    pub(in crate::node) fn repeat_controls(&mut self) {
        let leader = (self.leader_that_answers(), self.hard_state.term);
        let now = self.now;
        let next = self.now + self.options.overdue_after();
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        for (leader, number, control) in cold.outgoing.repetitions(leader, now, next) {
            let session = self.session_of(number).marked(AGAIN);
            self.send(leader, session, Body::ForwardControl { control });
        }
    }

    pub(in crate::node) fn on_forward_control(&mut self, envelope: &Envelope, control: &Control) {
        let origin = envelope.from.member;
        let session = envelope.session;
        let led = self.has_led(session.term);
        if !led || !self.log.configuration().contains(origin) {
            self.refuse(origin, Refusal::StaleSession);
            return;
        }
        let seen = &mut self.counters().controls_seen;
        if !seen.accept(origin, envelope.boot, session.counter) {
            self.answer_again(origin, session);
            return;
        }
        if self.leads() != Some(session.term) {
            self.answer_control(origin, session, ControlOutcome::NotLeader);
            return;
        }
        match self.admit_from(origin, session, Standing::Handed) {
            Some(ticket) => self.take_control(ticket, control.clone()),
            None => self.answer_control(origin, session, ControlOutcome::Busy),
        }
    }

    /// Replies to a message that arrived before. The sender has missed a reply only if the message is marked as
    /// repeated, because the network may duplicate messages, too.
    fn answer_again(&mut self, origin: Member, session: Session) {
        if session.mark() != AGAIN {
            return;
        }
        if self.works_for(origin, session) {
            let session = session.marked(UNDER_WAY);
            let outcome = ControlOutcome::Busy;
            self.send(origin, session, Body::ForwardControlReply { outcome });
            return;
        }
        if let Some(&(asked, outcome)) = self.counters().controls_answered.get(origin)
            && (asked.term, asked.counter) == (session.term, session.counter)
        {
            self.send(origin, session, Body::ForwardControlReply { outcome });
        }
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

    /// Reports the outcome of a control request to its requester.
    pub(in crate::node) fn finish_control(&mut self, ticket: Ticket, outcome: ControlOutcome) {
        match self.close(ticket) {
            Some(Asker::Here(request)) => {
                self.report_outcome(request, self.control_outcome(outcome))
            }
            Some(Asker::There(exchange)) => {
                let (member, session) = *exchange;
                self.answer_control(member, session, outcome);
            }
            None => {}
        }
    }

    /// Reports the outcome of an operation if it has a requester. The leader may have started it itself.
    pub(in crate::node) fn finish_asked(
        &mut self,
        ticket: Option<Ticket>,
        outcome: ControlOutcome,
    ) {
        if let Some(ticket) = ticket {
            self.finish_control(ticket, outcome);
        }
    }

    /// Sends an outcome to another node, and keeps it in case the reply is lost.
    pub(super) fn answer_control(
        &mut self,
        member: Member,
        session: Session,
        outcome: ControlOutcome,
    ) {
        let answered = &mut self.counters().controls_answered;
        *answered.get_or_insert(member, (session, outcome)) = (session, outcome);
        self.send(member, session, Body::ForwardControlReply { outcome });
    }

    fn control_outcome(&self, outcome: ControlOutcome) -> Outcome {
        match outcome {
            ControlOutcome::Changed(id) => Outcome::Changed(id),
            ControlOutcome::Transferred(term) => Outcome::Transferred(term),
            ControlOutcome::ChangeRefused(refusal) => Outcome::Rejected(Rejection::Change(refusal)),
            ControlOutcome::TransferRefused(refusal) => {
                Outcome::Rejected(Rejection::Transfer(refusal))
            }
            ControlOutcome::NotLeader => self.not_leader(),
            ControlOutcome::Busy => Outcome::Rejected(Rejection::Busy(Quota::Leader)),
            ControlOutcome::Unknown => Outcome::Unknown,
        }
    }

    pub(in crate::node) fn on_forward_control_reply(
        &mut self,
        envelope: &Envelope,
        outcome: ControlOutcome,
    ) {
        let from = envelope.from.member;
        let session = envelope.session;
        let outgoing = &self.cold.outgoing;
        let asked = outgoing.asked(Kind::Control, from, session);
        let Some(ticket) = asked.and_then(|sent| sent.tickets.first().copied()) else {
            self.refuse(from, Refusal::StaleSession);
            return;
        };
        if session.mark() == UNDER_WAY {
            self.renew(ticket);
            return;
        }
        let outgoing = &mut self.cold.make_mut().outgoing;
        outgoing.answered(Kind::Control, from, session, |_| true);
        self.resolve(ticket, self.control_outcome(outcome));
    }
}
