//! Whether a node is a member of a cluster, and whether it may leave it.

use crate::node::Status;
use crate::primitives::{ClusterId, EntryId, NodeId, Span, Time};

use super::Admin;

/// The relation of a node to its cluster, as far as the node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipState {
    /// The node is in its latest configuration, as a voter or a learner.
    Member,
    /// The node belongs to no cluster yet.
    Waiting,
    /// A leader sends the node its log, which does not contain the entry yet that adds the node.
    Joining,
    /// The node is not in the latest configuration of its log.
    Outside,
    /// Other nodes report that this entry removed the node; the entry is not in its log.
    RemovedBy(EntryId),
}

impl MembershipState {
    /// Returns the membership state of a node. An attachment counts as abandoned after its leader
    /// was silent for `silence_max`; the servers of `raft-threaded` take two minutes.
    #[must_use]
    pub fn of(status: &Status<'_>, now: Time, silence_max: Span) -> Self {
        if status.identity.cluster == ClusterId::NONE {
            Self::Waiting
        } else if !status.configuration.contains(status.identity.member) {
            // The leader of a removed node falls silent. One behind a slow link may do so for a while.
            let lost = status.leader_change.filter(|_| !status.was_member());
            let may_resume = lost.is_some_and(|lost| now < lost.at + silence_max);
            if status.awaits.is_some() && (status.leader.is_some() || may_resume) {
                Self::Joining
            } else {
                Self::Outside
            }
        } else {
            // A node that has a leader is a member, regardless of earlier reports.
            let removed = status.removed.filter(|_| status.leader.is_none());
            removed.map_or(Self::Member, Self::RemovedBy)
        }
    }
}

/// Reason why a node should not leave its cluster unless an operator forces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaveRefusal {
    /// If these voters still run, two clusters would serve diverging histories. Only the operator can know.
    #[error("the cluster has {0} other voters")]
    OtherVoters(u64),
    /// The cluster would lose the vote of the node, and the entries that it acknowledged.
    #[error("node {0} is still a member of its cluster")]
    StillAMember(NodeId),
}

impl Admin {
    /// Checks that `Input::Solo` harms no other member.
    ///
    /// # Errors
    ///
    /// If there are other voters, in either half of a joint configuration.
    pub fn check_solo(status: &Status<'_>) -> Result<(), LeaveRefusal> {
        let own = status.identity.member;
        let configuration = status.configuration;
        let members = configuration.members().into_iter();
        let others = members.filter(|member| *member != own && configuration.is_voter(*member));
        match others.count() {
            0 => Ok(()),
            others => Err(LeaveRefusal::OtherVoters(others as u64)),
        }
    }

    /// Checks that `Input::Reset` harms no other member.
    ///
    /// # Errors
    ///
    /// If the node is a member, or was a voter and does not know yet that its removal is committed. One that was removed while it
    /// was offline learns that from the others.
    pub fn check_reset(status: &Status<'_>) -> Result<(), LeaveRefusal> {
        // The time only tells the nodes apart that are no members.
        let is_member = MembershipState::of(status, Time(0), Span(0)) == MembershipState::Member;
        // The next leader may lack a removal that is not committed, and then need this vote to be elected at all.
        let may_be_needed = status.may_be_voter() && status.removed.is_none();
        if is_member || may_be_needed {
            return Err(LeaveRefusal::StillAMember(status.identity.member.node));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::{heartbeat, identity};
    use crate::{Configuration, Event, Index, Input, Node, Options, Restored, Round};

    /// Regression: a new node behind a slow link was called removed whenever a heartbeat was late.
    #[test]
    fn a_new_node_is_still_joining_after_a_short_silence_of_the_leader() {
        let leader = identity(2);
        let own = identity(1);
        let restored = Restored::new(own, Configuration::of_voters([leader.member]));
        let mut node = Node::new(Time(0), Options::default(), restored, 0).unwrap();
        let mut after = |seconds: u64, input| {
            let at = Time(0) + Span::from_millis(seconds * 1_000);
            let _ = node.step(Event { at, input });
            let status = node.status();
            let standing = MembershipState::of(&status, at, Span::from_millis(120_000));
            (status.leader.is_some(), standing)
        };
        let heartbeat = heartbeat(Round(1), Index(9), Span(0));
        assert_eq!(after(1, heartbeat), (true, MembershipState::Joining));
        assert_eq!(after(10, Input::Tick), (false, MembershipState::Joining));
        assert_eq!(after(200, Input::Tick), (false, MembershipState::Outside));
    }
}
