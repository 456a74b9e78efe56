//! Errors of the check that a node runs at an address.

use raft_core::{ClusterId, NodeId, StorageId};

use crate::error::advice::Advised;

/// Reasons why a node was not attached, or a member not moved: it was not found at its address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The node does not answer.
    #[error(
        "node {node} does not answer at {address}: {error}; start it there first, {}",
        how_to_start(*node, *is_member)
    )]
    Silent {
        /// The node.
        node: NodeId,
        /// The address at which it was expected.
        address: String,
        /// The error of the operating system.
        error: String,
        /// Whether it is a member that was to be moved.
        is_member: bool,
    },
    /// The address does not belong to a node.
    #[error("node {node} was expected at {address}: {error}")]
    NotAPeer {
        /// The node.
        node: NodeId,
        /// The address at which it was expected.
        address: String,
        /// A description of what answered instead.
        error: String,
    },
    /// A different node answers at the address.
    #[error(
        "expected node {node} at {address}, found node {found}; give the address at which node \
         {node} listens for peers"
    )]
    OtherNode {
        /// The node.
        node: NodeId,
        /// The address at which it was expected.
        address: String,
        /// The node that answered.
        found: NodeId,
    },
    /// The node to attach belongs to another cluster.
    #[error(
        "node {node} at {address} belongs to cluster {cluster}; reset it with {} before attaching \
         it to another cluster; that deletes its data, so first make sure that it is not the only \
         copy",
        Advised::Reset
    )]
    Occupied {
        /// The node.
        node: NodeId,
        /// Its address.
        address: String,
        /// The cluster that it belongs to.
        cluster: ClusterId,
    },
    /// The member to move has another store: it was created again, or belongs to another cluster.
    #[error(
        "node {node} at {address} has store {} of cluster {}, expected the member with store {} of \
         cluster {}; detach node {node} and attach the node at this address instead, or give the \
         address of the member",
        found.0, found.1, expected.0, expected.1
    )]
    OtherStore {
        /// The node.
        node: NodeId,
        /// The new address.
        address: String,
        /// The store and the cluster of the member.
        expected: (StorageId, ClusterId),
        /// The store and the cluster of the node that answered.
        found: (StorageId, ClusterId),
    },
}

fn how_to_start(node: NodeId, is_member: bool) -> String {
    if is_member {
        "or use force if it will start there later".to_string()
    } else {
        format!("with {}", Advised::StartJoiner(node))
    }
}
