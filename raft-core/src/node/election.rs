//! Leader election: randomised timeouts (§5.2), the voting restriction of §5.4.1, pre-vote
//! (dissertation §9.6), and leaders that have lost contact with their majority (dissertation §6.2).
//!
//! Read first: Figure 2, "RequestVote RPC". `peers/vote_wait.rs` adapts the timers to slow voters.
//!
//! Invariant: one vote per term, durable before the reply is sent (S1). A candidate requests votes,
//! and counts its own, only once its vote for itself is durable (S2).

use alloc::vec::Vec;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::action::{HaltReason, Refusal};
use crate::membership::versions::Versions;
use crate::message::{Body, Cause, DiskHealth, Envelope, Session};
use crate::node::peers::ByMember;
use crate::primitives::{EntryId, Identity, Index, Member, Span, Term, Time};
use crate::quorum::Tally;

use super::follower::Follower;
use super::hosting::campaigns::Candidacy;
use super::hosting::claims::LeaderClaim;
use super::reports::leader_change::{LeaderChangeReason, LeaderLoss};
use super::requests::outgoing::Kind;
use super::{Node, Role};

/// One attempt to become leader.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct Campaign {
    pub(super) deadline: Time,
    /// Echoed by the replies that count.
    pub(super) session: Session,
    ballots: ByMember<bool>,
    /// Whether a leader gave up its leadership for it.
    pub(super) is_transfer: bool,
    /// Whether its pre-vote has left out entries that a full disk could not store.
    omits_entries: bool,
    /// For the first leader of a cluster: the versions of all founders that have answered.
    pub(super) founders: Option<Versions>,
}

impl Campaign {
    /// Takes the versions from the reply of a founder. A late reply counts, too.
    fn note_founder(&mut self, offered: Option<Versions>) {
        let offered = offered
            .unwrap_or(Versions::COMMON)
            .raised_to(Versions::COMMON);
        self.founders = self.founders.map(|founders| founders.shared_with(offered));
    }
}

impl Role {
    /// Returns whether this node leads or has recently received a message from the leader.
    fn has_live_leader(&self, now: Time, election_timeout: Span, claim: LeaderClaim) -> bool {
        match self {
            // A leader that has lost its majority steps down automatically.
            Self::Leader(_) => true,
            Self::Follower(follower) => {
                let is_recent = now < follower.contact + election_timeout;
                follower.leader.is_some() && (is_recent || claim.is_in_force())
            }
            Self::PreCandidate(_) | Self::Candidate(_) => false,
        }
    }
}

/// Returns the random part of an election timeout. A pure function, so that no generator state has
/// to be kept, compared or restored.
fn jitter(seed: u64, identity: Identity, term: Term, attempt: u64, below: Span) -> Span {
    let node = identity.member.node;
    let mut key = [0; 32];
    let (slots, _) = key.as_chunks_mut();
    for (slot, word) in slots.iter_mut().zip([seed, node.0, term.0, attempt]) {
        *slot = word.to_le_bytes();
    }
    let mut random = ChaCha8Rng::from_seed(key);
    // Otherwise one host would win the elections of all groups that share their options.
    random.set_stream(identity.group.0);
    Span(random.next_u64() % below.0.max(1))
}

impl Node {
    /// Draws a new election timeout and returns when it ends.
    pub(super) fn draw_election_deadline(&mut self) -> Time {
        self.attempt += 1;
        let shortest = self.options.election_timeout;
        // The low half of the seed is enough to keep nodes out of step.
        let seed = u64::try_from(self.seed() & u128::from(u64::MAX)).unwrap_or(0);
        let term = self.hard_state.term;
        let chance = jitter(seed, self.identity, term, self.attempt, shortest);
        self.timeout = Span(shortest.0 + chance.0);
        self.election_deadline()
    }

    /// Returns the end of an election timeout that begins now. It is longer after late ballots.
    fn election_deadline(&self) -> Time {
        self.now + self.cold.vote_wait.stretch().of(self.timeout)
    }

    /// Returns whether this node must not help to replace the current leader, because of a promise
    /// or a recent message from the leader. A recent message does not count if the leader itself
    /// wants to be replaced (S19, S43).
    fn keeps_leader(&self, cause: Cause) -> bool {
        // In a transfer, the old leader has released its followers up to a round of heartbeats.
        let is_released = match cause {
            Cause::Timeout => false,
            Cause::Transfer(released) => self
                .leader_view()
                .is_none_or(|view| view.has_released(released)),
        };
        let timeout = self.options.election_timeout;
        let is_live = self.role.has_live_leader(self.now, timeout, self.claim);
        self.promise.binds(self.now, cause) || (is_live && !is_released)
    }

    /// Returns whether this node may campaign: it is a voter in the committed configuration or in a
    /// later one of its log (S30), it has no snapshot to restore (S23), and its disk has every
    /// entry that it acknowledged.
    pub(super) fn may_campaign(&self) -> bool {
        self.cold.restores.pending().is_none()
            && self.cold.rollback.loss(&self.log).is_none()
            && self.log.may_be_voter(self.me())
    }

    pub(super) fn on_campaign(&mut self) {
        if !self.role.is_leader()
            && self.may_campaign()
            && !self.promise.binds(self.now, Cause::Timeout)
            && self.disk_health() != DiskHealth::Stalled
        {
            self.note_leader_lost(LeaderChangeReason::Campaign);
            self.start_pre_vote();
        }
    }

    pub(super) fn on_election_timeout(&mut self, is_allowed: bool) {
        if Candidacy::of(self) == Candidacy::StoresVote {
            // The vote is still being written. The requests for votes leave once it is durable.
            self.draw_election_deadline();
            self.restart_campaign_timer();
            return;
        }
        self.note_leader_lost(self.reason_for(LeaderLoss::ElectionTimeout));
        if self.disk.has_backlog(&self.log, &self.options) {
            // Entries that wait for a full disk would keep out those of the next leader.
            self.drop_entries_after(self.unstored_entries().last_after_drop());
        }
        // While the disk stalls, a new term would only be one more write to wait for.
        let fit = is_allowed
            && self.persistence.hard_state_is_durable()
            && self.disk_health() != DiskHealth::Stalled;
        if fit
            && !self.promise.binds(self.now, Cause::Timeout)
            && self.may_campaign()
            && !self.skips_election()
        {
            self.start_pre_vote();
            return;
        }
        self.ask_membership();
        // State learned from the leader stays valid within its term.
        self.await_leader(self.role.as_follower().cloned().unwrap_or_default());
    }

    /// Returns a new attempt to become the leader of `term`, with a new timeout and without
    /// ballots.
    fn new_campaign(&mut self, term: Term, cause: Cause) -> Campaign {
        let deadline = self.draw_election_deadline();
        let mut session = Session {
            term,
            added: Index(0),
            counter: self.attempt,
        };
        let vote_wait = self.cold.make_mut().vote_wait.make_mut();
        vote_wait.note_campaign(session.counter, self.now);
        let founders = self.versions_to_found().map(|own| match &*self.role {
            // Answers to the pre-vote count, too: the election ends with the first majority.
            Role::PreCandidate(pre_vote) => own.shared_with(pre_vote.founders.unwrap_or(own)),
            Role::Follower(_) | Role::Candidate(_) | Role::Leader(_) => own,
        });
        if founders.is_some() {
            session = session.asking_for_versions();
        }
        Campaign {
            deadline,
            session,
            ballots: ByMember::default(),
            is_transfer: cause != Cause::Timeout,
            omits_entries: self.unstored_entries().last_after_drop() < self.log.last(),
            founders,
        }
    }

    /// Starts a pre-vote: asks whether this node could win an election, without changing the term
    /// of any node.
    fn start_pre_vote(&mut self) {
        let Some(term) = self.next_term() else {
            return;
        };
        self.cold.make_mut().vote_wait.make_mut().begin_attempt();
        let mut campaign = self.new_campaign(term, Cause::Timeout);
        let session = campaign.session;
        if self.log.configuration().is_voter(self.me()) {
            campaign.ballots.get_or_insert(self.me(), true);
        }
        self.become_pre_candidate(campaign);
        let last = self.unstored_entries().last_after_drop();
        for voter in self.other_voters() {
            self.send(voter, session, Body::RequestPreVote { last });
        }
        self.count_ballots();
    }

    /// Becomes a candidate in the next term.
    pub(super) fn start_election(&mut self, cause: Cause) {
        assert!(
            !self.promise.binds(self.now, cause),
            "a node keeps its promise not to campaign"
        );
        self.remember_reported_role();
        if let Some(term) = self.next_term() {
            self.hard_state.enter_term(term, &mut self.persistence);
            self.campaign_in_present_term(cause);
        }
    }

    /// Becomes a candidate in the current term, in which this node has not voted.
    pub(super) fn campaign_in_present_term(&mut self, cause: Cause) {
        // A node whose removal is not committed yet may campaign, but has no vote (S30).
        if self.log.configuration().is_voter(self.me()) {
            self.hard_state.vote(self.me(), &mut self.persistence);
        }
        let campaign = self.new_campaign(self.hard_state.term, cause);
        let session = campaign.session;
        self.become_candidate(campaign);
        let last = self.log.last();
        for voter in self.other_voters() {
            self.send_when_durable(voter, session, Body::RequestVote { last, cause });
        }
    }

    /// Returns the term for a new election. Terms are never reused, so the node halts after the
    /// last one.
    pub(super) fn next_term(&mut self) -> Option<Term> {
        let term = self.hard_state.term.next();
        if term == self.hard_state.term {
            self.halt(HaltReason::TermExhausted);
            return None;
        }
        Some(term)
    }

    pub(crate) fn other_voters(&self) -> Vec<Member> {
        self.log.voters_except(self.me())
    }

    /// Counts this node's vote for itself once it is durable.
    #[inline(always)]
    pub(super) fn count_own_vote(&mut self) {
        let me = self.me();
        if matches!(*self.role, Role::Candidate(_))
            && self.hard_state.voted_for == Some(me)
            && let Some(campaign) = self.role.campaign_mut()
        {
            let is_new = campaign.ballots.get(me).is_none();
            let session = campaign.session;
            *campaign.ballots.get_or_insert(me, true) = true;
            if is_new {
                // The requests for votes leave only now, and other disks may be as slow as ours.
                self.measure_ballot(session);
                self.restart_campaign_timer();
            }
            self.count_ballots();
        }
    }

    /// Records the delay of a ballot with this session.
    #[cold]
    fn measure_ballot(&mut self, session: Session) {
        let timeout = self.options.election_timeout;
        if let Some(cold) = self.cold.existing_mut()
            && let Some(vote_wait) = cold.vote_wait.existing_mut()
        {
            vote_wait.note_ballot(session.counter, self.now, timeout);
        }
    }

    fn restart_campaign_timer(&mut self) {
        let deadline = self.election_deadline();
        if let Some(campaign) = self.role.campaign_mut() {
            campaign.deadline = deadline;
        }
    }

    fn count_ballots(&mut self) {
        let (Role::PreCandidate(campaign) | Role::Candidate(campaign)) = &*self.role else {
            return;
        };
        let tally = self
            .log
            .configuration()
            .tally(|member| campaign.ballots.get(member).copied());
        match (tally, &*self.role) {
            (Tally::Won, Role::PreCandidate(_)) => {
                if campaign.omits_entries {
                    self.drop_entries_after(self.unstored_entries().last_after_drop());
                    // One of them may have made this node a voter.
                    if !self.may_campaign() {
                        return self.await_leader(Follower::default());
                    }
                }
                self.start_election(Cause::Timeout);
            }
            (Tally::Won, Role::Candidate(campaign)) => self.become_leader(campaign.founders),
            // If the election is lost or open, the next attempt starts when the timer expires.
            (Tally::Won | Tally::Lost | Tally::Open, _) => {}
        }
    }

    /// Tells a node whether it could get this node's vote in the term of its session.
    #[cold]
    pub(super) fn on_request_pre_vote(&mut self, envelope: &Envelope, last: EntryId) {
        // While an earlier vote or term waits for a disk that is full or stalls, the next one
        // would, too. The election would only use up a term. And on any disk, a later term would
        // discard a vote that is being written: its candidate would never learn to wait for it.
        let can_store_vote = self.persistence.hard_state_is_durable()
            || (self.disk_health() == DiskHealth::Healthy && self.hard_state.voted_for.is_none());
        let may_drop_entries = self.unstored_entries().kept_for_vote(last).is_some();
        // On long links, most pre-votes cross. If both were granted, the vote would be split.
        let timeout = self.options.election_timeout;
        let goes_first =
            self.outranks(envelope) && self.cold.vote_wait.awaits_late_ballots(self.now, timeout);
        // Predict the checks of `on_request_vote`, so that a node which cannot win raises no term.
        let granted = envelope.session.term > self.hard_state.term
            && can_store_vote
            && !goes_first
            && self
                .cold
                .rollback
                .allows_vote(&self.log, envelope.session.term, last)
            && (self.log.is_up_to_date(last) || may_drop_entries)
            && !self.keeps_leader(Cause::Timeout);
        // A pre-vote changes no term, vote or timer (S13). A request of an earlier term is refused
        // instead of ignored, so that its sender learns the current term (S15).
        let versions = self.versions_for_ballot(envelope);
        self.reply(envelope, Body::PreVoteReply { granted, versions });
        if !granted {
            // A removed node that has missed its removal would otherwise campaign forever.
            self.notify_non_member(envelope, last);
            self.wake_for_unlinked(envelope.from.member);
        }
    }

    /// Grants or refuses a vote: Figure 2, "RequestVote RPC, Receiver implementation".
    #[cold]
    pub(super) fn on_request_vote(&mut self, envelope: &Envelope, last: EntryId, cause: Cause) {
        let candidate = envelope.from.member;
        // A transfer overrides the protection of a live leader, so it is valid only for the term
        // right after that leader's.
        let follows = match cause {
            Cause::Timeout => true,
            Cause::Transfer(released) => released.term.0.checked_add(1) == Some(envelope.term.0),
        };
        if envelope.session.term != envelope.term || !follows {
            self.refuse(candidate, Refusal::Malformed);
            return;
        }
        if envelope.term > self.hard_state.term {
            // While the leader is alive or relies on our lease promise, do not even adopt the term.
            // A removed or partitioned node could otherwise depose it (dissertation §4.2.3).
            if self.keeps_leader(cause) {
                return;
            }
            self.note_leader_lost(self.reason_for(LeaderLoss::VoteRequest(candidate, cause)));
            self.become_follower(envelope.term, None);
        }
        let versions = self.versions_for_ballot(envelope);
        let ballot = |granted| Body::VoteReply { granted, versions };
        if !self.decide_vote(envelope, last, cause) {
            // A refusal promises nothing, so it need not wait for the disk.
            self.reply(envelope, ballot(false));
            return;
        }
        if self.hard_state.voted_for.is_none() {
            // The stored vote is the candidate. Only after a rollback of our disk does it hold the
            // lost entry in place of the candidate's store, so that a restart does not forget it.
            let vote = self.cold.rollback.vote_for(&self.log, candidate);
            self.hard_state.vote(vote, &mut self.persistence);
        }
        // Give the candidate time to win. Only a granted vote restarts the timer, so that a
        // candidate with a stale log cannot keep better ones from campaigning (S20).
        let deadline = self.election_deadline();
        if let Some(follower) = self.role.as_follower_mut() {
            follower.deadline = deadline;
        }
        // The vote must be durable first, or we could vote again in this term after a crash (S1).
        self.send_when_durable(candidate, envelope.session, ballot(true));
    }

    /// Decides whether the sender of a request, whose log ends with `last`, gets this node's vote.
    /// A node with a full disk may drop entries for that.
    ///
    /// The candidate may be in a configuration that has not arrived here, so membership is not
    /// checked (dissertation §4.1).
    fn decide_vote(&mut self, request: &Envelope, last: EntryId, cause: Cause) -> bool {
        // At most one vote per term, so that at most one candidate gets a majority (§5.2).
        let open = match self.hard_state.voted_for {
            // A term that has a leader needs no vote, and a lease promise forbids one.
            None => self.leader().is_none() && !self.promise.binds(self.now, cause),
            // The request was repeated, or the reply was lost (S9). A vote that records a loss is
            // never repeated, because it does not tell two stores of one node apart.
            Some(voted_for) => voted_for == request.from.member,
        };
        // A stale term gets no vote (§5.1). If our disk has lost committed entries, the candidate
        // must have those, too: the comparison with our log no longer protects them.
        let is_eligible = request.term == self.hard_state.term
            && open
            && self
                .cold
                .rollback
                .allows_vote(&self.log, request.term, last);
        // Entries that a full disk could not store were never acknowledged, so they need not block
        // the election. But a candidate must keep the log with which it has asked for votes.
        let may_drop =
            self.hard_state.voted_for.is_none() && !matches!(*self.role, Role::Candidate(_));
        if is_eligible
            && may_drop
            && let Some(kept) = self.unstored_entries().kept_for_vote(last)
        {
            self.drop_entries_after(kept);
            // If we had stepped down because of these entries, we may campaign again.
            self.cold.make_mut().health.stop_abstaining();
        }
        // The election restriction: the winner must have every committed entry (§5.4.1).
        is_eligible && self.log.is_up_to_date(last)
    }

    /// Counts a ballot. One that belongs to an earlier campaign is only measured (S17).
    #[cold]
    pub(super) fn on_ballot(
        &mut self,
        envelope: &Envelope,
        granted: bool,
        versions: Option<Versions>,
    ) {
        let voter = envelope.from.member;
        // Ignore nodes without a vote, so that forged ballots take no memory.
        if !self.log.configuration().is_voter(voter) {
            return;
        }
        self.measure_ballot(envelope.session);
        let fits_role = matches!(
            (&*self.role, &envelope.body),
            (Role::PreCandidate(_), Body::PreVoteReply { .. })
                | (Role::Candidate(_), Body::VoteReply { .. })
        );
        let Some(campaign) = self.role.campaign_mut() else {
            return;
        };
        if envelope.session.asks_for_versions() {
            campaign.note_founder(versions);
        }
        if fits_role && campaign.session == envelope.session {
            // The first reply of each voter counts (S9).
            campaign.ballots.get_or_insert(voter, granted);
            self.count_ballots();
        }
    }

    /// Shortens the election timeout if the failed `member` was the leader. Only the random part of
    /// the timeout remains, which keeps the voters from campaigning together, and it starts after
    /// all promises have ended.
    pub(super) fn on_peer_down(&mut self, member: Member) {
        self.on_peer_unreachable(member);
        if !matches!(&*self.role, Role::Follower(follower) if follower.leader == Some(member)) {
            return;
        }
        // No reply to forwarded proposals will arrive, so they end with an unknown outcome.
        self.shorten(Kind::Proposals, self.hard_state.term.next(), Span(0));
        self.expire_requests();
        self.drop_leader(LeaderChangeReason::LeaderDown);
        self.draw_election_deadline();
        let chance = Span(self.timeout.0 - self.options.election_timeout.0);
        let free = self.now.max(self.promise.end());
        if let Some(follower) = self.role.as_follower_mut() {
            follower.deadline = free + chance;
        }
    }
}
