//! The attempts of a blocking client at one request, by the rule that all clients share.

use std::time::Duration;

use raft_core::Time;

use crate::error::remote::RemoteError;
use crate::error::retry::{Attempts, Failure, jitter};
use crate::os::clock;

/// Decides whether a client sends a request again, and after which pause.
#[derive(Debug)]
pub struct Retries(Attempts);

impl Retries {
    /// Begins the attempts at a command that a session applies at most once, at any of `nodes`.
    #[must_use]
    pub const fn of_command(nodes: usize, deadline: Time) -> Self {
        Self(Attempts::at_command(nodes, deadline))
    }

    /// Begins the attempts at a request without effects, at any of `nodes`.
    #[must_use]
    pub const fn of_query(nodes: usize, deadline: Time) -> Self {
        Self(Attempts::at_query(nodes, deadline))
    }

    /// Returns the time after which no attempt begins.
    #[must_use]
    pub const fn deadline(&self) -> Time {
        self.0.until()
    }

    /// Records a failed attempt, and returns the pause before the next one.
    ///
    /// # Errors
    ///
    /// If there is no next attempt. The error says whether the request may have taken effect, and
    /// quotes `cause` and `timeout`.
    pub fn failed(
        &mut self,
        failure: Failure,
        cause: &str,
        timeout: Duration,
    ) -> Result<Duration, RemoteError> {
        let next = self.0.failed(failure, clock::now(), jitter());
        match next.pause_or(failure, || cause.to_string()) {
            Ok(pause) => Ok(Duration::from(pause)),
            Err(error) => Err(RemoteError::of(error, timeout)),
        }
    }
}
