//! Clients of a replicated state machine in other processes: [`RemoteClient`] blocks, [`AsyncRemoteClient`] is awaited.

pub(super) mod admin;
mod connection;
mod event_loop;
mod handle;
mod servers;
mod sessions;
mod watch;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use raft_core::replica::{
    Command, Filter, MachineFailure, Position, Stale, StateMachine, encode_reply,
};
use raft_core::{Bytes, ClusterId, Consistency};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::handle::{Answered, Done, Handle, Submission, Task};
use self::watch::Remote;
use super::calls::{Call, WAIT_MAX, take};
use super::options::RemoteOptions;
use crate::base::clock::span;
use crate::base::serving::WOULD_DEADLOCK;
use crate::base::slot::Slot;
use crate::server::client::pending::Pending;
use crate::server::client::watch::Watch;
use crate::types::address::parse_address;
use crate::types::remote_error::RemoteError;

/// The error for the reply to a call that does not have the format.
const INVALID: &str = "the server sent an invalid reply";

/// A client of a replicated state machine in other processes, see
/// [`Server::serve_clients`](crate::Server::serve_clients).
///
/// It sends each request to one server after another until it has the reply or the timeout has passed. A command takes
/// effect at most once, however often it is sent: the client opens sessions for its commands. If another cluster replaces
/// its own, commands that may have reached the old one end as [`RemoteError::Unknown`], and others go on in a new session.
///
/// `S` is the state machine, or an [`Interface`](raft_core::replica::Interface) with only its types.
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
    /// The only cluster that gets the requests; [`ClusterId::NONE`] for any.
    cluster: ClusterId,
    machine: PhantomData<fn() -> S>,
}

impl<S> Clone for RemoteClient<S> {
    fn clone(&self) -> Self {
        self.with_timeout(self.timeout)
    }
}

impl<S> fmt::Debug for RemoteClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteClient")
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
            cluster: ClusterId::NONE,
            machine: PhantomData,
        })
    }

    /// Returns a client with another timeout, which shares connections and sessions with this one.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        self.share(timeout)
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

    /// Returns the present position, as [`Client::position`](crate::Client::position).
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::query`].
    pub fn position(&self) -> Result<Position, RemoteError> {
        Ok(split(self.wait(Task::Call(Call::Position, Bytes::new()))?)?.0)
    }

    /// Subscribes to the selected [events](crate::guide::watching) after a position. The server applies the filter, which
    /// can have up to 4 KiB.
    ///
    /// The subscriber continues at another server if its own fails, is cut off, or no longer has the events. It gets an error
    /// if none serves it within the timeout.
    pub fn watch<E: Command>(&self, after: Position, filter: Filter) -> Watch<E> {
        let source = Remote {
            wait: span(self.driver.patience / 2).min(WAIT_MAX),
            client: self.share(self.timeout),
            polled: None,
            is_ahead: false,
        };
        Watch::new((Box::new(source), self.driver.service()), after, filter)
    }

    /// Returns a client for any state machine that shares connections and sessions with this one.
    fn share<T>(&self, timeout: Duration) -> RemoteClient<T> {
        RemoteClient {
            driver: Arc::clone(&self.driver),
            timeout,
            cluster: self.cluster,
            machine: PhantomData,
        }
    }

    /// Passes a request to the thread that serves all clones.
    fn ask(&self, task: Task, done: Done) -> Result<(), RemoteError> {
        self.driver.ask(Submission {
            task,
            cluster: self.cluster,
            timeout: self.timeout,
            done,
        })
    }

    /// Waits for the encoded reply to a request.
    fn wait(&self, task: Task) -> Result<Bytes, RemoteError> {
        if self.driver.service().would_deadlock() {
            return Err(RemoteError::Refused(WOULD_DEADLOCK.to_string()));
        }
        self.pend(task, Ok).wait()
    }

    /// Starts a request whose reply can be awaited. `read` decodes it on the thread that serves all clones.
    fn pend<T: Send + 'static>(&self, task: Task, read: Read<T>) -> Pending<T, RemoteError> {
        let outcome = Arc::new(Slot::new(None));
        let mut answered = Answered {
            outcome: Some(Arc::clone(&outcome)),
            timeout: self.timeout,
        };
        let done = move |reply: Result<Bytes, RemoteError>| answered.with(reply.and_then(read));
        if let Err(error) = self.ask(task, Box::new(done)) {
            outcome.change(|slot| *slot = Some(Err(error)));
        }
        let refuse = || RemoteError::Unknown {
            timeout: Duration::ZERO,
            last: WOULD_DEADLOCK.to_string(),
        };
        Pending::new(outcome, None, self.driver.service(), refuse)
    }
}

impl<S: StateMachine> RemoteClient<S> {
    /// Replicates a command and waits for the state machine's reply.
    ///
    /// # Errors
    ///
    /// [`RemoteError::retry`] tells whether the command may be sent again.
    pub fn propose(&self, command: &S::Command) -> Result<S::Reply, RemoteError> {
        executed::<S>(self.wait(Task::command(command))?)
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
        answered::<S>(self.wait(Task::query(consistency, query))?)
    }

    /// Answers a query from the state of one server, as [`Client::query_stale`](crate::Client::query_stale). It needs no
    /// leader. After a change of the server, the state may be older than that of an earlier reply.
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::query`].
    pub fn query_stale(&self, query: &S::Query) -> Result<Stale<S::Reply>, RemoteError>
    where
        S::Query: Serialize,
    {
        stale::<S>(self.wait(Task::Call(Call::Stale, encode_reply(query)))?)
    }

    /// Answers a query with the position of the state, as [`Client::query_with_position`](crate::Client::query_with_position).
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::query`].
    pub fn query_with_position(&self, query: &S::Query) -> Result<(S::Reply, Position), RemoteError>
    where
        S::Query: Serialize,
    {
        positioned::<S>(self.wait(Task::Call(Call::Read, encode_reply(query)))?)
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
        self.start(Task::command(command), executed::<S>, done)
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
        self.start(Task::query(consistency, query), answered::<S>, done)
    }

    fn start<F>(&self, task: Task, read: Read<S::Reply>, done: F) -> Result<(), RemoteError>
    where
        S: 'static,
        F: FnOnce(Result<S::Reply, RemoteError>) + Send + 'static,
    {
        let done = move |reply: Result<Bytes, RemoteError>| done(reply.and_then(read));
        self.ask(task, Box::new(done))
    }
}

/// Decodes the reply to a request.
type Read<T> = fn(Bytes) -> Result<T, RemoteError>;

fn decode<S: StateMachine>(reply: &Bytes) -> Result<S::Reply, String> {
    const OTHER: &str = "this program cannot read the reply: run the same version on clients and servers, and check that \
                         `StateMachine::decode_reply` reads what `encode_reply` writes for it";
    let reply = MachineFailure::catch("StateMachine::decode_reply", || S::decode_reply(reply));
    let reply = reply.map_err(|panic| panic.to_string())?;
    reply.ok_or_else(|| OTHER.to_string())
}

fn executed<S: StateMachine>(reply: Bytes) -> Result<S::Reply, RemoteError> {
    decode::<S>(&reply).map_err(RemoteError::ReplyLost)
}

fn answered<S: StateMachine>(reply: Bytes) -> Result<S::Reply, RemoteError> {
    decode::<S>(&reply).map_err(RemoteError::Refused)
}

fn stale<S: StateMachine>(reply: Bytes) -> Result<Stale<S::Reply>, RemoteError> {
    let (age, reply) = split(reply)?;
    answered::<S>(reply).map(|reply| Stale { reply, age })
}

fn positioned<S: StateMachine>(reply: Bytes) -> Result<(S::Reply, Position), RemoteError> {
    let (position, reply) = split(reply)?;
    Ok((answered::<S>(reply)?, position))
}

/// Returns the value in the reply to a call, and the bytes after it.
fn split<T: DeserializeOwned>(mut reply: Bytes) -> Result<(T, Bytes), RemoteError> {
    let value = take(&mut reply).ok_or_else(|| RemoteError::Refused(INVALID.to_string()))?;
    Ok((value, reply))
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
        self.0.pend(Task::command(command), executed::<S>)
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
        self.0.pend(Task::query(consistency, query), answered::<S>)
    }

    /// Answers a query from the state of one server, as [`RemoteClient::query_stale`].
    pub fn query_stale(&self, query: &S::Query) -> Pending<Stale<S::Reply>, RemoteError>
    where
        S::Query: Serialize,
    {
        self.0
            .pend(Task::Call(Call::Stale, encode_reply(query)), stale::<S>)
    }

    /// Answers a query with the position of the state, as [`RemoteClient::query_with_position`].
    pub fn query_with_position(
        &self,
        query: &S::Query,
    ) -> Pending<(S::Reply, Position), RemoteError>
    where
        S::Query: Serialize,
    {
        self.0
            .pend(Task::Call(Call::Read, encode_reply(query)), positioned::<S>)
    }

    /// Returns the present position, as [`RemoteClient::position`].
    pub fn position(&self) -> Pending<Position, RemoteError> {
        let task = Task::Call(Call::Position, Bytes::new());
        self.0.pend(task, |reply| Ok(split(reply)?.0))
    }

    /// Subscribes to events, as [`RemoteClient::watch`].
    pub fn watch<E: Command>(&self, after: Position, filter: Filter) -> Watch<E> {
        self.0.watch(after, filter)
    }
}
