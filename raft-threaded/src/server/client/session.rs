//! Commands that are retried until they are answered.

use std::fmt;
use std::time::Duration;

use raft_core::Rejection;
use raft_core::replica::{ClientSession, RequestError, Serial, StateMachine};

use crate::base::clock::{self, after, sleep};
use crate::server::client::Client;
use crate::types::error::ClientError;
use crate::types::retry::{Attempts, Failure, Next, jitter};

/// A client whose commands take effect at most once despite lost messages and changes of leader. Each command is
/// retried until it is answered or the timeout has passed.
///
/// Created by [`Client::session`]. It has one command in flight at a time. Dropping it
/// [ends its session](Client::end_session), without waiting.
///
/// ```
/// # use raft_core::replica::{Serde, StateMachine};
/// # use raft_threaded::{Client, ClientError};
/// # use std::time::Duration;
/// # fn add<S>(client: &Client<S>) -> Result<(), ClientError>
/// # where
/// #     S: StateMachine<Command = Serde<u64>, Query = (), Reply = u64>,
/// # {
/// let mut session = client.session(Duration::from_secs(10));
/// // Works even while there is no leader yet.
/// let sum = session.propose(&Serde(42))?;
/// assert!(session.query(&())? >= sum);
/// # Ok(())
/// # }
/// ```
pub struct Session<S: StateMachine> {
    client: Client<S>,
    timeout: Duration,
    /// The open session; `None` before the first command and after expiry.
    account: Option<ClientSession>,
}

impl<S: StateMachine> fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("account", &self.account)
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> Session<S> {
    pub(crate) const fn new(client: Client<S>, timeout: Duration) -> Self {
        Self {
            client,
            timeout,
            account: None,
        }
    }

    /// Replicates a command and waits for the state machine's reply.
    ///
    /// # Errors
    ///
    /// After the timeout, the error of the last attempt:
    /// - After `Unknown` the command may have taken effect, and may still do so until a later command of this session
    ///   is answered.
    /// - After `ReplyLost` it took effect.
    /// - After [`ClientError::Stopped`] its outcome is not known.
    /// - After any other error it had no effect.
    pub fn propose(&mut self, command: &S::Command) -> Result<S::Reply, ClientError>
    where
        S::Command: Clone,
    {
        let mut attempts = Attempts::at_command(1, after(self.timeout));
        let mut serial = None;
        let result = loop {
            let attempt = match serial {
                Some(serial) => self.client.propose_in(serial, command.clone()),
                None => match self.begin() {
                    Ok(begun) => {
                        serial = Some(begun);
                        continue;
                    }
                    // Only the opening of a session has an unknown outcome, not the command: an unused session is
                    // harmless.
                    Err(UNKNOWN) => Err(Rejection::NoQuorum.into()),
                    Err(error) => Err(error),
                },
            };
            let error = match attempt {
                Ok(reply) => break Ok(reply),
                Err(error) => error,
            };
            let failure = error.failure();
            if failure == Failure::SessionEnded {
                self.account = None;
                serial = None;
            }
            match attempts.failed(failure, clock::now(), jitter()) {
                Next::Again(pause) => sleep(Duration::from(pause)),
                Next::Unknown if error != ClientError::Stopped => break Err(UNKNOWN),
                Next::Unknown | Next::NotDone | Next::Fail => break Err(error),
            }
        };
        if let (Some(account), Some(serial)) = (&mut self.account, serial) {
            account.answered(serial.sequence);
        }
        result
    }

    /// Answers a linearizable query: it sees every command that any node acknowledged before.
    ///
    /// # Errors
    ///
    /// After the timeout, the error of the last attempt. A query has no effect.
    pub fn query(&self, query: &S::Query) -> Result<S::Reply, ClientError>
    where
        S::Query: Clone,
    {
        let mut attempts = Attempts::at_query(1, after(self.timeout));
        loop {
            let error = match self.client.query(query.clone()) {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            match attempts.failed(error.failure(), clock::now(), jitter()) {
                Next::Again(pause) => sleep(Duration::from(pause)),
                Next::Fail | Next::NotDone | Next::Unknown => return Err(error),
            }
        }
    }

    /// Returns the serial number of the next command, after opening a session if there is none.
    fn begin(&mut self) -> Result<Serial, ClientError> {
        let account = match &mut self.account {
            Some(account) => account,
            None => {
                let session = self.client.register()?;
                self.account.insert(ClientSession::new(session))
            }
        };
        let serial = account.begin();
        Ok(serial.unwrap_or_else(|| unreachable!("a window of one command cannot be full")))
    }
}

impl<S: StateMachine> Drop for Session<S> {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            // If this fails, the session expires.
            drop(self.client.to_async().end_session(account.id()));
        }
    }
}

const UNKNOWN: ClientError = ClientError::Request(RequestError::Unknown);
