//! The requests of remote administrators, on the server's side.
//!
//! These conversions run on the thread of the port: `execution` before an order goes to the driving thread, and `response` or
//! `failure` when its result has come back.

use raft_core::remote::{self, AdminRequest, Response};
use raft_core::replica::RequestError;
use raft_core::{ChangeRefusal, IdentityRefusal, Outcome, Rejection, TransferRefusal};

use crate::error::ClientError;
use crate::error::retry::Failure;
use crate::membership::{Force, Joiner, MemberRole, Move};
use crate::runtime::request::{AdminOp, AdminOutcome, LeaderOp, LocalOp, MemberOp};

/// The way in which a node carries out an order.
pub(super) enum Execution {
    /// It reports its status.
    Status,
    Operation(AdminOp),
}

/// Returns how the node carries out an order. An error is the response to an order that this release does not know.
pub(super) fn execution(order: AdminRequest) -> Result<Execution, Response> {
    let operation = match order {
        AdminRequest::Status | AdminRequest::Members => return Ok(Execution::Status),
        AdminRequest::Init(node, address) => AdminOp::Local(LocalOp::Init { node, address }),
        AdminRequest::Attach(joiners) => AdminOp::Members(MemberOp::Attach {
            joiners: joiners.into_iter().map(joiner).collect(),
            expect: None,
        }),
        AdminRequest::Change(change) => AdminOp::Members(MemberOp::Change(change)),
        AdminRequest::Replace(node, address) => AdminOp::Members(MemberOp::Replace {
            place: Move { node, address },
            expect: None,
        }),
        AdminRequest::Move(node, address) => AdminOp::Members(MemberOp::Move {
            to: Move { node, address },
            expect: None,
            force: Force::No,
        }),
        AdminRequest::AgreeVersion(version) => AdminOp::AgreeVersion(version),
        AdminRequest::Transfer(to) => AdminOp::Leader(LeaderOp::Transfer(to)),
        AdminRequest::Snapshot => AdminOp::Local(LocalOp::Snapshot),
        AdminRequest::ReadSnapshot(id, offset) => AdminOp::Local(LocalOp::ReadSnapshot(id, offset)),
        AdminRequest::Record(None) => AdminOp::Local(LocalOp::Record),
        AdminRequest::Record(Some(attachment)) => {
            AdminOp::Local(LocalOp::History(attachment as usize))
        }
        // The port answers the orders for a host before it gets here.
        AdminRequest::Host(_) | _ => {
            return Err(Response::failed(
                Failure::NotHere,
                "this server does not know the order: upgrade it",
            ));
        }
    };
    Ok(Execution::Operation(operation))
}

/// Converts a joiner from the type on the wire to that of this crate.
fn joiner(joiner: remote::Joiner) -> Joiner {
    let part = if joiner.is_learner {
        MemberRole::Learner
    } else {
        MemberRole::Voter
    };
    Joiner {
        node: joiner.node,
        address: joiner.address,
        part,
    }
}

/// Returns the answer to an order that the node has carried out: a value, followed by bytes. A `Part` is a piece of a snapshot for
/// a backup, and `Recorded` a recording or one of its attachments.
pub(super) fn response<R>(outcome: AdminOutcome) -> Response<R> {
    match outcome {
        AdminOutcome::Node(Outcome::Changed(id)) | AdminOutcome::Snapshot(id) => {
            Response::value(&id, &[])
        }
        AdminOutcome::Node(Outcome::Transferred(term)) => Response::value(&term, &[]),
        // The reply to `AdminRequest::Init` tells whether the cluster is new.
        AdminOutcome::Node(Outcome::Alone { .. }) => Response::value(&true, &[]),
        AdminOutcome::Existed => Response::value(&false, &[]),
        AdminOutcome::Position(position) => Response::value(&position, &[]),
        AdminOutcome::Part(Ok(part)) => Response::value(&part.total, &part.bytes),
        AdminOutcome::Part(Err(error)) => Response::failed(Failure::Refused, error),
        AdminOutcome::Recorded(pieces) => Response::value(&(), &pieces.concat()),
        AdminOutcome::Node(_) => {
            unreachable!("no order has the outcome {outcome:?}")
        }
    }
}

/// Returns what the error of any call, not only of an order, means for the client's next attempt. After `NotDone`, the client tries
/// again; `Refused` is final. The leader's refusals of orders are final, unless they end by themselves in a moment: a transfer does,
/// but another change of members may take hours. `ClientError::failure` alone would let the client repeat them all until its deadline.
pub(super) const fn failure(error: &ClientError) -> Failure {
    let ClientError::Request(RequestError::Rejected(rejection)) = error else {
        return error.failure();
    };
    match rejection {
        Rejection::Change(ChangeRefusal::TooEarly)
        | Rejection::Identity(IdentityRefusal::TooEarly)
        | Rejection::Transfer(TransferRefusal::InProgress) => Failure::NotDone,
        Rejection::Change(_) | Rejection::Transfer(_) | Rejection::Identity(_) => Failure::Refused,
        Rejection::NotLeader { .. }
        | Rejection::Busy(_)
        | Rejection::TooLarge { .. }
        | Rejection::StorageFull
        | Rejection::OwnStorageFull
        | Rejection::NoQuorum
        | Rejection::Behind(_)
        | Rejection::Halted
        | Rejection::Transferring
        | Rejection::CommandUnknown
        | Rejection::OtherTerm { .. }
        | Rejection::AwaitsVoters { .. }
        | Rejection::OtherCluster(_)
        | Rejection::WrongState => error.failure(),
    }
}
