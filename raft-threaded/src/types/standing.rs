//! Whether a node is a member of a cluster.

use raft_core::{ClusterId, EntryId, Span, Status, Time};

use crate::base::clock;
use crate::types::error::ClientError;

/// The silence of the leader after which an attachment counts as abandoned.
const SILENCE_MAX: Span = Span::from_millis(120_000);

/// The relation of a node to its cluster, as far as the node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The node is in its latest configuration.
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

impl Standing {
    pub(crate) fn of(status: &Status<'_>) -> Self {
        Self::at(status, clock::now)
    }

    /// Reads the clock only if the node is no member: this runs for every read.
    fn at(status: &Status<'_>, now: impl Fn() -> Time) -> Self {
        let member = status.identity.member;
        if status.identity.cluster == ClusterId::NONE {
            Self::Waiting
        } else if !status.configuration.contains(member) {
            // The leader of a removed node falls silent. One behind a slow link may do so for a while.
            let lost = status.leader_change.filter(|_| !status.was_member());
            let may_resume = lost.is_some_and(|lost| now() < lost.at + SILENCE_MAX);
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

    /// Returns the name shown in the status.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Waiting => "waiting",
            Self::Joining => "joining",
            Self::Outside | Self::RemovedBy(_) => "removed",
        }
    }

    /// Returns the error for client requests, or `None` if the node is a member.
    pub(crate) fn refusal(self, status: &Status<'_>) -> Option<ClientError> {
        let node = status.identity.member.node;
        match self {
            Self::Member => None,
            Self::Waiting => Some(ClientError::NoCluster { node }),
            Self::Joining | Self::Outside => Some(ClientError::NotAMember { node }),
            Self::RemovedBy(id) => Some(ClientError::Removed {
                node,
                index: id.index,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{
        Body, Boot, Configuration, Envelope, Event, GroupId, Identity, Index, Input, Member, Node,
        NodeId, Options, Restored, Round, Session, StorageId, Term,
    };

    use super::*;

    fn identity(node: u64) -> Identity {
        let (node, store) = (NodeId(node), StorageId(node.into()));
        Identity {
            group: GroupId(0),
            cluster: ClusterId(1),
            member: Member { node, store },
        }
    }

    /// Regression: a new node behind a slow link was called removed whenever a heartbeat was late.
    #[test]
    fn a_new_node_is_still_joining_after_a_short_silence_of_the_leader() {
        let (leader, own) = (identity(1), identity(2));
        let restored = Restored::new(own, Configuration::of_voters([leader.member]));
        let mut node = Node::new(Time(0), Options::default(), restored).unwrap();
        let mut after = |seconds: u64, input| {
            let at = Time(0) + Span::from_millis(seconds * 1_000);
            let _ = node.step(Event { at, input });
            let status = node.status();
            (status.leader.is_some(), Standing::at(&status, || at))
        };
        let heartbeat = Input::Receive(Box::new(Envelope {
            from: leader,
            boot: Boot(1),
            to: own.member,
            term: Term(1),
            session: Session {
                term: Term(1),
                ..Session::default()
            },
            body: Body::Heartbeat {
                commit: Index(0),
                read_index: Index(9),
                round: Round(1),
                promise: Span(0),
                priority: 1,
            },
        }));
        assert_eq!(after(1, heartbeat), (true, Standing::Joining));
        assert_eq!(after(10, Input::Tick), (false, Standing::Joining));
        assert_eq!(after(200, Input::Tick), (false, Standing::Outside));
    }
}
