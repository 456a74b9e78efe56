//! Reads between writes of one connection: they travel through the log, which keeps their order at every node and
//! across changes of leader.
//!
//! A read that nothing is pending before needs no log entry. While a write is pending, waiting for it would cost a
//! round trip for each change between reads and writes. The read is proposed instead, as a transaction with one step.

use raft_core::RequestId;
use raft_core::remote::Failure;
use raft_core::replica::RequestError;
use raft_threaded::ClientError;
use raft_threaded::front::Request;

use super::Waiting;
use crate::parse::Routine;
use crate::resp::Reply;
use crate::store::{KvCommand, KvQuery, KvStore, Step, Watched};

/// The maximum size of the keys of a read in the log.
const KEYS_BYTES_MAX: usize = 4 << 10;
/// The maximum number of these keys.
const KEYS_MAX: usize = 256;

/// A read as its client sent it.
#[derive(Debug)]
pub(crate) enum Read {
    Query(KvQuery),
    Routine(Routine),
}

/// The effect of a request, as far as it is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It was executed.
    Done,
    /// It was certainly not executed.
    None,
    /// It may have been executed.
    Unknown,
}

impl Effect {
    pub(crate) const fn of(error: &ClientError) -> Self {
        // An earlier attempt of a command in a session may have been executed.
        if let ClientError::Request(
            RequestError::SequencePassed { .. } | RequestError::WindowFull { .. },
        ) = error
        {
            return Self::Unknown;
        }
        match error.failure() {
            Failure::NotDone | Failure::NotHere | Failure::Refused => Self::None,
            Failure::Unknown
            | Failure::Stopped
            | Failure::ReplyLost
            | Failure::SessionEnded
            | _ => Self::Unknown,
        }
    }
}

/// Whether a read may travel through the log: it is a possible step of a transaction, and its keys are small.
pub(super) fn fits(query: &KvQuery) -> bool {
    let keys = query.keys();
    !matches!(query, KvQuery::Scan { .. } | KvQuery::Versions(_))
        && keys.len() <= KEYS_MAX
        && keys.iter().map(|key| key.len()).sum::<usize>() <= KEYS_BYTES_MAX
}

/// Returns the command that executes a read in the log.
pub(crate) fn logged(query: KvQuery) -> KvCommand {
    KvCommand::All {
        watched: Watched::default(),
        steps: vec![Step::Read(query)],
    }
}

/// Returns the reply to the only step of a transaction, or the error of the transaction.
pub(super) fn only_reply(mut reply: Reply) -> Reply {
    if let Reply::Array(replies) = &mut reply
        && replies.len() == 1
    {
        return replies.remove(0);
    }
    reply
}

impl Read {
    /// Returns the kind of request as which it is repeated.
    pub(super) const fn kind(&self) -> Waiting {
        match self {
            Self::Query(_) => Waiting::Reads,
            Self::Routine(_) => Waiting::ReadRoutines,
        }
    }

    /// Returns the reply to the read from the reply to its transaction, or the error for which it
    /// has to be repeated.
    pub(super) fn unpack(&self, reply: Reply, effect: Effect) -> Result<Reply, Reply> {
        // A leader's refusal can arrive as a reply. The read's own errors are in an array, apart
        // from those for its limits.
        let is_refused = matches!(&reply, Reply::Error(error) if !error.starts_with("ERR"));
        if effect != Effect::Done || is_refused {
            return Err(reply);
        }
        match (self, only_reply(reply)) {
            // Transactions have a lower limit than the query alone.
            (Self::Query(_), error @ Reply::Error(_)) => Err(error),
            (Self::Query(_) | Self::Routine(_), reply) => Ok(reply),
        }
    }
}

/// Converts reads that were not sent yet. Returns false if one of the requests is something else.
pub(crate) fn convert(
    requests: &mut [(RequestId, Request<KvStore>)],
    mut keep: impl FnMut(usize, KvQuery),
) -> bool {
    let is_possible =
        |request: &Request<KvStore>| matches!(request, Request::Query(_, query) if fits(query));
    if !requests.iter().all(|(_, request)| is_possible(request)) {
        return false;
    }
    for (place, (_, request)) in requests.iter_mut().enumerate() {
        if let Request::Query(_, query) = request {
            keep(place, query.clone());
            *request = Request::Propose(logged(query.clone()));
        }
    }
    true
}

/// Returns the error for a read that failed after later commands were sent.
pub(super) fn lost(error: Reply) -> Reply {
    if let Reply::Error(error) = &error {
        return Reply::Error(format!("{error}; this was a read, so repeat it"));
    }
    error
}
