//! The reasons why a request to a replica has no result.

use crate::action::Rejection;
use crate::primitives::EntryId;
use crate::state::sessions::client::{SESSION_WINDOW, Sequence};

/// Reason why a requested snapshot was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotRefusal {
    /// No entry is applied yet, so the snapshot would be empty.
    #[error("nothing is applied yet, so there is nothing to take a snapshot of")]
    Nothing,
    /// The snapshot could not be written. Or the latest one is damaged, and no later entry is applied yet.
    #[error("the snapshot could not be written; see the server's log for the disk error")]
    Failed,
    /// Too many requests wait for a snapshot already.
    #[error("too many requests wait for a snapshot")]
    Busy,
    /// The node has halted.
    #[error("the node has halted")]
    Halted,
    /// The state of this node differs from that of a majority of the voters.
    #[error("{}", Rejection::WrongState)]
    WrongState,
}

/// Reason why a request has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request had no effect and never will.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The request had no effect: another leader's command was committed in its place.
    #[error("another leader's entry took the place of {}", .0.index)]
    Superseded(EntryId),
    /// The request may have taken effect, may still take effect, or may never do so.
    #[error("the outcome is not known: no answer came in time")]
    Unknown,
    /// The request took effect, but its reply is not available. Either the entry was applied before this node knew
    /// that it belonged to the request, or this node's state machine did not reach it within
    /// `Options::request_timeout`, or, in a session, an earlier attempt took effect and its reply was too large to be
    /// kept.
    #[error(
        "it took effect as entry {}, but its reply is lost (this node has not applied it in time; or in a session: \
         a reply exceeds `session_reply_bytes_max`, or `encode_reply` has returned `None`)",
        .0.index
    )]
    ReplyLost(EntryId),
    /// The command cannot be decoded from its own bytes ([`Command::is_readable`](super::Command::is_readable)), or
    /// the state machine does not know it. It was not replicated, because every replica would stop at it.
    ///
    /// It is also the result of an `Input::Propose` without an encoded request: see
    /// [`Replica::handle`](super::Replica::handle).
    #[error("the command cannot be read back from its own bytes, so no replica could apply it")]
    Unreadable,
    /// The command needs a later version than the members have agreed on. It was not replicated, because some of them
    /// may not know it. See [`Replica::agree_version`](super::Replica::agree_version).
    #[error("the command needs version {needed}, and the members have agreed on version {agreed}")]
    VersionNotAgreed {
        /// The version that the command needs.
        needed: u32,
        /// The version on which the members have agreed, as far as this node knows.
        agreed: u32,
    },
    /// This attempt had no effect, because the session has ended or never existed. Earlier attempts in that session
    /// may have taken effect.
    #[error("the session has ended")]
    SessionExpired,
    /// This attempt had no effect, because the client has reported that it needs no reply to this sequence any more.
    #[error("the client has the replies to all sequences below {lowest}")]
    SequencePassed {
        /// The lowest sequence for which the client needs a reply.
        lowest: Sequence,
    },
    /// The request had no effect: too many commands of the session have no reply yet.
    #[error("the sequence is {max} or more above {lowest}, the lowest without a reply", max = SESSION_WINDOW)]
    WindowFull {
        /// The lowest sequence without a reply.
        lowest: Sequence,
    },
    /// The request had no effect: the program's code panicked in the query, or before the command was replicated.
    /// [`Notice::RequestPanicked`](super::Notice::RequestPanicked) has the method and the message.
    #[error("the program's code panicked on this request, which had no effect")]
    Panicked,
}
