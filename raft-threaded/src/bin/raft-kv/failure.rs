//! Errors of commands: a message for the operator, and an exit code for scripts.

use std::process::ExitCode;

use raft_threaded::StartError;

use super::request::target::OutcomeUnknown;

/// An error with a message for the operator.
pub(super) type Failure = Box<dyn std::error::Error>;

/// An argument or a setting that is invalid regardless of the state of the machine and the cluster.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotUnderstood(pub(super) String);

/// The exit code of usage errors, the same as clap's.
const NOT_UNDERSTOOD: u8 = 2;
/// The exit code of a request that was sent and has no known outcome.
const OUTCOME_UNKNOWN: u8 = 3;

pub(super) fn not_understood(what: impl Into<String>) -> Failure {
    NotUnderstood(what.into()).into()
}

pub(super) fn exit_code(failure: &Failure) -> ExitCode {
    let is_of_other_node = matches!(failure.downcast_ref(), Some(StartError::WrongNode { .. }));
    if failure.is::<NotUnderstood>() || is_of_other_node {
        ExitCode::from(NOT_UNDERSTOOD)
    } else if failure.is::<OutcomeUnknown>() {
        ExitCode::from(OUTCOME_UNKNOWN)
    } else {
        ExitCode::FAILURE
    }
}
