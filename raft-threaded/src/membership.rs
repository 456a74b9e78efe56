//! Types for changes of membership.

pub use raft_core::engine::{Force, Joiner, MemberRole};
use raft_core::{MemberChange, NodeId};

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

impl Move {
    /// Returns the change of membership, without a check.
    pub(crate) fn change(&self) -> MemberChange {
        MemberChange::SetAddress {
            node: self.node,
            address: self.address.clone(),
        }
    }
}
