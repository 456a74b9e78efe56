//! Requests for linearizable reads: admitted, forwarded to the leader, and answered with the index
//! that the state must have reached. `read_queue` decides when a leader may answer without a lease.
//!
//! Invariant: the index of a read covers the leader's first entry of its term (S37). A forwarded
//! request confirms only its own reads (S38).

use alloc::vec::Vec;

use crate::action::{Outcome, Refusal};
use crate::event::Consistency;
use crate::message::{Body, Envelope, Session};
use crate::node::Node;
use crate::node::peers::{LeaderView, is_majority};
use crate::node::requests::read_queue::ReadQueue;
use crate::primitives::{Index, Member, RequestId};

use super::leader_wait::Route;
use super::outgoing::{Kind, Sent};
use super::table::{Asker, Stage, Ticket};

impl LeaderView<'_> {
    /// Returns whether a request that `sender` has made in this term confirms its own reads.
    ///
    /// The sender had this term after those reads began, and the leader still has it. If the two
    /// are a majority, no later leader was elected before the reads began. The request may have
    /// been under way for any time, so it says nothing about other reads, rounds or leases.
    fn is_confirmed_by(&self, sender: Member) -> bool {
        let confirms = |member| member == self.me || member == sender;
        self.knows_commit_index() && is_majority(self.log.configuration(), confirms)
    }
}

impl Node {
    pub(in crate::node) fn on_read(&mut self, request: RequestId, consistency: Consistency) {
        let Some(ticket) = self.admit(request, Stage::Read) else {
            return;
        };
        if self
            .leader_view()
            .is_some_and(|view| view.may_answer_now(consistency))
        {
            self.answer_read(ticket, self.log.commit_index);
            return;
        }
        match self.role.as_leader_mut() {
            Some(leader) => leader.reads.push(ticket),
            None => self
                .cold
                .make_mut()
                .outgoing
                .push_reads([ticket], consistency),
        }
    }

    /// Sends queued reads to the leader, in one message for each consistency.
    pub(super) fn flush_reads(&mut self) {
        let route = self.route(Kind::Reads);
        let outgoing = &mut self.cold.make_mut().outgoing;
        if let Some(leader) = self.role.as_leader_mut() {
            for (ticket, _) in outgoing.take_reads() {
                leader.reads.push(ticket);
            }
            return;
        }
        match route {
            Route::To(leader) => {
                let reads = outgoing.take_reads();
                self.forward_reads(leader, &reads, Consistency::Linearizable);
                self.forward_reads(leader, &reads, Consistency::Lease);
            }
            Route::Wait => outgoing.forgo_leases(),
            Route::Refuse => {
                for (ticket, _) in outgoing.take_reads() {
                    self.resolve(ticket, self.role.not_leader());
                }
            }
        }
    }

    /// Sends those of the reads that have this consistency.
    fn forward_reads(
        &mut self,
        leader: Member,
        reads: &[(Ticket, Consistency)],
        consistency: Consistency,
    ) {
        let asked = reads.iter().filter(|(_, asked)| *asked == consistency);
        let tickets: Vec<Ticket> = asked.map(|(ticket, _)| *ticket).collect();
        if tickets.is_empty() {
            return;
        }
        let sent = Sent {
            leader,
            term: self.hard_state.term,
            tickets,
            commands: Vec::new(),
            after: self.log.commit_index,
            control: None,
        };
        let look_at = self.now + self.options.election_timeout;
        self.cold.make_mut().outgoing.look_at(look_at);
        self.send_numbered(Kind::Reads, sent, Body::ForwardRead { consistency });
    }

    /// Starts a round of heartbeats if reads wait for one, and answers the reads that a majority
    /// has confirmed.
    #[inline(never)]
    pub(in crate::node) fn confirm_reads(&mut self) {
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        if leader.reads.needs_round() {
            self.send_heartbeats(None);
        }
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        let committed = self.log.commit_index;
        let confirmed = self
            .leader_view()
            .and_then(|view| view.of_majority(leader.round, |peer| peer.round));
        let Some(confirmed) = confirmed else {
            return;
        };
        while let Some(leader) = self.role.as_leader_mut()
            && let Some((index, tickets)) = leader.reads.confirmed(confirmed, committed)
        {
            for ticket in tickets {
                self.answer_read(ticket, index);
            }
        }
    }

    fn answer_read(&mut self, ticket: Ticket, index: Index) {
        match self
            .cold
            .make_mut()
            .table
            .close(ticket)
            .map(|closed| closed.asker)
        {
            Some(Asker::Here(request)) => self.report_outcome(request, Outcome::ReadReady(index)),
            Some(Asker::There(exchange)) => {
                let (member, session) = *exchange;
                self.send_read_index(member, session, index);
            }
            None => {}
        }
    }

    fn send_read_index(&mut self, member: Member, session: Session, index: Index) {
        // The member can answer the read once it has applied this index, so it must learn that the
        // index is committed.
        self.role.notify_on_commit(member, index);
        let index = Some(index);
        self.send(member, session, Body::ForwardReadReply { index });
    }

    pub(in crate::node) fn on_forward_read(
        &mut self,
        envelope: &Envelope,
        consistency: Consistency,
    ) {
        let origin = envelope.from.member;
        let session = envelope.session;
        if !self.log.configuration().contains(origin) {
            self.refuse(origin, Refusal::StaleSession);
            return;
        }
        let is_current = session.term == self.hard_state.term;
        let is_confirmed = |view: LeaderView<'_>| {
            view.may_answer_now(consistency)
                || (envelope.term == view.term && view.is_confirmed_by(origin))
        };
        if is_current && self.leader_view().is_some_and(is_confirmed) {
            self.send_read_index(origin, session, self.log.commit_index);
            return;
        }
        let leads = is_current && self.role.is_leader();
        let admitted = leads.then(|| self.admit_from(envelope, Stage::Read));
        if let Some(ticket) = admitted.flatten()
            && let Some(leader) = self.role.as_leader_mut()
        {
            leader.reads.push(ticket);
        } else {
            self.send(origin, session, Body::ForwardReadReply { index: None });
        }
    }

    pub(in crate::node) fn on_forward_read_reply(
        &mut self,
        envelope: &Envelope,
        index: Option<Index>,
    ) {
        let Some(sent) = self.take_answered(Kind::Reads, envelope, |_| true) else {
            return;
        };
        let Some(index) = index else {
            self.cold
                .make_mut()
                .outgoing
                .push_reads(sent.tickets, Consistency::Linearizable);
            self.hold_back_from(sent.leader, sent.term, Kind::Reads);
            return;
        };
        for ticket in sent.tickets {
            self.resolve(ticket, Outcome::ReadReady(index));
        }
    }

    /// Returns or queues the pending reads when leadership ends, because the next leader can
    /// confirm them.
    pub(in crate::node) fn end_reads(&mut self, reads: ReadQueue<Ticket>) {
        for ticket in reads.into_rest() {
            if let Some((member, session)) = self.cold.table.asked_from(ticket) {
                self.cold.make_mut().table.close(ticket);
                self.send(member, session, Body::ForwardReadReply { index: None });
            } else {
                self.cold
                    .make_mut()
                    .outgoing
                    .push_reads([ticket], Consistency::Linearizable);
            }
        }
    }

    /// Repeats the reads that have had no answer for an election timeout, in one message: the
    /// request or the reply may have been lost. The earlier messages stay valid, and the first
    /// reply counts.
    pub(in crate::node) fn ask_overdue_reads(&mut self) {
        if !self.cold.outgoing.is_look_due(self.now) {
            return;
        }
        if !matches!(self.route(Kind::Reads), Route::To(_)) {
            // The next leader will be asked. Without a look, they would be refused earlier.
            let next = self.now + self.options.heartbeat_interval;
            self.cold.make_mut().outgoing.postpone_look(next);
            return;
        }
        self.forget_closed();
        // While pulses arrive, the cause is more likely a slow host than a loss, and each
        // repetition costs it a round of heartbeats.
        let backs_off = self.claim.is_in_force();
        let outgoing = &mut self.cold.make_mut().outgoing;
        outgoing.repeat_overdue_reads(self.now, self.options.election_timeout, backs_off);
    }
}
