//! Types for changes of membership.

use std::time::Duration;

use raft_core::{ClusterId, Member, MemberChange, NodeId, Versions};

use crate::base::clock;
use crate::transport::Inquiry;
use crate::transport::tcp::who_is::AskError;
use crate::types::error::JoinerError;

/// Time limit for a node's answer to the question for its identity.
pub(crate) const PATIENCE: Duration = Duration::from_secs(3);
/// The pause before the question is repeated.
const PAUSE: Duration = Duration::from_millis(100);

/// A node that is to join a cluster. Either it runs on an empty store ([`crate::init_joiner`]) and waits, or it is a
/// former member that joins again with its data.
///
/// ```
/// use raft_core::NodeId;
/// use raft_threaded::{Joiner, Part};
///
/// let joiner = Joiner { node: NodeId(4), address: "db4:7104".into(), part: Part::Voter };
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joiner {
    /// The node's id.
    pub node: NodeId,
    /// The address on which the node listens for peers: `host:port`.
    pub address: String,
    /// The role of the node in the cluster.
    pub part: Part,
}

/// The role of a member in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Receives all entries and votes, after it has caught up.
    Voter,
    /// Receives all entries and does not vote.
    Learner,
}

/// Whether to skip the checks that protect other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    /// Refuse an action that may harm other members.
    No,
    /// Skip these checks.
    Yes,
}

/// The result of making a node a single-node cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alone {
    /// The last entry that was known to be committed. A stopped node knows only what its log recorded, so later
    /// entries may have been committed, too.
    pub committed: u64,
    /// The last entry that was kept. Entries after `committed` may never have been committed by the old cluster.
    pub last: u64,
}

impl Joiner {
    /// Asks the node for its identity, and returns the change that adds it, with the versions that it knows. Blocks while it waits for the answer.
    pub(crate) fn ask(
        &self,
        inquiry: &dyn Inquiry,
        own: ClusterId,
    ) -> Result<(MemberChange, Versions), JoinerError> {
        let (node, address) = (self.node, self.address.clone());
        let until = clock::after(PATIENCE);
        let mut answer = inquiry.who_is(&address, PATIENCE);
        // The node may have been started a moment ago.
        while matches!(answer, Err(AskError::Io(_))) && clock::now() < until {
            let _ = crossbeam_channel::after(PAUSE).recv();
            answer = inquiry.who_is(&address, PATIENCE);
        }
        let introduction = match answer {
            Ok(introduction) => introduction,
            Err(AskError::Io(error)) => {
                let error = error.to_string();
                return Err(JoinerError::Silent {
                    node,
                    address,
                    error,
                });
            }
            Err(AskError::Strange(error) | AskError::Untrusted(error)) => {
                return Err(JoinerError::NotAPeer {
                    node,
                    address,
                    error,
                });
            }
        };
        let found = introduction.identity;
        if found.member.node != node {
            let found = found.member.node;
            return Err(JoinerError::OtherNode {
                node,
                address,
                found,
            });
        }
        // A node of this cluster may be a former or a current member: the leader checks that.
        if found.cluster != ClusterId::NONE && found.cluster != own {
            let cluster = found.cluster;
            return Err(JoinerError::Occupied {
                node,
                address,
                cluster,
            });
        }
        Ok((self.change(found.member), introduction.versions))
    }

    fn change(&self, member: Member) -> MemberChange {
        let address = self.address.clone();
        match self.part {
            Part::Voter => MemberChange::AddVoter { member, address },
            Part::Learner => MemberChange::AddLearner { member, address },
        }
    }
}
