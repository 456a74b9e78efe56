//! Outputs of a replica.

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use crate::action::{Action, Outcome, Rejection};
use crate::message::Session;
use crate::snapshot::SnapshotMeta;
use crate::state::replica_image::ReplicaImage;
use crate::state::sessions::client::{SESSION_WINDOW, Sequence, SessionId};
use crate::types::{EntryId, Member, RequestId};

#[cfg(doc)]
use super::Replica;
use super::machine::StateMachine;

/// Work for the driver of a replica.
pub enum Output<S: StateMachine> {
    /// An action of the node, but never `Apply` or `Resolve`, which the replica executes itself.
    Action(Action),
    /// The result of a request.
    Reply {
        /// The request.
        request: RequestId,
        /// The reply of the state machine, or the reason why there is none.
        result: Result<S::Reply, RequestError>,
    },
    /// A request to the node itself took effect: a change of membership, an agreement on a version, a leadership
    /// transfer, solo, reset, [`Replica::read_index`] or [`Replica::read_barrier`]. If it fails,
    /// the output is a `Reply` with the error.
    Done {
        /// The request.
        request: RequestId,
        /// The outcome: `Changed`, `Transferred`, `Alone`, `Emptied` or `ReadReady`.
        outcome: Outcome,
    },
    /// A session that was requested with [`Replica::register`] has begun, or one has ended after
    /// [`Replica::end_session`].
    Registered {
        /// The request.
        request: RequestId,
        /// The id of the session.
        session: SessionId,
    },
    /// Write the image into the snapshot store, on any thread. Report `Input::SnapshotTaken` when it is verified and
    /// synced, or call [`Replica::snapshot_failed`].
    TakeSnapshot {
        /// Metadata of the snapshot.
        snapshot: SnapshotMeta,
        /// Contents of the snapshot.
        image: ReplicaImage<S::Image>,
    },
    /// Read and verify the whole snapshot from the store, in parallel with the state machine. Then call
    /// [`Replica::restored`] or [`Replica::restore_failed`].
    RestoreSnapshot {
        /// The snapshot.
        snapshot: SnapshotMeta,
    },
    /// The result of a call of [`Replica::snapshot`]: a snapshot with everything that was applied at that time.
    Snapshot {
        /// The request.
        request: RequestId,
        /// The last entry in the snapshot, or the reason why there is none.
        result: Result<EntryId, SnapshotRefusal>,
    },
    /// Read a part of a snapshot, then call [`Replica::chunk_read`].
    ReadChunk(ReadChunk),
    /// Prepare to receive a snapshot, then call [`Replica::receive_begun`] or [`Replica::receive_failed`].
    BeginReceive {
        /// The last entry in the snapshot.
        id: EntryId,
        /// Its length in bytes.
        total: u64,
    },
    /// Write a part of a received snapshot, in order, then call [`Replica::chunk_written`] or
    /// [`Replica::receive_failed`].
    WriteChunk {
        /// The last entry in the snapshot.
        id: EntryId,
        /// Offset of the part.
        offset: u64,
        /// Contents of the part.
        bytes: Bytes,
    },
    /// Verify and sync the received snapshot, which is complete, then call [`Replica::received`] or
    /// [`Replica::receive_failed`].
    FinishReceive {
        /// The last entry in the snapshot.
        id: EntryId,
    },
    /// Remove all snapshots except these, after all earlier outputs are done. No reply is expected.
    RetainSnapshots {
        /// The snapshots that are needed.
        keep: Vec<EntryId>,
    },
}

impl<S: StateMachine> Output<S> {
    /// Returns whether this is the outcome of a request.
    pub(crate) const fn ends_request(&self) -> bool {
        matches!(
            self,
            Self::Reply { .. }
                | Self::Done { .. }
                | Self::Registered { .. }
                | Self::Snapshot { .. }
        )
    }
}

impl<S: StateMachine> fmt::Debug for Output<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Action(action) => action.fmt(f),
            Self::Reply { request, result } => f
                .debug_struct("Reply")
                .field("request", request)
                .field("error", &result.as_ref().err())
                .finish(),
            Self::Done { request, outcome } => f
                .debug_struct("Done")
                .field("request", request)
                .field("outcome", outcome)
                .finish(),
            Self::Registered { request, session } => f
                .debug_struct("Registered")
                .field("request", request)
                .field("session", session)
                .finish(),
            Self::TakeSnapshot { snapshot, .. } => write!(f, "TakeSnapshot {snapshot:?}"),
            Self::RestoreSnapshot { snapshot } => write!(f, "RestoreSnapshot {snapshot:?}"),
            Self::Snapshot { request, result } => write!(f, "Snapshot {request} {result:?}"),
            Self::ReadChunk(read) => read.fmt(f),
            Self::BeginReceive { id, total } => write!(f, "BeginReceive {id:?} of {total}"),
            Self::WriteChunk { id, offset, bytes } => {
                write!(f, "WriteChunk {id:?} at {offset}, {} bytes", bytes.len())
            }
            Self::FinishReceive { id } => write!(f, "FinishReceive {id:?}"),
            Self::RetainSnapshots { keep } => write!(f, "RetainSnapshots {keep:?}"),
        }
    }
}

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

/// A request to read a part of a snapshot, for another replica or for this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadChunk {
    /// The replica that needs the part.
    pub to: Member,
    /// The exchange in which the peer requested it.
    pub session: Session,
    /// The snapshot.
    pub id: EntryId,
    /// Offset of the part.
    pub offset: u64,
    /// Maximum length of the part.
    pub bytes_max: u64,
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
    /// [`Replica::take_panic`] returns the method and the message.
    #[error("the program's code panicked on this request, which had no effect")]
    Panicked,
}

#[cfg(test)]
mod tests {
    use super::Output;
    use crate::replica::{Processors, RequestError};
    use crate::types::{EntryId, RequestId};
    use alloc::format;
    use bytes::Bytes;

    /// Users' types need not implement `Debug`, and the contents of snapshots do not belong in a driver's log.
    #[test]
    fn outputs_are_printed_without_user_data() {
        let id = EntryId::of(1, 7);
        let part = Output::<Processors<()>>::WriteChunk {
            id,
            offset: 4,
            bytes: Bytes::from_static(b"secret"),
        };
        assert_eq!(
            format!("{part:?}"),
            format!("WriteChunk {id:?} at 4, 6 bytes")
        );
        let lost = Output::<Processors<()>>::Reply {
            request: RequestId(3),
            result: Err(RequestError::Unknown),
        };
        assert!(format!("{lost:?}").contains("Unknown"));
    }
}
