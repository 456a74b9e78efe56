//! Lets a host observe and postpone the campaigns of a node.
//!
//! Read first: `groups/campaigns/admission.rs`, which decides when a node may campaign.

use crate::node::{Node, Role};
use crate::types::Time;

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

impl Node {
    /// Returns whether a `Tick` at this time may start a campaign.
    pub(crate) fn is_campaign_due(&self, at: Time) -> bool {
        !self.role.is_leader() && at >= self.role.deadline(self.claim) && self.may_campaign()
    }

    pub(crate) fn candidacy(&self) -> Candidacy {
        match &*self.role {
            Role::Follower(follower) if follower.leader.is_some() || self.is_stopped => {
                Candidacy::Decided
            }
            Role::Follower(follower) if follower.deadline == Time::NEVER => Candidacy::Suspended,
            Role::Follower(_) => Candidacy::Leaderless,
            Role::Candidate(_) if !self.persistence.hard_state_is_durable() => {
                Candidacy::StoresVote
            }
            Role::PreCandidate(_) | Role::Candidate(_) => Candidacy::Asks,
            Role::Leader(leader) if self.log.commit_index < leader.noop => Candidacy::Elected,
            Role::Leader(_) => Candidacy::Decided,
        }
    }

    pub(in crate::node) fn on_postpone_campaign(&mut self) {
        if self.is_campaign_due(self.now) {
            self.on_election_timeout(false);
        }
    }
}
