//! Errors of commands: a message for the operator, and an exit code for scripts.

use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use raft_threaded::StartError;
use rustix::process::{Resource, getrlimit};
use signal_hook::consts::SIGABRT;
use signal_hook::flag::register_conditional_shutdown;

/// An error with a message for the operator.
pub(super) type Failure = Box<dyn std::error::Error>;

/// An argument or a setting that is invalid regardless of the state of the machine and the cluster.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotUnderstood(pub(super) String);

/// The error for a request that was sent and has no outcome: it may have been carried out.
#[derive(Debug, thiserror::Error)]
#[error(
    "{verb} at {to}: {error}; it may have been done, or may still be: `raft-kv {shows} --to {to}` shows which{next}",
    next = next(verb)
)]
pub(crate) struct OutcomeUnknown {
    pub(crate) verb: &'static str,
    pub(crate) to: String,
    pub(crate) error: String,
    /// The `raft-kv` command that shows the result.
    pub(crate) shows: &'static str,
}

/// Returns further advice after an interrupted request.
fn next(verb: &str) -> &'static str {
    match verb {
        "attach" => {
            ". If nodes were left as learners, repeat the command to finish, or remove them with `raft-kv detach`"
        }
        "init" => {
            ". Repeat the command to finish: it never creates a second cluster with this node"
        }
        _ => "",
    }
}

/// The exit code of usage errors, the same as clap's.
const NOT_UNDERSTOOD: u8 = 2;
/// The exit code of a request that was sent and has no known outcome.
const OUTCOME_UNKNOWN: u8 = 3;
/// The exit code of a command that succeeded, and could not write its output.
const OUTPUT_LOST: u8 = 4;

/// The first error of standard output.
static OUTPUT_ERROR: OnceLock<io::Error> = OnceLock::new();

pub(super) fn not_understood(what: impl Into<String>) -> Failure {
    NotUnderstood(what.into()).into()
}

/// Makes the process exit with 1 if an allocation fails at a limit of `ulimit`. The standard library
/// prints the cause, and would then abort.
pub(super) fn fail_at_memory_limit() {
    let is_limited = |resource| getrlimit(resource).current.is_some();
    if is_limited(Resource::As) || is_limited(Resource::Data) {
        let _ = register_conditional_shutdown(SIGABRT, 1, Arc::new(true.into()));
    }
}

/// Notes the result of a write to standard output. A reader that closes the pipe early, like `head`, is no error.
pub(super) fn note_output(written: io::Result<()>) {
    if let Some(error) = written.err().filter(|e| e.kind() != ErrorKind::BrokenPipe) {
        let _ = OUTPUT_ERROR.set(error);
    }
}

/// Reports the error of a command, or else that of its output, and returns the exit code.
pub(super) fn finish(result: Result<(), Failure>) -> ExitCode {
    note_output(io::stdout().flush());
    let failure = match (result, OUTPUT_ERROR.get()) {
        (Ok(()), None) => return ExitCode::SUCCESS,
        (Ok(()), Some(error)) => {
            eprintln!("raft-kv: the command was carried out, but its output is lost: {error}");
            return ExitCode::from(OUTPUT_LOST);
        }
        (Err(failure), _) => failure,
    };
    eprintln!("raft-kv: {failure}");
    let needs_other_settings = matches!(
        failure.downcast_ref(),
        Some(
            StartError::WrongNode { .. }
                | StartError::OpenPeerPort { .. }
                | StartError::OpenClientPort { .. }
                | StartError::SecretIsPassword
        )
    );
    if failure.is::<NotUnderstood>() || needs_other_settings {
        ExitCode::from(NOT_UNDERSTOOD)
    } else if failure.is::<OutcomeUnknown>() {
        ExitCode::from(OUTCOME_UNKNOWN)
    } else {
        ExitCode::FAILURE
    }
}
