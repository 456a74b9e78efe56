//! The members of a cluster with their ports for clients, as one node knows them.

use raft_core::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

/// The members of a cluster, for remote clients that follow it. It is part of their protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    pub(crate) cluster: ClusterId,
    /// Whether the node has contact with a leader. Otherwise the members may have changed.
    pub(crate) is_current: bool,
    pub(crate) members: Members,
}

/// Each member with the address of its client port, if that is known.
pub(crate) type Members = Vec<(NodeId, Option<String>)>;
