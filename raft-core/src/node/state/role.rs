//! All changes of a node's role: Figure 4 of the paper, with pre-candidates (dissertation §9.6).
//!
//! Read first: `election.rs`, which decides on most of them.
//!
//! Invariant: the state of a role ends with it, and its pending requests get their outcomes. Other
//! modules can change that state, but not the role.

use alloc::boxed::Box;
use core::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::entry::Payload;
use crate::membership::versions::Versions;
use crate::message::ControlOutcome;
use crate::node::election::Campaign;
use crate::node::follower::Follower;
use crate::node::membership::changes::Change;
use crate::node::membership::upgrade::Survey;
use crate::node::messages::spare_envelopes::SpareEnvelopes;
use crate::node::peers::Progress;
use crate::node::requests::incoming::Incoming;
use crate::node::{LeaderChangeReason, LogReader, Node, Role};
use crate::primitives::{Index, Member, Term, Time};

use super::leader::Leader;

/// The role of a node.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct CurrentRole(Role);

impl Deref for CurrentRole {
    type Target = Role;

    #[inline]
    fn deref(&self) -> &Role {
        &self.0
    }
}

impl CurrentRole {
    /// Returns the role at a start: a follower without a known leader.
    pub(in crate::node) fn at_start(deadline: Time) -> Self {
        Self(Role::Follower(Follower::new(deadline)))
    }

    #[inline]
    pub(in crate::node) const fn as_follower_mut(&mut self) -> Option<&mut Follower> {
        match &mut self.0 {
            Role::Follower(follower) => Some(follower),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => None,
        }
    }

    /// Returns the campaign of a pre-candidate or a candidate.
    pub(in crate::node) const fn campaign_mut(&mut self) -> Option<&mut Campaign> {
        match &mut self.0 {
            Role::PreCandidate(campaign) | Role::Candidate(campaign) => Some(campaign),
            Role::Follower(_) | Role::Leader(_) => None,
        }
    }

    #[inline]
    pub(in crate::node) const fn as_leader_mut(&mut self) -> Option<&mut Leader> {
        match &mut self.0 {
            Role::Leader(leader) => Some(leader),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns a leader's view of a peer.
    #[inline]
    pub(in crate::node) fn peer_mut(&mut self, member: Member) -> Option<&mut Progress> {
        self.as_leader_mut()?.peers.get_mut(member)
    }

    /// Returns the survey of versions that a leader carries out.
    pub(in crate::node) fn survey_mut(&mut self) -> Option<&mut Survey> {
        self.as_leader_mut()?.change.as_mut()?.survey_mut()
    }

    /// Lets a leader notify a peer as soon as `index` is committed, because one of the peer's
    /// requests waits for that.
    pub(in crate::node) fn notify_on_commit(&mut self, member: Member, index: Index) {
        if let Some(peer) = self.peer_mut(member) {
            peer.commit_wanted = peer.commit_wanted.max(index);
        }
    }

    /// Returns the spare envelopes of a leader, or of a follower that gets appends.
    #[inline(always)]
    pub(in crate::node) fn spares(&mut self) -> Option<&mut SpareEnvelopes> {
        match &mut self.0 {
            Role::Leader(leader) => Some(&mut leader.spares),
            Role::Follower(follower) => follower.spares(),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }
}

impl Node {
    /// Becomes a follower in `term`, which is the current term or a later one.
    #[cold]
    pub(in crate::node) fn become_follower(&mut self, term: Term, leader: Option<Member>) {
        if let Some(leader) = self.role.as_leader() {
            if leader.transfer.is_none() {
                self.note_health_issue();
            }
            self.counters
                .get_or_insert_default()
                .incoming
                .end_leadership(self.hard_state.term);
        }
        self.remember_reported_role();
        self.end_claim(self.now);
        let is_new_term = term != self.hard_state.term;
        if is_new_term {
            self.hard_state.enter_term(term, &mut self.persistence);
        }
        // A follower's timer keeps running: only a message from its leader or a vote that it grants
        // restarts it (S20).
        let mut follower = match &*self.role {
            // State learned from the leader stays valid within its term.
            Role::Follower(follower) if !is_new_term => follower.clone(),
            Role::Follower(follower) => Follower::new(follower.deadline),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                Follower::new(self.draw_election_deadline())
            }
        };
        follower.leader = leader;
        if let Role::Leader(leader) = self.change_role(Role::Follower(follower)) {
            if let Some(cold) = self.cold.existing_mut() {
                cold.log_reads
                    .retain(|_, read| read.reader == LogReader::Apply);
                cold.upgrade.end_leadership();
            }
            self.end_reads(leader.reads);
            self.answer_held(leader.held);
            // Another leader may finish the change, or its entries may be truncated.
            let asker = leader.change.and_then(|change| change.asker);
            self.finish_control(asker, ControlOutcome::Unknown);
            self.end_transfer(leader.transfer, is_new_term);
        }
    }

    /// Becomes a follower without a leader in the current term.
    pub(in crate::node) fn drop_leader(&mut self, reason: LeaderChangeReason) {
        self.note_leader_lost(reason);
        self.become_follower(self.hard_state.term, None);
    }

    /// Waits for a leader for a new election timeout, with the given state. This node does not
    /// lead.
    pub(in crate::node) fn await_leader(&mut self, mut follower: Follower) {
        follower.deadline = self.draw_election_deadline();
        follower.leader = None;
        self.change_role(Role::Follower(follower));
    }

    /// Becomes a pre-candidate. This clears the known leader and the earlier ballots (S16).
    pub(in crate::node) fn become_pre_candidate(&mut self, campaign: Campaign) {
        self.change_role(Role::PreCandidate(campaign));
    }

    pub(in crate::node) fn become_candidate(&mut self, campaign: Campaign) {
        self.change_role(Role::Candidate(campaign));
    }

    /// Begins to lead. `founders` are the versions of a new cluster: see `founding.rs`.
    #[cold]
    pub(in crate::node) fn become_leader(&mut self, founders: Option<Versions>) {
        let mut leader = Leader::new(
            self.now,
            self.options.heartbeat_interval,
            self.log.last().index.next(),
        );
        // The first answers to its heartbeats may take as long as its ballots did.
        let vote_wait = core::mem::take(&mut self.cold.make_mut().vote_wait);
        leader.contact_stretch = vote_wait.stretch();
        leader.change = Change::inherited(self.log.configuration());
        self.change_role(Role::Leader(Box::new(leader)));
        if let Some(cold) = self.cold.existing_mut() {
            cold.health.forget_apply_lag();
        }
        if let Some(counters) = &mut self.counters {
            counters.incoming = Incoming::default();
        }
        self.redirect_requests();
        self.refresh_peers();
        // Entries of earlier terms are not committed by counting copies, so append one of this term
        // immediately (S44).
        match self.first_agreement(founders) {
            Some(versions) => self.append_agreement(versions),
            None if self.leaves_founding_to_replica() => {
                self.append_own(Payload::Configuration(self.log.configuration().clone()))
            }
            None => self.append_own(Payload::Noop),
        };
        if let Some(leader) = self.role.as_leader_mut() {
            // Whatever its kind, the first entry does not count towards the quota.
            leader.uncommitted_bytes = 0;
        }
        self.append_wait_for_voters();
    }

    /// Replaces the role and returns the previous one.
    fn change_role(&mut self, role: Role) -> Role {
        assert!(
            !matches!(
                (&*self.role, &role),
                (Role::Leader(_), Role::PreCandidate(_) | Role::Candidate(_))
            ),
            "a leader steps down before it campaigns"
        );
        let is_transfer = matches!(&*self.role, Role::Candidate(campaign) if campaign.is_transfer);
        if is_transfer && !matches!(role, Role::Leader(_)) {
            self.note_health_issue();
        }
        self.remember_reported_role();
        self.claim.end();
        core::mem::replace(&mut self.role.0, role)
    }
}
