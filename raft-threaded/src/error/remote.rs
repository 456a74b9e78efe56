//! Errors of clients in other processes.

use std::time::Duration;

use raft_core::remote::TaskError;

use crate::address::InvalidAddress;
use crate::error::retry::Retry;

/// The reason why a command or query has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    /// The address of a node is invalid. Nothing was sent.
    #[error("'{address}' is no address: {error}")]
    Address {
        /// The text.
        address: String,
        /// The cause.
        error: InvalidAddress,
    },
    /// The cluster refuses the request, and a retry would not help. The request had no effect.
    /// A query that was seen to occupy a server also ends so: it could occupy the next one.
    #[error("{0}")]
    Refused(String),
    /// No node executed the request in time. It had no effect, and will have none.
    #[error("nothing was done within {timeout:?}: {last}")]
    NotDone {
        /// The time limit that was exceeded.
        timeout: Duration,
        /// The most useful error of the last attempts: for example a wrong password, before a server that is down.
        last: String,
    },
    /// The outcome is unknown: the command may have taken effect, and may still do so until a later command in the same
    /// session is answered.
    #[error("the outcome is not known (timeout {timeout:?}): {last}")]
    Unknown {
        /// The time limit. The request ends earlier if a repetition is refused.
        timeout: Duration,
        /// The most useful error of the last attempts.
        last: String,
    },
    /// The command took effect, but its reply is not available.
    #[error("it took effect, and its reply is lost: {0}")]
    ReplyLost(String),
}

impl RemoteError {
    /// Returns whether the request may be sent again. The client has already done so for as long as it was allowed to.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::NotDone { .. } => Retry::Safe,
            Self::Unknown { .. } => Retry::IfIdempotent,
            Self::Address { .. } | Self::Refused(_) | Self::ReplyLost(_) => Retry::Never,
        }
    }

    pub(crate) fn of(error: TaskError, timeout: Duration) -> Self {
        match error {
            TaskError::Refused(why) => Self::Refused(why),
            TaskError::NotDone(last) => Self::NotDone { timeout, last },
            TaskError::Unknown(last) => Self::Unknown { timeout, last },
            TaskError::ReplyLost(why) => Self::ReplyLost(why),
            later => Self::Unknown {
                timeout,
                last: later.to_string(),
            },
        }
    }
}
