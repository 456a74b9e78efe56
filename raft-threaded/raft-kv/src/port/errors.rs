//! RESP errors for requests that were not carried out, with and without a session.

use raft_core::replica::{RequestError, Serial};
use raft_core::{ChangeRefusal, IdentityRefusal, Rejection, TransferRefusal};
use raft_threaded::ClientError;
use raft_threaded::os::recent_disk_limit;

use crate::resp::Reply;
use crate::store::{KvReply, VALUE_BYTES_MAX};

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

/// The beginning of the errors for a full disk. The rest depends on the cause and the release.
pub(super) const FULL_DISK: &str = "MISCONF the disk of";
/// The beginning of the errors of a node whose state is behind. The cause follows.
pub(super) const BEHIND: &str = "CLUSTERDOWN this node is behind: ";

/// The errors for a write that follows a failed one in its pipeline.
pub(super) const DOWN_BEFORE: &str =
    "CLUSTERDOWN an earlier write of this pipeline failed, so this one was not executed";
pub(super) const BUSY_BEFORE: &str =
    "BUSY an earlier write of this pipeline failed, so this one was not executed";

/// Returns the error for the writes that follow one with this error of the cluster, unless they go
/// on. They do after `OOM` and `MISCONF`, as in Redis: they may be the deletions that make room.
pub(super) fn refusal_of_later_writes(error: &Reply) -> Option<&'static str> {
    let Reply::Error(error) = error else {
        return None;
    };
    match error.split(' ').next()? {
        "CLUSTERDOWN" | "NOTMEMBER" | "UNKNOWN" => Some(DOWN_BEFORE),
        "BUSY" => Some(BUSY_BEFORE),
        _ => None,
    }
}

/// Returns the error for a request without a reply. Its first word tells the client whether to retry.
fn explain(error: &RequestError) -> String {
    let kind = match error {
        RequestError::Rejected(rejection) => match rejection {
            // Clients of Redis Cluster know this word: they can repeat the command.
            Rejection::NotLeader { .. }
            | Rejection::NoQuorum
            | Rejection::Behind(_)
            | Rejection::Halted
            | Rejection::AwaitsVoters { .. }
            | Rejection::OtherCluster(_)
            | Rejection::WrongState => "CLUSTERDOWN",
            Rejection::Busy(_)
            | Rejection::Transferring
            | Rejection::Change(ChangeRefusal::InProgress | ChangeRefusal::TooEarly)
            | Rejection::Identity(IdentityRefusal::TooEarly)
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
        RequestError::Unknown => "UNKNOWN",
        // Without the causes, which only the author of a state machine can remove.
        RequestError::ReplyLost(id) => {
            let index = id.index;
            return format!("UNKNOWN it took effect as entry {index}, but its reply is lost");
        }
        RequestError::Unreadable
        | RequestError::Panicked
        | RequestError::VersionNotAgreed { .. }
        | RequestError::SessionExpired
        | RequestError::SequencePassed { .. }
        | RequestError::WindowFull { .. } => "ERR",
    };
    // A port does not know its data folder, and `raft-kv` has one in each process.
    if matches!(
        error,
        RequestError::Rejected(Rejection::StorageFull | Rejection::OwnStorageFull)
    ) && let Some(limit) = recent_disk_limit()
    {
        return format!("{FULL_DISK} the node that received the request is full: {limit}");
    }
    let sentence = error.to_string();
    // The first word says so already.
    let sentence = sentence.strip_prefix("busy: ").unwrap_or(&sentence);
    format!("{kind} {sentence}")
}

/// Returns the same error with another sentence.
pub(super) fn refuse_with(error: &ClientError, sentence: &str) -> Reply {
    let said = refusal(error);
    let kind = said.split(' ').next().unwrap_or("ERR");
    Reply::Error(format!("{kind} {sentence}"))
}

/// Returns the error for any request that this node refuses.
pub(super) fn refuse(error: &ClientError) -> Reply {
    Reply::Error(refusal(error))
}

pub(super) fn refusal(error: &ClientError) -> String {
    let hint = if error.could_be_forced() {
        " (FORCE)"
    } else {
        ""
    };
    match error {
        ClientError::Request(error) => explain(error),
        ClientError::NoCluster { .. }
        | ClientError::NotAMember { .. }
        | ClientError::Removed { .. } => format!("NOTMEMBER {error}"),
        ClientError::Overloaded | ClientError::TimedOut => format!("BUSY {error}"),
        ClientError::Closed => format!("CLUSTERDOWN {error}"),
        ClientError::Stopped => format!("UNKNOWN {error}"),
        ClientError::OtherNode { .. }
        | ClientError::Occupied { .. }
        | ClientError::Wanted { .. }
        | ClientError::OtherVoters { .. }
        | ClientError::StillAMember { .. }
        | ClientError::Address { .. }
        | ClientError::NoAddress { .. }
        | ClientError::NoMajorityLeft { .. }
        | ClientError::Probe(_)
        | ClientError::PeerList(_)
        | ClientError::HasPeers
        | ClientError::Snapshot(_)
        | ClientError::Panicked(_)
        | ClientError::WouldDeadlock { .. }
        | ClientError::Image(_)
        | ClientError::NoRandomness => format!("ERR {error}{hint}"),
    }
}

/// Returns the reply of a session, or an error if it belongs to a command with another digest.
pub(super) fn session_reply(found: KvReply, serial: Serial, digest: u32) -> Reply {
    if found.of.is_none_or(|of| of == digest) {
        return found.reply;
    }
    let session = serial.session;
    let sequence = serial.sequence;
    Reply::Error(format!(
        "REUSED sequence {sequence} of session {session} was used for another command, which was executed; this one \
         was not: use a higher sequence than any before"
    ))
}

/// Returns the error for a command in a session, if it says more than the general one. Its first word tells the client
/// whether to send the command again.
pub(super) fn explain_in_session(error: &RequestError, serial: Serial) -> Option<String> {
    let session = serial.session;
    let sequence = serial.sequence;
    match error {
        RequestError::SessionExpired => Some(format!(
            "NOSESSION session {session} has expired or never existed; commands without a reply may have taken \
             effect; create another session with RAFT.SESSION"
        )),
        RequestError::SequencePassed { lowest } => Some(format!(
            "PASSED sequence {sequence} is not executed again, and its reply is deleted: a later command of session \
             {session} acknowledged all sequences below {lowest}; give a new command a higher sequence than any \
             before"
        )),
        RequestError::Unknown => Some(format!(
            "UNKNOWN {error}; send it again with sequence {sequence} of session {session}, to any node"
        )),
        RequestError::ReplyLost(id) => Some(format!(
            "REPLYLOST it took effect as entry {}, but its reply is lost: it was too large to be kept; look at the \
             store, and go on with the next sequence",
            id.index
        )),
        RequestError::Rejected(_)
        | RequestError::Superseded(_)
        | RequestError::Unreadable
        | RequestError::Panicked
        | RequestError::VersionNotAgreed { .. }
        | RequestError::WindowFull { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use raft_core::replica::{Sequence, SessionId};
    use raft_core::{NodeId, Quota};

    use super::*;
    use crate::parse::admin_words::entry_id;
    use raft_threaded::ProbeError;

    #[test]
    fn force_is_offered_only_if_the_node_is_silent() {
        let node = NodeId(3);
        let address = "db7:7103".to_string();
        let said = |error: ProbeError| refusal(&error.into());
        let silent = said(ProbeError::Silent {
            node,
            address: address.clone(),
            error: String::new(),
            is_member: true,
        });
        assert!(silent.ends_with("(FORCE)"), "{silent}");
        let other = said(ProbeError::OtherNode {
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
        let check = |error: ClientError, expected: &str| {
            let said = refusal(&error);
            assert!(said.starts_with(expected), "{said}");
        };
        let expected = "MISCONF the disk of the node that received the request is full";
        check(full.into(), expected);
        check(slow.into(), "BUSY the state machine is too slow");
        check(late.into(), "UNKNOWN node 3 did not take over in time");
        let waiting = ClientError::NoCluster { node };
        check(waiting, "NOTMEMBER node 3 is in no cluster");
        let removed = ClientError::NotAMember { node };
        check(removed, "NOTMEMBER node 3 was removed");
        check(ClientError::Overloaded, "BUSY ");
        check(ClientError::Stopped, "UNKNOWN ");
    }

    #[test]
    fn an_unknown_outcome_advises_a_retry_with_the_same_sequence() {
        let session = SessionId(entry_id(&"3.17".into()).unwrap());
        let serial = Serial {
            session,
            sequence: Sequence(5),
            lowest: Sequence(5),
        };
        assert_eq!(
            explain_in_session(&RequestError::Unknown, serial).unwrap(),
            "UNKNOWN the outcome is not known: no answer came in time; send it again with sequence 5 of session 3.17, \
             to any node"
        );
    }
}
