//! Whether a node is a member of its cluster, in the terms of a server.

use raft_core::replica::MembershipState;
use raft_core::{EntryId, Span, Status, Time};

use crate::error::ClientError;
use crate::status::kinds::Standing;

/// The silence of the leader after which an attachment counts as abandoned.
pub(crate) const ABANDONED_AFTER: Span = Span::from_millis(120_000);

/// Returns what the status shows.
pub(crate) fn standing(status: &Status<'_>, now: Time) -> Standing {
    match MembershipState::of(status, now, ABANDONED_AFTER) {
        MembershipState::Member => Standing::Member,
        MembershipState::Waiting => Standing::Waiting,
        MembershipState::Joining => Standing::Joining,
        MembershipState::Outside | MembershipState::RemovedBy(_) => Standing::Removed,
    }
}

/// Returns whether a node that is no member may be about to become one.
pub(crate) fn may_be_joining(status: &Status<'_>, now: Time) -> bool {
    match MembershipState::of(status, now, ABANDONED_AFTER) {
        MembershipState::Waiting | MembershipState::Joining => true,
        // After a restart, a joiner has not heard its leader yet.
        MembershipState::Outside => !status.was_member(),
        MembershipState::Member | MembershipState::RemovedBy(_) => false,
    }
}

/// Returns the error that requests get because the node is no member, or `None` if it is one.
#[must_use]
pub fn refusal(status: &Status<'_>, now: Time) -> Option<ClientError> {
    let node = status.identity.member.node;
    match MembershipState::of(status, now, ABANDONED_AFTER) {
        MembershipState::Member => None,
        MembershipState::Waiting => Some(ClientError::NoCluster { node }),
        MembershipState::Joining | MembershipState::Outside => {
            Some(ClientError::NotAMember { node })
        }
        MembershipState::RemovedBy(EntryId { index, .. }) => {
            Some(ClientError::Removed { node, index })
        }
    }
}
