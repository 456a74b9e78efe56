//! Requests for linearizable reads: admitted, forwarded to the leader, and answered with the index that the state must
//! have reached. `read_queue` decides when a leader may answer without a lease.
//!
//! Invariant: the index of a read covers the leader's first entry of its term (S37).

use alloc::vec::Vec;

use crate::action::{Outcome, Refusal};
use crate::event::Consistency;
use crate::message::{Body, Envelope, Session};
use crate::node::Node;
use crate::node::parts::read_queue::ReadQueue;
use crate::types::{Index, Member, RequestId, Term};

use super::outgoing::{Kind, Sent};
use super::table::{Asker, Standing, Ticket};

/// How often the interval between repetitions of a read may double.
const DOUBLINGS_MAX: u8 = 3;

impl Node {
    pub(in crate::node) fn on_read(&mut self, request: RequestId, consistency: Consistency) {
        let Some(ticket) = self.admit(request, Standing::Read) else {
            return;
        };
        if self.may_answer_now(consistency) {
            self.answer_read(ticket, self.log.commit_index);
            return;
        }
        match self.role.as_leader_mut() {
            Some(leader) => leader.reads.push(ticket),
            None => self.ask_later([ticket], consistency),
        }
    }

    /// Queues reads until they can be sent to a leader.
    fn ask_later(&mut self, tickets: impl IntoIterator<Item = Ticket>, consistency: Consistency) {
        let reads = tickets.into_iter().map(|ticket| (ticket, consistency));
        self.cold.make_mut().outgoing.reads.extend(reads);
    }

    fn may_answer_now(&self, consistency: Consistency) -> bool {
        match consistency {
            Consistency::Linearizable => false,
            Consistency::Lease => self.has_lease(),
        }
    }

    /// Sends queued reads to the leader, in one message for each consistency.
    pub(in crate::node) fn flush_reads(&mut self) {
        if self.cold.outgoing.reads.is_empty() {
            return;
        }
        let leader = self.leader_for_reads();
        let waits = leader.is_none() && self.awaits_leader();
        let reads = &mut self.cold.make_mut().outgoing.reads;
        if waits && !self.role.is_leader() {
            // The next leader has no lease at first.
            for (_, consistency) in reads {
                *consistency = Consistency::Linearizable;
            }
            return;
        }
        let reads = core::mem::take(reads);
        if let Some(leader) = self.role.as_leader_mut() {
            for (ticket, _) in reads {
                leader.reads.push(ticket);
            }
            return;
        }
        let Some(leader) = leader else {
            for (ticket, _) in reads {
                self.resolve(ticket, self.not_leader());
            }
            return;
        };
        for consistency in [Consistency::Linearizable, Consistency::Lease] {
            let asked = reads.iter().filter(|(_, asked)| *asked == consistency);
            let tickets: Vec<Ticket> = asked.map(|(ticket, _)| *ticket).collect();
            if !tickets.is_empty() {
                self.ask_for_read(leader, tickets, consistency);
            }
        }
    }

    fn ask_for_read(&mut self, leader: Member, tickets: Vec<Ticket>, consistency: Consistency) {
        let sent = Sent {
            leader,
            term: self.hard_state.term,
            tickets,
            commands: Vec::new(),
            control: None,
        };
        let look_at = self.now + self.options.election_timeout;
        self.cold.make_mut().outgoing.look_at(look_at);
        self.send_numbered(Kind::Reads, sent, Body::ForwardRead { consistency });
    }

    /// Starts a round of heartbeats if reads wait for one, and answers the reads that a majority has confirmed.
    #[inline(always)]
    pub(in crate::node) fn confirm_reads(&mut self) {
        if self
            .role
            .as_leader()
            .is_some_and(|leader| !leader.reads.is_empty())
        {
            self.confirm_waiting_reads();
        }
    }

    #[inline(never)]
    fn confirm_waiting_reads(&mut self) {
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        if leader.reads.needs_round() {
            self.broadcast_heartbeat();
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
        match self.close(ticket) {
            Some(Asker::Here(request)) => self.report_outcome(request, Outcome::ReadReady(index)),
            Some(Asker::There(exchange)) => {
                let (member, session) = *exchange;
                self.send_read_index(member, session, index);
            }
            None => {}
        }
    }

    fn send_read_index(&mut self, member: Member, session: Session, index: Index) {
        // The member can answer the read once it has applied this index, so it must learn that the index is committed.
        self.notify_on_commit(member, index);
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
        if is_current && self.may_answer_now(consistency) {
            self.send_read_index(origin, session, self.log.commit_index);
            return;
        }
        let leads = is_current && self.role.is_leader();
        let admitted = leads.then(|| self.admit_from(origin, session, Standing::Read));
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
            self.ask_later(sent.tickets, Consistency::Linearizable);
            self.leader_returned_read(sent.leader, sent.term);
            return;
        };
        for ticket in sent.tickets {
            self.resolve(ticket, Outcome::ReadReady(index));
        }
    }

    /// Returns or queues the pending reads when leadership ends, because the next leader can confirm them.
    pub(in crate::node) fn end_reads(&mut self, reads: ReadQueue<Ticket>) {
        for ticket in reads.into_rest() {
            if let Some((member, session)) = self.asked_from(ticket) {
                self.close(ticket);
                self.send(member, session, Body::ForwardReadReply { index: None });
            } else {
                self.ask_later([ticket], Consistency::Linearizable);
            }
        }
    }

    /// Repeats the reads that have had no answer for an election timeout, in one message: the request or the reply may
    /// have been lost. The earlier messages stay valid, and the first reply counts.
    pub(in crate::node) fn ask_overdue_reads(&mut self) {
        let look = self.cold.outgoing.next_look();
        if look.is_none_or(|at| self.now < at) {
            return;
        }
        if self.leader_for_reads().is_none() {
            // The next leader will be asked. Without a look, they would be refused earlier.
            let next = self.now + self.options.heartbeat_interval;
            self.cold.make_mut().outgoing.postpone_look(next);
            return;
        }
        self.forget_closed();
        // While pulses arrive, the cause is more likely a slow host than a loss, and each repetition costs it a round of heartbeats.
        let doublings = if self.is_claimed {
            self.cold.outgoing.read_repetitions().min(DOUBLINGS_MAX - 1) + 1
        } else {
            0
        };
        let next = self.now + self.options.election_timeout.times(1 << doublings);
        let overdue = self.cold.make_mut().outgoing.overdue_reads(next);
        self.ask_later(overdue, Consistency::Linearizable);
    }

    /// Repeats the reads that were sent to leaders of terms before `before`. They ask for no lease, because a new
    /// leader has none at first.
    pub(in crate::node) fn ask_reads_again(&mut self, before: Term) {
        if let Some(cold) = self.cold.existing_mut() {
            let asked = cold.outgoing.take(Kind::Reads, before);
            self.ask_later(asked, Consistency::Linearizable);
        }
    }
}
