//! The requests of remote administrators, on the server's side.

use raft_core::replica::RequestError;
use raft_core::{ChangeRefusal, Outcome, Rejection, TransferRefusal};

use crate::remote::calls::{Order, encode};
use crate::remote::protocol::Answer;
use crate::runtime::request::{AdminOp, AdminOutcome, LeaderOp, LocalOp, MemberOp};
use crate::types::error::ClientError;
use crate::types::retry::Failure;

/// Returns the request for the node; `None` for its status.
pub(super) fn operation(order: Order) -> Option<AdminOp> {
    Some(match order {
        Order::Status | Order::Members => return None,
        Order::Init(node, address) => AdminOp::Local(LocalOp::Init { node, address }),
        Order::Attach(joiners) => AdminOp::Members(MemberOp::Attach {
            joiners,
            expect: None,
        }),
        Order::Change(change) => AdminOp::Members(MemberOp::Change(change)),
        Order::AgreeVersion(version) => AdminOp::AgreeVersion(version),
        Order::Transfer(to) => AdminOp::Leader(LeaderOp::Transfer(to)),
        Order::Snapshot => AdminOp::Local(LocalOp::Snapshot),
        Order::ReadSnapshot(id, offset) => AdminOp::Local(LocalOp::ReadSnapshot(id, offset)),
        Order::Record(None) => AdminOp::Local(LocalOp::Record),
        Order::Record(Some(number)) => AdminOp::Local(LocalOp::History(number as usize)),
    })
}

/// Returns the answer to an order that the node has carried out.
pub(super) fn answer(outcome: AdminOutcome) -> Answer {
    let reply = match outcome {
        AdminOutcome::Node(Outcome::Changed(id)) | AdminOutcome::Snapshot(id) => encode(&id, &[]),
        AdminOutcome::Node(Outcome::Transferred(term)) => encode(&term, &[]),
        AdminOutcome::Node(Outcome::Alone { .. }) => encode(&true, &[]),
        AdminOutcome::Existed => encode(&false, &[]),
        AdminOutcome::Position(position) => encode(&position, &[]),
        AdminOutcome::Part(Ok(part)) => encode(&part.total, &part.bytes),
        AdminOutcome::Part(Err(error)) => {
            return Answer::Failed(Failure::Refused, error.to_string());
        }
        AdminOutcome::Recorded(pieces) => pieces.concat().into(),
        AdminOutcome::Node(_) | AdminOutcome::Set => {
            unreachable!("no order has the outcome {outcome:?}")
        }
    };
    Answer::reply(reply, Failure::Refused)
}

/// Returns what an error means for the next attempt. The leader's refusals of orders go to the administrator at once, unless
/// they end by themselves in a moment.
pub(super) const fn failure(error: &ClientError) -> Failure {
    let ClientError::Request(RequestError::Rejected(rejection)) = error else {
        return error.failure();
    };
    match rejection {
        Rejection::Change(ChangeRefusal::TooEarly)
        | Rejection::Transfer(TransferRefusal::InProgress) => Failure::NotDone,
        Rejection::Change(_) | Rejection::Transfer(_) | Rejection::Identity(_) => Failure::Refused,
        Rejection::NotLeader { .. }
        | Rejection::Busy(_)
        | Rejection::TooLarge { .. }
        | Rejection::StorageFull
        | Rejection::OwnStorageFull
        | Rejection::NoQuorum
        | Rejection::Halted
        | Rejection::Transferring
        | Rejection::CommandUnknown
        | Rejection::OtherTerm { .. }
        | Rejection::WrongState => error.failure(),
    }
}
