//! Clients of a replicated state machine in other processes: [`RemoteClient`] blocks, [`AsyncRemoteClient`] is awaited.

mod connection;
mod event_loop;
mod handle;
mod sessions;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use raft_core::replica::{MachineFailure, StateMachine};
use raft_core::{Bytes, Consistency};
use serde::Serialize;

use self::handle::{Answered, Handle, Task};
use super::options::RemoteOptions;
use crate::base::serving::WOULD_DEADLOCK;
use crate::base::slot::Slot;
use crate::server::client::pending::Pending;
use crate::types::address::parse_address;
use crate::types::remote_error::RemoteError;

/// A client of a replicated state machine in other processes, see
/// [`Server::serve_clients`](crate::Server::serve_clients).
///
/// It sends each request to one server after another until it has the reply or the timeout has passed. A command takes
/// effect at most once, however often it is sent: the client opens sessions for its commands.
///
/// Clones share connections and sessions, and can be used from any thread. They can have many requests in flight, which
/// take effect in any order: wait for the reply to a command before you send one that depends on it.
///
/// Dropping the last clone [ends the sessions](crate::Client::end_session), and waits up to 200 ms for that.
///
/// ```no_run
/// # use raft_core::replica::{Serde, StateMachine};
/// use raft_threaded::{Password, RemoteClient, RemoteError, RemoteOptions};
///
/// # fn add<Counter>() -> Result<(), RemoteError>
/// # where
/// #     Counter: StateMachine<Command = Serde<u64>, Query = (), Reply = u64>,
/// # {
/// let mut options = RemoteOptions::new(["db1:7200", "db2:7200", "db3:7200"]);
/// options.password = Password::new("open sesame");
/// let client = RemoteClient::<Counter>::new(options)?;
/// let sum = client.propose(&Serde(42))?;
/// assert!(client.query(&())? >= sum);
/// # Ok(())
/// # }
/// ```
pub struct RemoteClient<S> {
    driver: Arc<Handle>,
    timeout: Duration,
    machine: PhantomData<fn() -> S>,
}

impl<S> Clone for RemoteClient<S> {
    fn clone(&self) -> Self {
        self.with_timeout(self.timeout)
    }
}

impl<S> fmt::Debug for RemoteClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut client = f.debug_struct("RemoteClient");
        client
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

impl<S> RemoteClient<S> {
    /// Creates a client, which connects when it sends its first request.
    ///
    /// # Errors
    ///
    /// If an address is invalid, an option allows no request, or the operating system provides no thread.
    pub fn new(mut options: RemoteOptions) -> Result<Self, RemoteError> {
        options.check().map_err(RemoteError::Refused)?;
        for address in &options.nodes {
            parse_address(address).map_err(|error| RemoteError::Address {
                address: address.clone(),
                error,
            })?;
        }
        let timeout = options.timeout;
        let driver = Handle::start(options).map_err(|error| {
            RemoteError::Refused(format!("cannot start the thread of a client: {error}"))
        })?;
        Ok(Self {
            driver: Arc::new(driver),
            timeout,
            machine: PhantomData,
        })
    }

    /// Returns a client with another timeout, which shares connections and sessions with this one.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            driver: Arc::clone(&self.driver),
            timeout,
            machine: PhantomData,
        }
    }

    /// Returns a client whose requests can be awaited on any executor. It shares connections and sessions with this one.
    #[must_use]
    pub fn to_async(&self) -> AsyncRemoteClient<S> {
        AsyncRemoteClient(self.clone())
    }

    /// Returns the number of retries so far, of all clones.
    #[must_use]
    pub fn retries(&self) -> u64 {
        self.driver.retries()
    }
}

impl<S: StateMachine> RemoteClient<S> {
    /// Replicates a command and waits for the state machine's reply.
    ///
    /// # Errors
    ///
    /// [`RemoteError::retry`] tells whether the command may be sent again.
    pub fn propose(&self, command: &S::Command) -> Result<S::Reply, RemoteError> {
        self.wait(Task::command(command))
    }

    /// Answers a linearizable query: it sees every command that any server answered before.
    ///
    /// # Errors
    ///
    /// If the cluster refuses the query or does not answer in time.
    pub fn query(&self, query: &S::Query) -> Result<S::Reply, RemoteError>
    where
        S::Query: Serialize,
    {
        self.query_with(Consistency::Linearizable, query)
    }

    /// Answers a query with the given consistency, as [`Client::query_with`](crate::Client::query_with).
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::query`].
    pub fn query_with(
        &self,
        consistency: Consistency,
        query: &S::Query,
    ) -> Result<S::Reply, RemoteError>
    where
        S::Query: Serialize,
    {
        self.wait(Task::query(consistency, query))
    }

    /// Replicates a command without waiting. Calls `done` exactly once, with the state machine's reply or an error.
    ///
    /// `done` runs on the thread that serves all clones of this client, so it must not block or wait for one of them.
    /// Pass the reply on, for example through a channel; submitting the next request is fine. It is called even if all
    /// clones have been dropped.
    ///
    /// # Errors
    ///
    /// If too many requests of this client wait. The command was not sent, and `done` is not called.
    pub fn submit<F>(&self, command: &S::Command, done: F) -> Result<(), RemoteError>
    where
        S: 'static,
        F: FnOnce(Result<S::Reply, RemoteError>) + Send + 'static,
    {
        self.start(Task::command(command), done)
    }

    /// Answers a query without waiting, like [`RemoteClient::submit`].
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::submit`].
    pub fn submit_query<F>(
        &self,
        consistency: Consistency,
        query: &S::Query,
        done: F,
    ) -> Result<(), RemoteError>
    where
        S: 'static,
        S::Query: Serialize,
        F: FnOnce(Result<S::Reply, RemoteError>) + Send + 'static,
    {
        self.start(Task::query(consistency, query), done)
    }

    fn start<F>(&self, task: Task, done: F) -> Result<(), RemoteError>
    where
        S: 'static,
        F: FnOnce(Result<S::Reply, RemoteError>) + Send + 'static,
    {
        let read = reader::<S>(&task);
        let done = move |reply: Result<Bytes, RemoteError>| done(reply.and_then(read));
        self.driver.ask(task, self.timeout, Box::new(done))
    }

    fn wait(&self, task: Task) -> Result<S::Reply, RemoteError> {
        if self.driver.service().would_deadlock() {
            return Err(RemoteError::Refused(WOULD_DEADLOCK.to_string()));
        }
        let read = reader::<S>(&task);
        read(self.pend(task, Ok).wait()?)
    }

    /// Starts a request whose reply can be awaited. `read` decodes it on the thread that serves all clones.
    fn pend<T: Send + 'static>(
        &self,
        task: Task,
        read: fn(Bytes) -> Result<T, RemoteError>,
    ) -> Pending<T, RemoteError> {
        let outcome = Arc::new(Slot::new(None));
        let mut answered = Answered {
            outcome: Some(Arc::clone(&outcome)),
            timeout: self.timeout,
        };
        let done = move |reply: Result<Bytes, RemoteError>| answered.with(reply.and_then(read));
        if let Err(error) = self.driver.ask(task, self.timeout, Box::new(done)) {
            outcome.change(|slot| *slot = Some(Err(error)));
        }
        let refuse = || RemoteError::Unknown {
            timeout: Duration::ZERO,
            last: WOULD_DEADLOCK.to_string(),
        };
        Pending::new(outcome, None, self.driver.service(), refuse)
    }
}

/// Returns a function that decodes the reply to a request.
fn reader<S: StateMachine>(task: &Task) -> fn(Bytes) -> Result<S::Reply, RemoteError> {
    const OTHER: &str = "this program cannot read the reply: run the same version on clients and servers, and check that \
                         `StateMachine::decode_reply` reads what `encode_reply` writes for it";
    fn decode<S: StateMachine>(reply: &Bytes) -> Result<S::Reply, String> {
        let reply = MachineFailure::catch("StateMachine::decode_reply", || S::decode_reply(reply));
        reply
            .map_err(|panic| panic.to_string())?
            .ok_or_else(|| OTHER.to_string())
    }
    match task {
        Task::Command(_) | Task::Register | Task::End(_) => {
            |reply| decode::<S>(&reply).map_err(RemoteError::ReplyLost)
        }
        Task::Query(..) => |reply| decode::<S>(&reply).map_err(RemoteError::Refused),
    }
}

/// A [`RemoteClient`] whose requests return a [`Pending`], which can be awaited on any executor.
///
/// Created by [`RemoteClient::to_async`].
///
/// ```
/// # use raft_core::replica::{Serde, StateMachine};
/// # use raft_threaded::{AsyncRemoteClient, RemoteError};
/// async fn add_twice<S>(client: &AsyncRemoteClient<S>) -> Result<u64, RemoteError>
/// where
///     S: StateMachine<Command = Serde<u64>, Reply = u64> + 'static,
/// {
///     // Both are under way before the first is awaited.
///     let [first, second] = [2, 3].map(|number| client.propose(&Serde(number)));
///     Ok(first.await?.max(second.await?))
/// }
/// ```
pub struct AsyncRemoteClient<S>(RemoteClient<S>);

impl<S> Clone for AsyncRemoteClient<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S> fmt::Debug for AsyncRemoteClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AsyncRemoteClient").field(&self.0).finish()
    }
}

impl<S> AsyncRemoteClient<S>
where
    S: StateMachine<Reply: Send> + 'static,
{
    /// Replicates a command, as [`RemoteClient::propose`].
    pub fn propose(&self, command: &S::Command) -> Pending<S::Reply, RemoteError> {
        self.send(Task::command(command))
    }

    /// Answers a linearizable query, as [`RemoteClient::query`].
    pub fn query(&self, query: &S::Query) -> Pending<S::Reply, RemoteError>
    where
        S::Query: Serialize,
    {
        self.query_with(Consistency::Linearizable, query)
    }

    /// Answers a query with the given consistency, as [`RemoteClient::query_with`].
    pub fn query_with(
        &self,
        consistency: Consistency,
        query: &S::Query,
    ) -> Pending<S::Reply, RemoteError>
    where
        S::Query: Serialize,
    {
        self.send(Task::query(consistency, query))
    }

    fn send(&self, task: Task) -> Pending<S::Reply, RemoteError> {
        let read = reader::<S>(&task);
        self.0.pend(task, read)
    }
}
