//! Types for changes of membership.

pub use raft_core::engine::{Force, Joiner, MemberRole};
use raft_core::{ClusterId, MemberChange, NodeId, StorageId};

/// The result of making a node a single-node cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SoloOutcome {
    /// The last entry that was known to be committed. A stopped node knows only what its log recorded, so later
    /// entries may have been committed, too.
    pub committed: u64,
    /// The last entry that was kept. Entries after `committed` may never have been committed by the old cluster.
    pub last: u64,
}

/// A member and its new address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The member.
    pub node: NodeId,
    /// The address on which it listens for peers: `host:port`.
    pub address: String,
}

/// Reasons why a member's address was not changed: the member was not found at the new one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The node does not answer.
    #[error(
        "node {node} does not answer at {address}: {error}; start it there first, or use force if it will start \
         there later"
    )]
    Silent {
        /// The member whose address was to be changed.
        node: NodeId,
        /// The new address.
        address: String,
        /// The error of the operating system.
        error: String,
    },
    /// The address does not belong to a node.
    #[error("node {node} was expected at {address}: {error}")]
    NotAPeer {
        /// The member whose address was to be changed.
        node: NodeId,
        /// The new address.
        address: String,
        /// A description of what answered instead.
        error: String,
    },
    /// A different node answers at the address.
    #[error(
        "expected node {node} at {address}, found node {found}; give the address at which node {node} listens for \
         peers"
    )]
    OtherNode {
        /// The member whose address was to be changed.
        node: NodeId,
        /// The new address.
        address: String,
        /// The node that answered.
        found: NodeId,
    },
    /// The node has another store: it was created again, or belongs to another cluster.
    #[error(
        "node {node} at {address} has store {} of cluster {}, expected the member with store {} of cluster {}; \
         detach node {node} and attach the node at this address instead, or give the address of the member",
        found.0, found.1, expected.0, expected.1
    )]
    OtherStore {
        /// The member whose address was to be changed.
        node: NodeId,
        /// The new address.
        address: String,
        /// The store and the cluster of the member.
        expected: (StorageId, ClusterId),
        /// The store and the cluster of the node that answered.
        found: (StorageId, ClusterId),
    },
}

impl Move {
    /// Returns the change of membership, without a check.
    pub(crate) fn change(&self) -> MemberChange {
        MemberChange::SetAddress {
            node: self.node,
            address: self.address.clone(),
        }
    }
}
