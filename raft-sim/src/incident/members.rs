//! The members that a note of a history names.

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_core::record::{Kind, Note};

/// A configuration, from a text such as `cluster 1f0c22aa has voters=1,2,3 learners=4 since entry 2.7`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members {
    /// The first digits of the cluster's id.
    pub(super) cluster: String,
    pub(super) voters: BTreeSet<NodeId>,
    /// Also the learners and the outgoing voters.
    pub(super) all: BTreeSet<NodeId>,
}

impl Members {
    /// Returns the configuration in a note, if it names one with voters.
    pub(super) fn of(note: &Note) -> Option<Self> {
        if note.kind != Kind::Members {
            return None;
        }
        let (cluster, lists) = note.text.strip_prefix("cluster ")?.split_once(" has ")?;
        let mut voters = BTreeSet::new();
        let mut all = BTreeSet::new();
        for (role, ids) in lists.split(' ').filter_map(|list| list.split_once('=')) {
            let nodes = ids.split(',').filter_map(|id| id.parse().ok()).map(NodeId);
            if role == "voters" {
                voters.extend(nodes.clone());
            }
            all.extend(nodes);
        }
        (!voters.is_empty()).then(|| Self {
            cluster: cluster.to_string(),
            voters,
            all,
        })
    }
}
