//! The errors of the engine's administration, in the terms of a server.

use raft_core::NodeId;
use raft_core::engine::{AdminError, AskError};
use raft_core::replica::LeaveRefusal;

use super::{ClientError, JoinerError};
use crate::membership::MoveError;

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
            error,
        } => match expected {
            Some(_) => unanswered_member(node, address, error).into(),
            None => unanswered_joiner(node, address, error).into(),
        },
        AdminError::Unexpected {
            node,
            address,
            expected,
            found,
        } => match (expected, found.member.node) {
            (Some(_), found) if found != node => MoveError::OtherNode {
                node,
                address,
                found,
            }
            .into(),
            (None, found) if found != node => JoinerError::OtherNode {
                node,
                address,
                found,
            }
            .into(),
            (Some(expected), _) => ClientError::from(MoveError::OtherStore {
                node,
                address,
                expected: (expected.member.store, expected.cluster),
                found: (found.member.store, found.cluster),
            }),
            (None, _) => ClientError::from(JoinerError::Occupied {
                node,
                address,
                cluster: found.cluster,
            }),
        },
    }
}

fn unanswered_member(node: NodeId, address: String, error: AskError) -> MoveError {
    match error {
        AskError::Silent(error) => MoveError::Silent {
            node,
            address,
            error,
        },
        AskError::NotAPeer(error) | AskError::Untrusted(error) => MoveError::NotAPeer {
            node,
            address,
            error,
        },
    }
}

fn unanswered_joiner(node: NodeId, address: String, error: AskError) -> JoinerError {
    match error {
        AskError::Silent(error) => JoinerError::Silent {
            node,
            address,
            error,
        },
        AskError::NotAPeer(error) | AskError::Untrusted(error) => JoinerError::NotAPeer {
            node,
            address,
            error,
        },
    }
}
