//! Lets a host observe and postpone the campaigns of a node.
//!
//! Read first: `groups/campaigns/admission.rs`, which decides when a node may campaign.

use crate::message::{Body, Envelope};
use crate::node::health::handover::postpone_handover;
use crate::node::{Node, Role};
use crate::primitives::{Member, Time};

/// The part of a node in the election of its group, for a host that limits campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Candidacy {
    /// It knows no leader, and its election timer runs.
    Leaderless,
    /// It knows no leader, and its host has stopped its timer.
    Suspended,
    /// It waits for ballots.
    Asks,
    /// It waits for its disk before it asks for votes.
    StoresVote,
    /// It leads, but has not committed an entry yet.
    Elected,
    /// It follows a leader, has committed an entry as one, or has halted.
    Decided,
}

impl Candidacy {
    pub(crate) fn of(node: &Node) -> Self {
        match &*node.role {
            Role::Follower(follower) if follower.leader.is_some() || node.is_stopped => {
                Self::Decided
            }
            Role::Follower(follower) if follower.deadline == Time::NEVER => Self::Suspended,
            Role::Follower(_) => Self::Leaderless,
            Role::Candidate(_) if !node.persistence.hard_state_is_durable() => Self::StoresVote,
            Role::PreCandidate(_) | Role::Candidate(_) => Self::Asks,
            Role::Leader(leader) if node.log.commit_index < leader.noop => Self::Elected,
            Role::Leader(_) => Self::Decided,
        }
    }
}

impl Node {
    /// Returns whether a message asks for a pre-vote for the same term as this node does, and this
    /// node is the better candidate. The group decides between equal logs, so that no host wins all
    /// such elections.
    pub(crate) fn outranks(&self, rival: &Envelope) -> bool {
        let (Role::PreCandidate(campaign), Body::RequestPreVote { last }) =
            (&*self.role, &rival.body)
        else {
            return false;
        };
        let rank = |last, member: Member| (last, member.node.0 ^ self.identity.group.0);
        campaign.session.term == rival.session.term
            && rank(self.unstored_entries().last_after_drop(), self.me())
                > rank(*last, rival.from.member)
    }

    /// Returns whether a reply belongs to the present campaign.
    pub(crate) fn awaits_ballot(&self, reply: &Envelope) -> bool {
        matches!(&*self.role, Role::PreCandidate(campaign) | Role::Candidate(campaign) if campaign.session == reply.session)
    }

    /// Returns whether a `Tick` at this time may start a campaign.
    pub(crate) fn is_campaign_due(&self, at: Time) -> bool {
        !self.role.is_leader() && at >= self.role.deadline(self.claim) && self.may_campaign()
    }

    pub(in crate::node) fn on_postpone_campaign(&mut self) {
        if self.is_campaign_due(self.now) {
            self.on_election_timeout(false);
        }
        postpone_handover(self);
    }
}
