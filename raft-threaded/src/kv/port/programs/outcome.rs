//! Tells the reply of a program from the cluster's refusal to run it.
//!
//! Workers and leaders return both as a [`Reply`], and released leaders send no mark with it. So
//! the text of an error is the only sign, and only this module reads it.

use std::sync::LazyLock;

use raft_core::Rejection;
use raft_core::replica::RequestError;

use super::{BUSY_CONTENDED, BUSY_WAITING};
use crate::kv::port::connection::logged_reads::Effect;
use crate::kv::port::errors::{FULL_DISK, refusal};
use crate::kv::port::quota::Shortage;
use crate::kv::resp::Reply;
use crate::types::error::ClientError;

/// The usual errors with which a replica refuses the transaction of a program.
static REFUSALS_OF_REPLICA: LazyLock<[String; 6]> = LazyLock::new(|| {
    let causes = [
        Rejection::NoQuorum.into(),
        Rejection::Transferring.into(),
        Rejection::Halted.into(),
        Rejection::WrongState.into(),
        RequestError::Unknown.into(),
        ClientError::Overloaded,
    ];
    causes.map(|cause| refusal(&cause))
});

/// The result of a program at a worker or at the leader.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    /// The reply of the program, which may be an error of its script.
    Replied(Reply),
    /// An error of the cluster.
    Refused(Reply),
}

impl Outcome {
    pub(super) fn decode(reply: Reply) -> Self {
        if matches!(&reply, Reply::Error(error) if is_refusal(error)) {
            Self::Refused(reply)
        } else {
            Self::Replied(reply)
        }
    }
}

/// Returns the effect of a program that has failed with this error.
pub(crate) fn effect_of_failure(error: &Reply) -> Effect {
    let is_of_kind = |kind| matches!(error, Reply::Error(error) if error.starts_with(kind));
    if is_of_kind("UNKNOWN") {
        Effect::Unknown
    } else if is_of_kind("ERR") {
        // The program has exceeded a limit, and would do so again.
        Effect::Done
    } else {
        Effect::None
    }
}

/// Returns whether an error is one with which a worker or the leader refuses a program.
fn is_refusal(error: &str) -> bool {
    Shortage::ALL.map(Shortage::error).contains(&error)
        || [BUSY_WAITING, BUSY_CONTENDED].contains(&error)
        || error.starts_with(FULL_DISK)
        || REFUSALS_OF_REPLICA.iter().any(|refusal| refusal == error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::port::errors::refuse;

    fn error(text: &str) -> Reply {
        Reply::Error(text.to_string())
    }

    #[test]
    fn errors_of_the_cluster_are_refusals() {
        for reply in [
            refuse(&Rejection::NoQuorum.into()),
            refuse(&Rejection::OwnStorageFull.into()),
            refuse(&ClientError::Overloaded),
            error(Shortage::Quota.error()),
            error(BUSY_WAITING),
        ] {
            assert_eq!(Outcome::decode(reply.clone()), Outcome::Refused(reply));
        }
    }

    #[test]
    fn errors_of_a_script_are_replies_whatever_their_first_word() {
        for reply in [Reply::OK, error("ERR no such user"), error("BUSY locked")] {
            assert_eq!(Outcome::decode(reply.clone()), Outcome::Replied(reply));
        }
    }
}
