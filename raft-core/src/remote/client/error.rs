//! Why attempts and requests fail, and which of several causes helps the user most.

use alloc::string::{String, ToString};

use crate::remote::format::reason::Reason;
use crate::remote::retry::{Failure, Next};
use crate::{ClusterId, NodeId, Span};

/// The reason why a request has no reply, with the most useful error of its attempts. The variants are all that can be known of
/// its effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TaskError {
    /// It had no effect, and a retry would not help. A query that was seen to occupy a node also ends so: it could occupy the next one.
    /// So does a command that needs a version on which the members have not agreed yet.
    #[error("{0}")]
    Refused(String),
    /// No node executed it in time. It had no effect, and will have none.
    #[error("nothing was done in time: {0}")]
    NotDone(String),
    /// It may have taken effect, and may still do so until a later command in the same session is answered.
    #[error("the outcome is not known: {0}")]
    Unknown(String),
    /// It took effect.
    #[error("it took effect, and its reply is lost: {0}")]
    ReplyLost(String),
}

/// A failed attempt.
#[derive(Clone, Debug)]
pub(super) struct Failed {
    /// The meaning for the next attempt.
    pub(super) failure: Failure,
    /// The explanation for the user.
    pub(super) cause: Cause,
}

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
    #[error("no answer came in time")]
    Silence,
    /// The connection failed, could not be opened, or has reached a server that the client cannot use.
    #[error("{0}")]
    Broken(String),
    /// The server belongs to another cluster than the one with which the client stays.
    #[error("{0}")]
    Foreign(String),
    /// The answer of a server, or a setting, rules the request out.
    #[error("{0}")]
    Refusal(String),
    /// The server is a host that does not have the group.
    #[error("{0}")]
    NoReplica(String),
    /// The request is for this node, and the server is another one.
    #[error(
        "cannot reach node {0}, which has to be a member with a client port, or be named in the options"
    )]
    OtherNode(NodeId),
    /// The request is bound to a cluster, and the server belongs to another one.
    #[error("the request is for cluster {expected}, and the server belongs to cluster {found}")]
    OtherCluster {
        expected: ClusterId,
        found: ClusterId,
    },
}

/// How much an error helps the user, the least first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Weight {
    /// Most hosts have no replica of a group. That is the cause only if all say so.
    NoReplica,
    /// The server did not answer, or the connection failed.
    Unreachable,
    /// The server gave a reason that may pass.
    Answer,
    /// Another program is at the address.
    WrongServer,
    /// The server gave a reason that lasts until a setting changes.
    WrongSetting,
    /// Another cluster is at the address. After a recovery, that also explains the refusals of the blank nodes.
    WrongCluster,
}

impl From<Reason> for Cause {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::NoReplica(text) => Self::NoReplica(text),
            Reason::Other(text) => Self::Refusal(text),
        }
    }
}

impl Failed {
    /// The server did not answer in time, and does not have the request.
    pub(super) const NOT_SENT: Self = Self::new(Failure::NotDone, Cause::Silence);
    /// The server did not answer in time, and may have the request.
    pub(super) const NO_ANSWER: Self = Self::new(Failure::Unknown, Cause::Silence);

    pub(super) const fn new(failure: Failure, cause: Cause) -> Self {
        Self { failure, cause }
    }

    /// Returns a failure for a reason that rules the request out at this server.
    pub(super) fn refusal(failure: Failure, why: impl ToString) -> Self {
        Self::new(failure, Cause::Refusal(why.to_string()))
    }

    /// Returns the failure of a connection, for the requests that were not sent on it.
    pub(super) const fn broken(why: String) -> Self {
        Self::new(Failure::NotDone, Cause::Broken(why))
    }

    /// Returns how much this error helps the user. An error that lasts (`NotHere`) outranks those that may pass by themselves.
    /// The weight only chooses the text of an error, never the next attempt.
    pub(super) fn weight(&self) -> Weight {
        let is_lasting = self.failure == Failure::NotHere;
        match self.cause {
            Cause::NoReplica(_) => Weight::NoReplica,
            Cause::Foreign(_) => Weight::WrongCluster,
            Cause::Refusal(_) | Cause::OtherCluster { .. } if is_lasting => Weight::WrongSetting,
            Cause::Refusal(_) | Cause::OtherCluster { .. } => Weight::Answer,
            Cause::Silence | Cause::Broken(_) | Cause::OtherNode(_) if is_lasting => {
                Weight::WrongServer
            }
            Cause::Silence | Cause::Broken(_) | Cause::OtherNode(_) => Weight::Unreachable,
        }
    }
}

impl Next {
    /// Returns the pause before the next attempt. `failure` is that of the last one, and `why` gives the text for an error.
    ///
    /// `self` comes from `Attempts::failed`. When the attempts end, it is:
    ///
    /// - `Fail` after `ReplyLost`, even if an earlier attempt was in doubt.
    /// - Otherwise `Unknown` if any attempt may have taken effect, whether the time is over or the last attempt was refused.
    /// - Otherwise `Fail` if another attempt would fail, too, and `NotDone` if only the time is over.
    ///
    /// This is public for `KvClient` of `raft-threaded`, which has its own retry loop.
    ///
    /// # Errors
    ///
    /// The result of the request, if there is no further attempt.
    pub fn pause_or(
        self,
        failure: Failure,
        why: impl FnOnce() -> String,
    ) -> Result<Span, TaskError> {
        match self {
            Self::Again(pause) => Ok(pause),
            Self::Unknown => Err(TaskError::Unknown(why())),
            Self::NotDone => Err(TaskError::NotDone(why())),
            Self::Fail if failure == Failure::ReplyLost => Err(TaskError::ReplyLost(why())),
            Self::Fail => Err(TaskError::Refused(why())),
        }
    }
}
