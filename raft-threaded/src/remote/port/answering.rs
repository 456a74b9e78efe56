//! From the results of requests to the answers that clients receive.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::Bytes;
use raft_core::replica::{SessionId, StateMachine};

use crate::remote::protocol::{ANSWER_BYTES_MAX, Answer};
use crate::types::error::ClientError;
use crate::types::retry::Failure;

/// The result of a successful request.
pub(crate) enum Outcome<R> {
    Executed(R),
    Answered(R),
    Registered(SessionId),
}

/// The reason if [`guarded`] returns nothing.
pub(super) const PANICKED: &str = "its code panicked";

/// Calls a function of the user's types. A panic must not end the thread that serves all clients.
pub(super) fn guarded<T>(call: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(call)).ok()
}

/// Returns the answer to a request.
pub(crate) fn answer<S: StateMachine>(result: Result<Outcome<S::Reply>, ClientError>) -> Answer {
    let (reply, failure) = match result {
        Ok(Outcome::Registered(session)) => return Answer::Registered(session),
        Ok(Outcome::Executed(reply)) => (reply, Failure::ReplyLost),
        // A query has no effect.
        Ok(Outcome::Answered(reply)) => (reply, Failure::Refused),
        Err(error) => return Answer::Failed(error.failure(), error.to_string()),
    };
    let encoded: Option<Bytes> = guarded(|| S::encode_reply(&reply)).flatten();
    match encoded {
        Some(reply) if reply.len() as u64 <= ANSWER_BYTES_MAX / 2 => Answer::Reply(reply),
        Some(reply) => {
            let why = format!("a reply of {} bytes is too long to be sent", reply.len());
            Answer::Failed(failure, why)
        }
        None => {
            let why = "the state machine does not implement `StateMachine::encode_reply`";
            Answer::Failed(failure, why.to_string())
        }
    }
}
