//! RESP errors for requests that were not carried out.

use raft_core::replica::RequestError;
use raft_core::{ChangeRefusal, Rejection, TransferRefusal};

use crate::kv::resp::Reply;
use crate::kv::store::VALUE_BYTES_MAX;
use crate::types::error::ClientError;

/// Returns the error for a value that exceeds `limit`, or for the arguments of a command.
pub(super) fn too_long(bytes: u64, limit: u64) -> Reply {
    let what = if limit <= VALUE_BYTES_MAX as u64 {
        "a value"
    } else {
        "a command"
    };
    Reply::Error(format!(
        "ERR {what} of {bytes} bytes exceeds the limit of {limit} bytes"
    ))
}

/// Returns the error for a request without a reply. Its first word tells the client whether to retry.
fn explain(error: &RequestError) -> Reply {
    let kind = match error {
        RequestError::Rejected(rejection) => match rejection {
            // Clients of Redis Cluster know this word: they can repeat the command.
            Rejection::NotLeader { .. }
            | Rejection::NoQuorum
            | Rejection::Halted
            | Rejection::WrongState => "CLUSTERDOWN",
            Rejection::Busy(_)
            | Rejection::Transferring
            | Rejection::Change(ChangeRefusal::InProgress | ChangeRefusal::TooEarly)
            | Rejection::Transfer(TransferRefusal::InProgress) => "BUSY",
            Rejection::StorageFull | Rejection::OwnStorageFull => "MISCONF",
            // The target may have been told to lead, and still do so.
            Rejection::Transfer(TransferRefusal::TimedOut(_)) => "UNKNOWN",
            Rejection::TooLarge { .. }
            | Rejection::Change(_)
            | Rejection::Transfer(_)
            | Rejection::CommandUnknown
            | Rejection::OtherTerm { .. }
            | Rejection::Identity(_) => "ERR",
        },
        // The entry was replaced by another leader's, so it has certainly had no effect.
        RequestError::Superseded(_) => "CLUSTERDOWN",
        RequestError::Unknown | RequestError::ReplyLost(_) => "UNKNOWN",
        RequestError::Unreadable
        | RequestError::VersionNotAgreed { .. }
        | RequestError::SessionExpired
        | RequestError::SequencePassed { .. }
        | RequestError::WindowFull { .. } => "ERR",
    };
    let sentence = error.to_string();
    // The first word says so already.
    let sentence = sentence.strip_prefix("busy: ").unwrap_or(&sentence);
    Reply::Error(format!("{kind} {sentence}"))
}

/// Returns the same error with another sentence.
pub(super) fn refuse_with(error: &ClientError, sentence: &str) -> Reply {
    let Reply::Error(said) = refuse(error) else {
        unreachable!("a refusal is an error");
    };
    let kind = said.split(' ').next().unwrap_or("ERR");
    Reply::Error(format!("{kind} {sentence}"))
}

/// Returns the error for any request that this node refuses.
pub(super) fn refuse(error: &ClientError) -> Reply {
    let hint = if error.could_be_forced() {
        " (FORCE)"
    } else {
        ""
    };
    match error {
        ClientError::Request(error) => explain(error),
        ClientError::NoCluster { .. }
        | ClientError::NotAMember { .. }
        | ClientError::Removed { .. } => Reply::Error(format!("NOTMEMBER {error}")),
        ClientError::Overloaded => Reply::Error(format!("BUSY {error}")),
        ClientError::Stopped => Reply::Error(format!("UNKNOWN {error}")),
        ClientError::OtherNode { .. }
        | ClientError::Occupied { .. }
        | ClientError::Wanted { .. }
        | ClientError::OtherVoters { .. }
        | ClientError::StillAMember { .. }
        | ClientError::Address { .. }
        | ClientError::NoAddress { .. }
        | ClientError::NoMajorityLeft { .. }
        | ClientError::Joiner(_)
        | ClientError::Move(_)
        | ClientError::Snapshot(_)
        | ClientError::NoRandomness => Reply::Error(format!("ERR {error}{hint}")),
    }
}

#[cfg(test)]
mod tests {
    use raft_core::replica::RequestError;
    use raft_core::{NodeId, Quota};

    use super::*;
    use crate::types::membership::MoveError;

    #[test]
    fn force_is_offered_only_if_the_node_is_silent() {
        let (node, address) = (NodeId(3), "db7:7103".to_string());
        let said = |error: MoveError| {
            let Reply::Error(said) = refuse(&error.into()) else {
                panic!("a refusal is an error");
            };
            said
        };
        let silent = said(MoveError::Silent {
            node,
            address: address.clone(),
            error: String::new(),
        });
        assert!(silent.ends_with("(FORCE)"), "{silent}");
        let other = said(MoveError::OtherNode {
            node,
            address,
            found: NodeId(2),
        });
        assert!(!other.contains("FORCE"), "{other}");
    }

    #[test]
    fn refusals_begin_with_their_error_code() {
        let node = NodeId(3);
        let full = RequestError::Rejected(Rejection::OwnStorageFull);
        let slow = RequestError::Rejected(Rejection::Busy(Quota::StateMachine));
        let late = RequestError::Rejected(Rejection::Transfer(TransferRefusal::TimedOut(node)));
        for (error, expected) in [
            (
                full.into(),
                "MISCONF the disk of the node that received the request is full",
            ),
            (slow.into(), "BUSY the state machine is too slow"),
            (late.into(), "UNKNOWN node 3 did not take over in time"),
            (
                ClientError::NoCluster { node },
                "NOTMEMBER node 3 is in no cluster",
            ),
            (
                ClientError::NotAMember { node },
                "NOTMEMBER node 3 was removed",
            ),
            (ClientError::Overloaded, "BUSY "),
            (ClientError::Stopped, "UNKNOWN "),
        ] {
            let Reply::Error(said) = refuse(&error) else {
                panic!("{error} is refused");
            };
            assert!(said.starts_with(expected), "{said}");
        }
    }
}
