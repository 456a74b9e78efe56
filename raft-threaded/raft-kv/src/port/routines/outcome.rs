//! Tells the reply of a routine from the cluster's refusal to run it.
//!
//! Workers and leaders return both as a [`Reply`], and released leaders send no mark with it. So
//! the text of an error is the only sign, and only this module reads it.

use std::sync::LazyLock;

use raft_core::replica::RequestError;
use raft_core::{EntryId, Quota, Rejection};
use raft_threaded::ClientError;

use super::{BUSY_CONTENDED, BUSY_WAITING};
use crate::port::connection::logged_reads::Effect;
use crate::port::errors::{BEHIND, BUSY_BEFORE, DOWN_BEFORE, FULL_DISK, refusal};
use crate::port::quota::Shortage;
use crate::resp::Reply;

/// The usual errors with which a replica refuses the transaction of a routine.
static REFUSALS_OF_REPLICA: LazyLock<[String; 12]> = LazyLock::new(|| {
    let causes = [
        Rejection::NoQuorum.into(),
        Rejection::Transferring.into(),
        Rejection::Halted.into(),
        Rejection::WrongState.into(),
        Rejection::Busy(Quota::UncommittedBytes).into(),
        Rejection::Busy(Quota::UndurableBytes).into(),
        Rejection::Busy(Quota::Requests).into(),
        Rejection::Busy(Quota::Leader).into(),
        Rejection::Busy(Quota::StateMachine).into(),
        RequestError::Superseded(EntryId::default()).into(),
        RequestError::Unknown.into(),
        ClientError::Overloaded,
    ];
    causes.map(|cause| without_index(&refusal(&cause)).to_string())
});

/// Returns an error without the index of an entry at its end.
fn without_index(error: &str) -> &str {
    error.trim_end_matches(|letter: char| letter.is_ascii_digit())
}

/// The result of a routine at a worker or at the leader.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    /// The reply of the routine, which may be an error of its script.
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

/// Returns the effect of a routine that has failed with this error.
pub(crate) fn effect_of_failure(error: &Reply) -> Effect {
    let is_of_kind = |kind| matches!(error, Reply::Error(error) if error.starts_with(kind));
    if is_of_kind("UNKNOWN") {
        Effect::Unknown
    } else if is_of_kind("ERR") {
        // The routine has exceeded a limit, and would do so again.
        Effect::Done
    } else {
        Effect::None
    }
}

/// Returns whether an error is one with which a worker or the leader refuses a routine.
fn is_refusal(error: &str) -> bool {
    Shortage::ALL.map(Shortage::error).contains(&error)
        || [BUSY_WAITING, BUSY_CONTENDED, BUSY_BEFORE, DOWN_BEFORE].contains(&error)
        || error.starts_with(FULL_DISK)
        || error.starts_with(BEHIND)
        || REFUSALS_OF_REPLICA
            .iter()
            .any(|refusal| refusal == without_index(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::entry_id;
    use crate::port::errors::refuse;

    fn error(text: &str) -> Reply {
        Reply::Error(text.to_string())
    }

    #[test]
    fn errors_of_the_cluster_are_refusals() {
        for reply in [
            refuse(&Rejection::NoQuorum.into()),
            refuse(&Rejection::Behind(raft_core::Lag::Applying).into()),
            refuse(&Rejection::OwnStorageFull.into()),
            refuse(&ClientError::Overloaded),
            refuse(&RequestError::Superseded(entry_id(3, 17)).into()),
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
