//! Commands that are retried until they are answered.
//!
//! The attempts are written once, as `async` methods of [`Session`]. With a blocking client they
//! block instead of yielding, so a single poll completes them.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use raft_core::replica::{Position, RequestError, StateMachine};
use raft_core::{Rejection, Time};
use tracing::warn;

#[cfg(doc)]
use crate::client::Client;
use crate::client::futures::AsyncClient;
use crate::client::pending::Pending;
use crate::client::session_pool::{Place, SessionPool};
use crate::error::ClientError;
use crate::error::retry::{Attempts, Failure, Next, jitter};
use crate::os::clock::{self, after, sleep};
use crate::threads::timer::Timer;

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
    client: AsyncClient<S>,
    timeout: Duration,
    pool: SessionPool,
}

/// A [`Session`] for async programs: each command is retried until it is answered or the timeout
/// has passed, and takes effect at most once. Its futures run on any executor.
///
/// Created by [`AsyncClient::session`]. Any number of tasks can use it or its clones at once.
/// Commands that are in flight together may be applied in any order. They share a pool of sessions,
/// which are opened as needed, and [ended](Client::end_session) when the last clone is dropped.
///
/// A request is sent when its future is first polled. Dropping the future ends the retries, and
/// leaves the outcome unknown: the command takes effect once or never.
///
/// ```
/// # use raft_core::replica::{Serde, StateMachine};
/// # use raft_threaded::{AsyncClient, ClientError};
/// # use std::time::Duration;
/// async fn add<S>(client: &AsyncClient<S>) -> Result<u64, ClientError>
/// where
///     S: StateMachine<Command = Serde<u64>, Reply = u64>,
/// {
///     // A service creates one, and gives each handler a clone.
///     let session = client.session(Duration::from_secs(10));
///     session.propose(&Serde(42)).await
/// }
/// ```
pub struct AsyncSession<S: StateMachine>(Arc<Session<S>>);

impl<S: StateMachine> fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("open", &self.pool.ids())
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> fmt::Debug for AsyncSession<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AsyncSession").field(&self.0).finish()
    }
}

impl<S: StateMachine> Clone for AsyncSession<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: StateMachine> AsyncSession<S> {
    pub(super) fn new(client: &AsyncClient<S>, timeout: Duration) -> Self {
        Self(Arc::new(Session::new(client.clone(), timeout)))
    }

    /// Replicates a command and returns the state machine's reply.
    ///
    /// # Errors
    ///
    /// As [`Session::propose`], except that a command with an unknown outcome may take effect even
    /// after later ones were answered.
    pub async fn propose(&self, command: &S::Command) -> Result<S::Reply, ClientError>
    where
        S::Command: Clone,
    {
        self.0.retry_command(command).await
    }

    /// Answers a linearizable query.
    ///
    /// # Errors
    ///
    /// As [`Session::query`].
    pub async fn query(&self, query: &S::Query) -> Result<S::Reply, ClientError>
    where
        S::Query: Clone,
    {
        let send = || self.0.client.query(query.clone());
        self.0.retry_read(send).await
    }

    /// Waits until the store of this node may be read directly, as [`Client::read_barrier`].
    ///
    /// # Errors
    ///
    /// As [`Session::query`].
    pub async fn read_barrier(&self) -> Result<Position, ClientError> {
        self.0.retry_read(|| self.0.client.read_barrier()).await
    }
}

impl<S: StateMachine> Session<S> {
    pub(super) fn new(client: AsyncClient<S>, timeout: Duration) -> Self {
        Self {
            client,
            timeout,
            pool: SessionPool::default(),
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
        complete(self.retry_command(command))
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
        complete(self.retry_read(|| self.client.query(query.clone())))
    }

    /// Waits until the store of this node may be read directly, as [`Client::read_barrier`].
    ///
    /// # Errors
    ///
    /// As [`Session::query`].
    pub fn read_barrier(&self) -> Result<Position, ClientError> {
        complete(self.retry_read(|| self.client.read_barrier()))
    }

    async fn retry_command(&self, command: &S::Command) -> Result<S::Reply, ClientError>
    where
        S::Command: Clone,
    {
        let deadline = after(self.timeout);
        let mut attempts = Attempts::at_command(1, deadline);
        let mut place = None;
        loop {
            let error = match self.attempt(&mut place, command, deadline).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let failure = self.failure(&error);
            if let Some(place) = place.take_if(|_| failure == Failure::SessionEnded) {
                place.forget_session();
            }
            match self.pause(&mut attempts, failure).await {
                Next::Again(_) => {}
                Next::Unknown if error != ClientError::Stopped => return Err(UNKNOWN),
                Next::Unknown | Next::NotDone | Next::Fail => return Err(error),
            }
        }
    }

    /// Sends a command once, after it has taken a place in a session if it has none.
    async fn attempt<'a>(
        &'a self,
        place: &mut Option<Place<'a>>,
        command: &S::Command,
        deadline: Time,
    ) -> Result<S::Reply, ClientError>
    where
        S::Command: Clone,
    {
        let mut has_waited = false;
        let serial = loop {
            if let Some(place) = place {
                break place.serial();
            }
            match self.pool.enter(&self.client) {
                Ok(entered) => *place = Some(entered),
                // In a burst, other commands can take all places of one new session after another.
                Err(_) if has_waited && clock::now() >= deadline => {
                    return Err(ClientError::Overloaded);
                }
                Err(opening) => match self.answer(opening).await {
                    // Only the opening of a session has an unknown outcome, not the command: an
                    // unused session is harmless.
                    Err(UNKNOWN) => return Err(Rejection::NoQuorum.into()),
                    result => result?,
                },
            }
            has_waited = true;
        };
        let pending = self.client.propose_in(serial, command.clone());
        self.answer(pending).await
    }

    async fn retry_read<T>(&self, send: impl Fn() -> Pending<T>) -> Result<T, ClientError> {
        let mut attempts = Attempts::at_query(1, after(self.timeout));
        loop {
            let error = match self.answer(send()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            match self.pause(&mut attempts, self.failure(&error)).await {
                Next::Again(_) => {}
                Next::Fail | Next::NotDone | Next::Unknown => return Err(error),
            }
        }
    }

    fn failure(&self, error: &ClientError) -> Failure {
        let has_peer_list = self.client.handle.has_peer_list.load(Ordering::Relaxed);
        let is_outside = matches!(
            error,
            ClientError::NoCluster { .. } | ClientError::NotAMember { .. }
        );
        // Such a node becomes a member by itself. Any other needs a call of its operator.
        if has_peer_list && is_outside {
            Failure::NotDone
        } else {
            error.failure()
        }
    }

    async fn answer<T>(&self, pending: Pending<T>) -> Result<T, ClientError> {
        if self.client.blocks {
            pending.wait()
        } else {
            pending.await
        }
    }

    /// Decides what follows a failed attempt. If that is another one, waits until it is due.
    async fn pause(&self, attempts: &mut Attempts, failure: Failure) -> Next {
        let now = clock::now();
        let next = attempts.failed(failure, now, jitter());
        let Next::Again(pause) = next else {
            return next;
        };
        if self.client.blocks {
            sleep(Duration::from(pause));
            return next;
        }
        match Timer::start(now + pause) {
            Ok(timer) => timer.await,
            Err(error) => {
                warn!(%error, "cannot start the thread for timers; the request is not retried");
                return attempts.failed(Failure::Refused, now, 0);
            }
        }
        next
    }
}

impl<S: StateMachine> Drop for Session<S> {
    fn drop(&mut self) {
        for session in self.pool.ids() {
            // A clone never blocks, so this works on any thread. If it fails, the session expires.
            drop(self.client.clone().end_session(session));
        }
    }
}

const UNKNOWN: ClientError = ClientError::Request(RequestError::Unknown);

/// Runs the attempts of a blocking client.
fn complete<T>(attempts: impl Future<Output = T>) -> T {
    match pin!(attempts).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("a blocking client does not yield"),
    }
}
