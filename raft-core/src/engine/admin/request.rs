//! The requests of operators, and their errors.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::action::Rejection;
use crate::engine::questions::AskError;
use crate::membership::change::MembershipChange;
use crate::primitives::{ClusterId, EntryId, Identity, NodeId};
use crate::replica::{LeaveRefusal, RequestError};

/// A request of an operator, for [`Engine::admin`](crate::engine::Engine::admin). Any member takes it.
///
/// With `expect`, a request is refused unless that entry has made the present configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminRequest {
    /// Create a cluster with this empty node as its only voter.
    Init {
        /// The address at which peers reach it. Check it: an [`Endpoint`](crate::engine::Endpoint)
        /// gets no answers before it has one. `Move` corrects it.
        address: String,
    },
    /// Ask these nodes for their stores, then add them. Without `expect`, the request waits up to
    /// 30 seconds for a leader, and continues with the next one after a failover.
    Attach {
        /// The new members.
        joiners: Vec<Joiner>,
        /// The entry that must have made the configuration, if any.
        expect: Option<EntryId>,
    },
    /// Ask a node for its store, and give that the role of the node's earlier store.
    Replace {
        /// The member that has lost its disk.
        node: NodeId,
        /// The address at which it runs now.
        address: String,
        /// The entry that must have made the configuration, if any.
        expect: Option<EntryId>,
    },
    /// Check that a member answers at a new address, and put that into the configuration.
    Move {
        /// The member.
        node: NodeId,
        /// Its new address.
        address: String,
        /// The entry that must have made the configuration, if any.
        expect: Option<EntryId>,
    },
    /// Remove, promote or demote members, or make any other change without asking a node.
    Change(MembershipChange),
    /// Transfer leadership to this voter, or to the most suitable one.
    Transfer(Option<NodeId>),
    /// Make this node the only member of a new cluster, with its data.
    Solo {
        /// The cluster that the node must belong to, if any.
        expect: Option<ClusterId>,
        /// Whether to go on although there are other voters.
        force: Force,
        /// The time since 1970. It puts the terms of the new cluster above those of the old one.
        calendar: Duration,
    },
    /// Delete all data of this node, which then halts.
    Reset(Force),
}

/// A node that is to join a cluster. Either it runs on an empty store and waits, or it is a former
/// member that joins again with its data.
///
/// ```
/// use raft_core::NodeId;
/// use raft_core::engine::{Joiner, MemberRole};
///
/// let joiner = Joiner { node: NodeId(4), address: "db4:7104".into(), part: MemberRole::Voter };
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joiner {
    /// The node's id.
    pub node: NodeId,
    /// The address on which the node listens for peers, such as `host:port`.
    pub address: String,
    /// The role of the node in the cluster.
    pub part: MemberRole,
}

/// The role of a member in its cluster: voter or learner.
#[doc(alias("Role", "suffrage"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRole {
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

/// The reason why an [`AdminRequest`] has failed. Only `Request` can leave its outcome unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The node or its leader has refused the request, or has not answered.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The request could harm other members, and was not forced.
    #[error("{0}; use force if you are certain")]
    Leave(#[from] LeaveRefusal),
    /// The node at an address has not introduced itself.
    #[error("expected node {node} at {address}, found no answer: {error}")]
    Unanswered {
        /// The node that was asked.
        node: NodeId,
        /// Its address.
        address: String,
        /// Its identity, unless it is to be added.
        expected: Option<Identity>,
        /// The cause.
        error: AskError,
    },
    /// Another node or store answers at an address, or the node belongs to another cluster.
    #[error(
        "expected node {node} at {address}, {}; found node {} with store {} of cluster {}",
        if expected.is_some() { "with the store of the member" } else { "empty or of this cluster" },
        found.member.node, found.member.store, found.cluster
    )]
    Unexpected {
        /// The node that was asked.
        node: NodeId,
        /// Its address.
        address: String,
        /// Its identity, unless it is to be added.
        expected: Option<Identity>,
        /// The identity that has answered.
        found: Box<Identity>,
    },
    /// The configuration has no address of this leader, so a new node could not reply to it.
    #[error("node {0} leads, and has no address that new nodes can reach; move it to one first")]
    NoAddress(NodeId),
    /// The members of a cluster send messages to an earlier store of this node.
    #[error("node {0} is a member of a running cluster with another disk; mount or replace that")]
    Wanted(NodeId),
}

impl From<Rejection> for AdminError {
    fn from(rejection: Rejection) -> Self {
        Self::Request(rejection.into())
    }
}

impl Force {
    /// Returns the result of a check, unless it is skipped.
    ///
    /// # Errors
    ///
    /// That of the check.
    #[doc(hidden)]
    pub const fn check(self, checked: Result<(), LeaveRefusal>) -> Result<(), LeaveRefusal> {
        match self {
            Self::Yes => Ok(()),
            Self::No => checked,
        }
    }
}
