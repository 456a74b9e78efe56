//! Leases (dissertation §6.4.1): reads that rely on promises of the followers.
//!
//! A heartbeat asks for a promise of some length, and the reply states how much of it was given.
//! For that long, by its own clock and from the arrival of the heartbeat, the follower neither
//! votes nor campaigns, in any term. So a leader that holds promises from a majority of every set
//! of voters (S27) knows that no other node was elected after it. By the leader's clock, a promise
//! counts from the *start* of the round and is shortened by the bound on clock drift (S39). Rounds
//! that were started for reads count like any other.
//!
//! Why a lease read is linearizable: an entry of the leader's term is committed, and with it
//! everything that earlier leaders acknowledged (S37). No later leader was elected before the
//! driver read its clock, which was after the request arrived. So no entry was acknowledged
//! anywhere that the commit index does not cover.
//!
//! - *The leader itself* counts as a promise without end while it leads: a leader grants no votes,
//!   and one that steps down to grant a vote answers no more lease reads. Its promises to an
//!   earlier leader bind it like any other node.
//! - *Promises to earlier leaders* are replaced by those to a later one. The later leader was
//!   elected by a majority whose members voted after their promises had ended or were released, and
//!   accept no messages of the earlier term since. So the earlier lease is over. The latest end of
//!   all promises is kept anyway.
//! - *Restarts* (S43). The length of the longest promise ever given is part of the hard state, and
//!   durable before a reply reports it. A restarted voter does not know when it gave its last
//!   promise, nor to which leader, so it acts as if it had given the longest one at its start. A
//!   restarted leader has no lease.
//! - *A repeated vote* was given before the promise, or in the term of a leader that was already
//!   elected, so the reply is repeated.
//! - *Transfers* (S40, S42) must not wait for promises to end, so the leader releases them: it
//!   gives up its lease, asks for no more promises, and names its latest round in `TimeoutNow`. The
//!   vote requests of the target carry that round, and voters ignore a promise to that leader and
//!   term if it was requested in that round or an earlier one. If the target does not take over,
//!   the leader asks for promises again once an entry that it appended after the release is
//!   committed. Those promises belong to later rounds, and the lease counts no others. A vote
//!   request that was delayed until then carries the earlier round, which does not cover them. A
//!   release is a fact about past rounds, so it does not matter when the message arrives.
//!
//! Invariant: a promise is kept across changes of term, role and leader.

use crate::event::Consistency;
use crate::message::{Cause, DiskHealth, Envelope, LeaderRound};
use crate::node::Node;
use crate::node::peers::{LeaderView, worth};
use crate::node::reports::leader_change::{LeaderChangeReason, TransferCause};
use crate::node::reports::slow_links::SlowLinks;
use crate::primitives::{Member, Round, Span, Time};

impl LeaderView<'_> {
    /// Returns whether the leader may answer a read without a round of heartbeats.
    pub(super) fn may_answer_now(&self, consistency: Consistency) -> bool {
        match consistency {
            Consistency::Linearizable => false,
            Consistency::Lease => self.has_lease(),
        }
    }

    /// Returns whether the leader holds a lease: no other node can have been elected yet.
    fn has_lease(&self) -> bool {
        let until = self.lease_end();
        until.is_some_and(|until| self.now < until)
    }

    /// Returns the end of the leader's lease, which may have passed. `None` if it has none.
    pub(in crate::node) fn lease_end(&self) -> Option<Time> {
        if self.wanted_promise() == Span(0) || !self.knows_commit_index() {
            return None;
        }
        self.of_majority(Time(u64::MAX), |peer| peer.promised_until)
    }

    /// Returns the length of the promise that heartbeats ask for.
    pub(in crate::node) fn wanted_promise(&self) -> Span {
        if self.rounds.may_ask(self.log.commit_index) {
            self.options.lease_promise
        } else {
            Span(0)
        }
    }

    /// Returns whether the leader has released the promises up to this round, and still wants to be
    /// replaced. When a late request for a vote arrives, it may have resumed.
    pub(in crate::node) fn has_released(&self, released: LeaderRound) -> bool {
        (released.leader, released.term) == (self.me, self.term)
            && self
                .rounds
                .is_released(released.round, self.log.commit_index)
    }
}

impl Node {
    /// Gives the promise that a heartbeat asks for. Returns its length, or 0 until that is durable.
    ///
    /// No promise is longer than an election timeout, because it keeps the node from replacing a
    /// failed leader.
    pub(in crate::node) fn promise(
        &mut self,
        heartbeat: &Envelope,
        round: Round,
        wanted: Span,
    ) -> Span {
        let length = wanted.min(self.options.election_timeout);
        // A blank store has no vote to withhold, and may join another cluster.
        if length == Span(0) || self.identity.is_blank() {
            return Span(0);
        }
        let asked = LeaderRound {
            leader: heartbeat.from.member,
            term: heartbeat.term,
            round,
        };
        self.promise.give(self.now + length, asked);
        self.hard_state.note_promise(length, &mut self.persistence);
        // The promise is already binding, but the leader may rely on it only once it is durable.
        if self.persistence.hard_state_is_durable() {
            length
        } else {
            Span(0)
        }
    }

    /// Records a peer's reply to a round, and its promise.
    pub(in crate::node) fn note_round(&mut self, member: Member, round: Round, promised: Span) {
        let promised = promised.min(self.options.lease_promise);
        let worth = worth(promised, self.options.clock_drift_per_mille);
        if let Some(leader) = self.role.as_leader_mut()
            && round <= leader.round
            && let Some(peer) = leader.peers.get_mut(member)
        {
            let begun = leader.rounds.begun_at(round);
            if let Some(begun) = begun {
                peer.confirmed = peer.confirmed.max(Some(begun));
                peer.promised_until = peer.promised_until.max(begun + worth);
            }
            let timeout = self.options.election_timeout;
            let is_late = SlowLinks::is_late(begun, self.now, timeout);
            if let Some(diagnostics) = self.diagnostics.make_mut_if(is_late)
                && let Some(links) = diagnostics.slow_links.make_mut_if(is_late)
            {
                links.note_answer(member, is_late, self.now, timeout);
            }
        }
        self.note_confirmed();
    }

    /// Gives up the lease and releases all promises. Returns the round to name in `TimeoutNow`. The
    /// lease resumes only after the commit of an entry that is appended after this call (S40, S42).
    pub(in crate::node) fn void_lease(&mut self) -> Round {
        let last = self.log.last().index;
        let Some(leader) = self.role.as_leader_mut() else {
            unreachable!("only a leader releases promises");
        };
        leader.rounds.release(leader.round, last);
        for peer in leader.peers.values_mut() {
            peer.promised_until = Time(0);
        }
        leader.round
    }

    /// Campaigns immediately, without a pre-vote, because the leader transfers leadership and
    /// releases its promises (dissertation §3.10). Returns false if another promise, the
    /// configuration or the disk prevents that.
    pub(in crate::node) fn campaign_for_leader(&mut self, released: LeaderRound) -> bool {
        let cause = Cause::Transfer(released);
        let fit =
            self.persistence.hard_state_is_durable() && self.disk_health() != DiskHealth::Stalled;
        if !fit
            || self.promise.binds(self.now, cause)
            || !self.log.configuration().is_voter(self.me())
        {
            return false;
        }
        self.note_leader_lost(LeaderChangeReason::Transferred(TransferCause::Unknown));
        self.start_election(cause);
        true
    }
}

#[cfg(test)]
#[path = "../tests/leases.rs"]
mod tests;
