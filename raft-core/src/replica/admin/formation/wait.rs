//! The reasons for which an empty node waits.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::primitives::{ClusterId, NodeId};
use crate::wal::DiskError;

/// The reason why a node has no cluster yet. Its text is meant for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormationWait {
    /// These nodes have not answered with a list of peers. One of them may have the data.
    /// Only the driver knows why.
    #[error("waiting for {} to answer", names(.0))]
    Answers(Vec<NodeId>),
    /// The second node has answered at the address of the first.
    #[error("expected node {0} at its address, found node {1}: correct the list of peers")]
    OtherNode(NodeId, NodeId),
    /// These nodes have other nodes or addresses in their lists, or are not to form a cluster.
    #[error(
        "waiting for {} to agree: give all nodes the same list of peers, and let all of them form \
         the cluster",
        names(.0)
    )]
    Agreement(Vec<NodeId>),
    /// These nodes have to take the next step in creating the cluster.
    #[error("waiting for {} to go on with creating the cluster", names(.0))]
    Creation(Vec<NodeId>),
    /// Disks were lost while the cluster was being created, so it can never be completed.
    #[error(
        "{} lost a disk while the cluster was being created, or took part in another attempt; no \
         listed node has data, so create the cluster by hand with `init` on one node",
        names(.0)
    )]
    Interrupted(Vec<NodeId>),
    /// This node is bound to a cluster with that node, which its list no longer has.
    #[error(
        "this node has begun to create a cluster with node {0}, which is no longer listed: list it \
         again; if no unlisted node has data, you can instead call `init` on one node"
    )]
    Unlisted(NodeId),
    /// All nodes are empty, but this one knows that they had a cluster.
    #[error(
        "node {0} has seen a cluster, but no listed node has its data any more: mount the missing \
         disk, or restore or import the data on one node; `init` creates a new, empty cluster"
    )]
    MissingCluster(NodeId),
    /// This node is not to form a cluster, and is no member of one.
    #[error("waiting to be attached: this node was not told to form or join a cluster by itself")]
    Attachment,
    /// The leader of this cluster has to add the node.
    #[error(
        "waiting for the leader of cluster {0} to add this node; it needs a majority, and the same \
         list of peers"
    )]
    Admission(ClusterId),
    /// The leader of this cluster is sending its state to the node.
    #[error("joining cluster {0}: waiting for the state that its leader is sending")]
    State(ClusterId),
    /// An earlier store of this node is a member, and the leader has to replace it.
    #[error(
        "an earlier disk of this node is a member of cluster {0}; waiting for the leader to \
         replace it, which needs the same list of peers, and a majority of the voters without this \
         node"
    )]
    AutomaticReplacement(ClusterId),
    /// An earlier store of this node is a member, and an operator has to replace it.
    #[error(
        "an earlier disk of this node is a member of cluster {0}: check that it is mounted; if it \
         is lost, call `replace` on a member"
    )]
    ManualReplacement(ClusterId),
    /// The node was a voter of this cluster, and was removed.
    #[error("this node was detached from cluster {0}: call `attach` on a member to add it again")]
    Detached(ClusterId),
    /// The node cannot store its record.
    #[error("cannot store the record of the formation; trying again: {0}")]
    Disk(DiskError),
}

impl FormationWait {
    /// Returns the cluster that the node waits to get into, if it has found one.
    #[must_use]
    pub const fn cluster(&self) -> Option<ClusterId> {
        match self {
            Self::Admission(cluster)
            | Self::State(cluster)
            | Self::AutomaticReplacement(cluster)
            | Self::ManualReplacement(cluster)
            | Self::Detached(cluster) => Some(*cluster),
            Self::Answers(_)
            | Self::OtherNode(..)
            | Self::Agreement(_)
            | Self::Creation(_)
            | Self::Interrupted(_)
            | Self::Unlisted(_)
            | Self::MissingCluster(_)
            | Self::Attachment
            | Self::Disk(_) => None,
        }
    }

    /// Returns whether the nodes cannot go on by themselves, so that the text advises `init`.
    pub(super) const fn advises_init(&self) -> bool {
        matches!(
            self,
            Self::Interrupted(_) | Self::Unlisted(_) | Self::MissingCluster(_)
        )
    }
}

fn names(nodes: &[NodeId]) -> String {
    if nodes.is_empty() {
        // The list has no other node.
        return "this node".to_string();
    }
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    alloc::format!("{noun} {}", ids.join(", "))
}
