//! The limits that a list of peers puts on a node.

use serde::{Deserialize, Serialize};

use crate::primitives::{ClusterId, NodeId};

/// The limits that a [`Formation`](crate::replica::Formation) puts on its node.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guards {
    /// Whether the blank store takes part in a formation that can still succeed.
    pub(crate) is_bound: bool,
    /// Whether the blank store has yet to ask its listed peers for the first time.
    pub(crate) is_unasked: bool,
    /// The cluster that the blank store has found among its listed peers, if any.
    pub(crate) found_cluster: ClusterId,
    /// Whether the store is to become a voter, and has never been one.
    pub(crate) seeks_vote: bool,
    /// The voters that the cluster needs before its first write, until its configuration says so.
    pub(crate) awaited_voters: u32,
    /// A listed node in another cluster, while this cluster has no majority of the list.
    pub(crate) rival: Option<NodeId>,
}

impl Guards {
    pub(crate) const NONE: Self = Self {
        is_bound: false,
        is_unasked: false,
        found_cluster: ClusterId::NONE,
        seeks_vote: false,
        awaited_voters: 0,
        rival: None,
    };
}
