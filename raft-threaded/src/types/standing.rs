//! The standing of a node in its cluster, in the terms of a server.

use raft_core::replica::{LeaveRefusal, Standing};
use raft_core::{EntryId, Span, Status, Time};

use crate::types::error::ClientError;
use crate::types::membership::Force;

/// The silence of the leader after which an attachment counts as abandoned.
pub(crate) const ABANDONED_AFTER: Span = Span::from_millis(120_000);

/// Returns the name shown in the status.
pub(crate) fn name(status: &Status<'_>, now: Time) -> &'static str {
    match Standing::of(status, now, ABANDONED_AFTER) {
        Standing::Member => "member",
        Standing::Waiting => "waiting",
        Standing::Joining => "joining",
        Standing::Outside | Standing::RemovedBy(_) => "removed",
    }
}

/// Returns the error for client requests, or `None` if the node is a member.
pub(crate) fn refusal(status: &Status<'_>, now: Time) -> Option<ClientError> {
    let node = status.identity.member.node;
    match Standing::of(status, now, ABANDONED_AFTER) {
        Standing::Member => None,
        Standing::Waiting => Some(ClientError::NoCluster { node }),
        Standing::Joining | Standing::Outside => Some(ClientError::NotAMember { node }),
        Standing::RemovedBy(EntryId { index, .. }) => Some(ClientError::Removed { node, index }),
    }
}

impl Force {
    /// Returns the result of the check before solo or reset, unless it is skipped.
    pub(crate) const fn check(self, checked: Result<(), LeaveRefusal>) -> Result<(), ClientError> {
        match (self, checked) {
            (Self::Yes, _) | (Self::No, Ok(())) => Ok(()),
            (Self::No, Err(LeaveRefusal::OtherVoters(others))) => {
                Err(ClientError::OtherVoters { others })
            }
            (Self::No, Err(LeaveRefusal::StillAMember(node))) => {
                Err(ClientError::StillAMember { node })
            }
        }
    }
}
