//! The errors of the engine's administration, in the terms of a server.

use raft_core::engine::{AdminError, AskError};
use raft_core::replica::LeaveRefusal;

use super::ClientError;
use super::probe::ProbeError;

pub(crate) const fn leave_error(refusal: LeaveRefusal) -> ClientError {
    match refusal {
        LeaveRefusal::OtherVoters(others) => ClientError::OtherVoters { others },
        LeaveRefusal::StillAMember(node) => ClientError::StillAMember { node },
    }
}

pub(crate) fn order_error(error: AdminError) -> ClientError {
    match error {
        AdminError::Request(error) => error.into(),
        AdminError::Leave(refusal) => leave_error(refusal),
        AdminError::NoAddress(node) => ClientError::NoAddress { node },
        AdminError::Wanted(node) => ClientError::Wanted { node },
        AdminError::Unanswered {
            node,
            address,
            expected,
            error: AskError::Silent(error),
        } => ClientError::Probe(ProbeError::Silent {
            node,
            address,
            error,
            is_member: expected.is_some(),
        }),
        AdminError::Unanswered {
            node,
            address,
            error: AskError::NotAPeer(error) | AskError::Untrusted(error),
            ..
        } => ClientError::Probe(ProbeError::NotAPeer {
            node,
            address,
            error,
        }),
        AdminError::Unexpected {
            node,
            address,
            expected,
            found,
        } => ClientError::Probe(match expected {
            _ if found.member.node != node => ProbeError::OtherNode {
                node,
                address,
                found: found.member.node,
            },
            Some(expected) => ProbeError::OtherStore {
                node,
                address,
                expected: (expected.member.store, expected.cluster),
                found: (found.member.store, found.cluster),
            },
            None => ProbeError::Occupied {
                node,
                address,
                cluster: found.cluster,
            },
        }),
    }
}
