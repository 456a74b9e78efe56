//! Changing the address of a member, also while this node does not have the latest configuration yet.
//!
//! An address is changed on top of the configuration in which this node found the member. A follower can receive the latest
//! one late, and the leader then refuses the request. If nobody required a configuration, this node waits for that of the
//! leader, and continues with it.
//!
//! Invariant: this node continues only if the member still has the store and the address of the time of the request. So it
//! never reverts another change.

use alloc::string::String;

use crate::action::Rejection;
use crate::membership::change::{ChangeRefusal, MemberChange, MembershipChange};
use crate::node::Status;
use crate::primitives::{ClusterId, EntryId, Identity, Member, NodeId, RequestId, Time};
use crate::replica::RequestError;

use super::{Admin, AdminStep};

/// A change of an address that requires no configuration.
#[derive(Debug)]
pub(super) struct AddressChange {
    to: (NodeId, String),
    cluster: ClusterId,
    /// The member with its address at the time of the request, if this node knew it.
    found: Option<(Member, String)>,
    until: Time,
    /// The configuration of the leader, and the time of the next check while this node waits for it.
    awaited: EntryId,
    pub(super) check_at: Option<Time>,
}

impl Admin {
    /// Begins to move a member to a new address, at which it must answer. `expect` is the entry that must have created the
    /// present configuration. Without it, this node waits up to the request timeout for the leader's configuration.
    /// If the leader fails meanwhile, the outcome is unknown, and the request may be repeated.
    pub fn move_member(
        &mut self,
        now: Time,
        status: &Status<'_>,
        request: RequestId,
        to: (NodeId, String),
        expect: Option<EntryId>,
    ) -> AdminStep {
        if expect.is_none() {
            let change = AddressChange {
                to: to.clone(),
                cluster: status.identity.cluster,
                found: find(status, to.0),
                until: now + self.request_timeout,
                awaited: status.configured,
                check_at: None,
            };
            self.moves.insert(request, change);
        } else if expect != Some(status.configured) {
            // The member would be looked up in one configuration, and the change applied to another.
            return stale(status.configured);
        }
        attempt(status, to)
    }

    /// Returns whether a refused request continues once this node has the configuration of the leader.
    pub(super) fn awaits_configuration(
        &mut self,
        now: Time,
        request: RequestId,
        error: RequestError,
    ) -> bool {
        if let RequestError::Rejected(Rejection::Change(ChangeRefusal::Stale { found })) = error
            && let Some(change) = self.moves.get_mut(&request)
            && now < change.until
        {
            change.awaited = found;
            change.check_at = Some(now + self.pause);
            return true;
        }
        false
    }

    pub(super) fn continue_move(
        &mut self,
        now: Time,
        status: &Status<'_>,
        request: RequestId,
    ) -> Option<AdminStep> {
        let change = self.moves.get_mut(&request)?;
        let has_time = now < change.until;
        if status.configured.index < change.awaited.index && has_time {
            change.check_at = Some(now + self.pause);
            return None;
        }
        let found = find(status, change.to.0);
        let is_untouched = change.found.is_none() || change.found == found;
        if status.identity.cluster != change.cluster || !is_untouched || !has_time {
            return Some(stale(change.awaited));
        }
        change.found = found;
        change.check_at = None;
        Some(attempt(status, change.to.clone()))
    }
}

/// Returns the change on top of this node's configuration. The leader refuses it if it has another one, or no such member.
fn attempt(status: &Status<'_>, (node, address): (NodeId, String)) -> AdminStep {
    let mut change = MembershipChange::new([MemberChange::SetAddress {
        node,
        address: address.clone(),
    }]);
    change.expect = Some(status.configured);
    let Some(member) = status.configuration.member_of(node) else {
        return AdminStep::Change(change);
    };

    AdminStep::Verify {
        member: Identity {
            member,
            ..status.identity
        },
        address,
        change,
    }
}

/// Returns the member with this id, and its address.
fn find(status: &Status<'_>, node: NodeId) -> Option<(Member, String)> {
    let member = status.configuration.member_of(node)?;
    let address = status.configuration.addresses.get(&member);
    Some((member, address.cloned().unwrap_or_default()))
}

fn stale(found: EntryId) -> AdminStep {
    AdminStep::Answer(Err(Rejection::Change(ChangeRefusal::Stale { found }).into()))
}
