//! Replacing the store of a node in one change of the members.
//!
//! Invariant: the old store keeps its vote until the new one has caught up, and a node that is no
//! member is not added.

use alloc::string::String;
use alloc::vec::Vec;

use crate::membership::change::{ChangeRefusal, MemberChange, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::node::Status;
use crate::primitives::{Member, NodeId};

use super::Admin;

impl Admin {
    /// Returns the change that gives a node's role to its new store `member`, for example after
    /// the loss of a disk. It expects the configuration of `status`.
    ///
    /// After an unknown outcome, ask the node for its store again, and repeat this call. If the
    /// store has the role already, the change succeeds without an effect.
    ///
    /// # Errors
    ///
    /// [`ChangeRefusal::NotAMember`] if the node is not a member with any store.
    pub fn replacement(
        status: &Status<'_>,
        member: Member,
        address: String,
    ) -> Result<MembershipChange, ChangeRefusal> {
        let configuration = status.configuration;
        let present = configuration.member_of(member.node);
        let present = present.ok_or(ChangeRefusal::NotAMember(member.node))?;
        let addition = if configuration.voters.contains(&present) {
            MemberChange::AddVoter { member, address }
        } else {
            MemberChange::AddLearner { member, address }
        };
        let mut change = MembershipChange::new(removals(configuration, member.node));
        change.changes.push(addition);
        change.expect = Some(status.configured);
        Ok(change)
    }
}

/// Returns the changes that remove all stores of a node.
pub(super) fn removals(configuration: &Configuration, node: NodeId) -> Vec<MemberChange> {
    alloc::vec![MemberChange::Remove { node }; configuration.stores_of(node).len()]
}
