//! Clients of a replicated state machine in other processes: [`RemoteClient`] blocks, [`AsyncRemoteClient`] is awaited.
//!
//! This code runs on the caller's thread. The driver is the thread `raft-remote`, which all clones share: it sends and repeats the
//! requests, and calls each `done`. A `Task` is one encoded request.

pub(super) mod admin;
mod backups;
mod cluster_client;
mod event_loop;
mod handle;
pub(super) mod hosts;
mod jobs;
mod manifest;
mod watch;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use raft_core::remote::{Client, ClientOptions, Reply, Task, TaskError};
use raft_core::replica::{Command, Filter, Position, Stale, StateMachine};
use raft_core::{Consistency, GroupId, Span};
use serde::Serialize;

use self::handle::{Answered, Caller, Done, FromTaskError, Handle, Submission};
use self::watch::Remote;
use super::options::RemoteOptions;
use crate::address::parse_address;
use crate::client::pending::Pending;
use crate::client::watch::Watch;
use crate::error::remote::RemoteError;
use crate::error::retry::jitter;
use crate::threads::serving::WOULD_DEADLOCK;
use crate::threads::slot::Slot;

/// A client of a replicated state machine in other processes, see
/// [`Server::serve_clients`](crate::Server::serve_clients).
///
/// It sends each request to one server after another until it has the reply or the timeout has passed. A command takes
/// effect at most once, however often it is sent: the client opens sessions for its commands.
///
/// It stays with the cluster or group that it has met first. After a restore or `solo`, create a new
/// client, or set [`RemoteOptions::follows_recovery`].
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
/// use raft_threaded::{Password, RemoteClient, RemoteOptions};
///
/// # fn add<Counter>() -> Result<(), Box<dyn std::error::Error>>
/// # where
/// #     Counter: StateMachine<Command = Serde<u64>, Query = (), Reply = u64>,
/// # {
/// let mut options = RemoteOptions::new(["db1:7200", "db2:7200", "db3:7200"]);
/// options.password = Some(Password::from_secret("open sesame")?);
/// let client = RemoteClient::<Counter>::new(options)?;
/// let sum = client.propose(&Serde(42))?;
/// assert!(client.query(&())? >= sum);
/// # Ok(())
/// # }
/// ```
pub struct RemoteClient<S> {
    driver: Arc<Handle>,
    timeout: Duration,
    group: Option<GroupId>,
    /// Whether its options were for hosts. Requests to servers name no group.
    is_for_hosts: bool,
    /// The requests of this client and its clones without a reply.
    waiting: Arc<AtomicUsize>,
    /// Whether its requests are a subscriber's polls for events, which do not count for `requests_max`.
    is_subscriber: bool,
    machine: PhantomData<fn() -> S>,
}

/// The choice of the host to which a group sends its first request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstHost {
    /// The first address in the options.
    AsListed,
    /// An address that depends on the group's id, so that many groups spread over the hosts.
    ByGroup,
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
    pub fn new(options: RemoteOptions) -> Result<Self, RemoteError> {
        Self::open(options, FirstHost::AsListed)
    }

    /// Checks the options, and starts the thread that serves this client and its clones.
    fn open(mut options: RemoteOptions, first_host: FirstHost) -> Result<Self, RemoteError> {
        options.check().map_err(RemoteError::Refused)?;
        for address in &options.nodes {
            parse_address(address).map_err(|error| RemoteError::Address {
                address: address.clone(),
                error,
            })?;
        }

        let is_for_hosts = options.group.is_some() || first_host == FirstHost::ByGroup;
        if options.host_cluster.is_some() && !is_for_hosts {
            return Err(RemoteError::Refused(
                "`host_cluster` applies only to hosts: unset it, or name a `group`".into(),
            ));
        }

        let timeout = options.timeout;
        let group = options.group;
        let mut core_options = ClientOptions::new(&options.nodes);
        core_options.follows_members = options.follows_members;
        core_options.host_cluster = options.host_cluster;
        core_options.follows_recovery = options.follows_recovery;
        core_options.spreads_groups = first_host == FirstHost::ByGroup;
        core_options.patience = Span::from(options.patience);
        let client =
            Client::new(core_options, jitter()).map_err(|error| RemoteError::of(error, timeout))?;
        let driver = Handle::start(client, options).map_err(|error| {
            RemoteError::Refused(format!("cannot start the thread of a client: {error}"))
        })?;
        Ok(Self {
            driver: Arc::new(driver),
            timeout,
            group,
            is_for_hosts,
            waiting: Arc::default(),
            is_subscriber: false,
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
        self.wait(Task::position(), |mut reply| reply.take_value())
    }

    /// Subscribes to the selected [events](crate::guide::watching) after a position. The server applies the filter, which
    /// can have up to 4 KiB.
    ///
    /// The subscriber continues at another server if its own fails, is cut off, or no longer has the events. It gets an error
    /// if none serves it within the timeout.
    pub fn watch<E: Command>(&self, after: Position, filter: Filter) -> Watch<E> {
        let source = Remote::new(self.for_polls());
        Watch::new((Box::new(source), self.driver.service()), after, filter)
    }

    /// Returns a client for the polls of a subscriber.
    fn for_polls(&self) -> RemoteClient<()> {
        RemoteClient {
            is_subscriber: true,
            ..self.share(self.timeout)
        }
    }

    /// Returns a client of a group, whose requests count in `waiting`.
    fn for_group<T>(&self, group: Option<GroupId>, waiting: Arc<AtomicUsize>) -> RemoteClient<T> {
        RemoteClient {
            group,
            waiting,
            ..self.share(self.timeout)
        }
    }

    /// Returns a client for any state machine that shares connections and sessions with this one.
    fn share<T>(&self, timeout: Duration) -> RemoteClient<T> {
        RemoteClient {
            driver: Arc::clone(&self.driver),
            timeout,
            group: self.group,
            is_for_hosts: self.is_for_hosts,
            waiting: Arc::clone(&self.waiting),
            is_subscriber: false,
            machine: PhantomData,
        }
    }

    /// Passes a request to the thread that serves all clones, which calls `done` with its result. After an error, the request was not sent,
    /// and `done` is not called.
    fn ask(&self, task: Task, done: Done) -> Result<(), TaskError> {
        let place = if self.is_subscriber {
            None
        } else {
            Some(self.driver.take_place(&self.waiting)?)
        };
        let caller = Caller {
            timeout: self.timeout,
            done,
            place,
        };
        self.driver.ask(Submission {
            group: self.group,
            task,
            caller,
        })
    }

    /// Waits for the reply to a request, and decodes it on this thread.
    fn wait<T>(&self, task: Task, read: Read<T>) -> Result<T, RemoteError> {
        // A callback runs on the thread that would have to deliver this reply.
        if self.driver.service().would_deadlock() {
            return Err(RemoteError::Refused(WOULD_DEADLOCK.to_string()));
        }
        let reply = self.pend::<_, RemoteError>(task, Ok).wait()?;
        finish(Ok(reply), read, self.timeout)
    }

    /// Starts a request whose reply can be awaited. `read` decodes it on the thread that serves all clones.
    fn pend<T: Send + 'static, E: FromTaskError>(
        &self,
        task: Task,
        read: impl FnOnce(Reply) -> Result<T, TaskError> + Send + 'static,
    ) -> Pending<T, E> {
        let outcome = Arc::new(Slot::new(None));
        let mut answered = Answered {
            outcome: Some(Arc::clone(&outcome)),
            timeout: self.timeout,
        };
        let done = move |result: Result<Reply, TaskError>| answered.with(result.and_then(read));
        if let Err(error) = self.ask(task, Box::new(done)) {
            // The drop of `answered` has stored its own error, which the true one replaces.
            outcome.change(|slot| *slot = Some(Err(E::of(error, Duration::ZERO))));
        }

        // This is the result of a wait on the driver's own thread. The request is under way by then, so its outcome is unknown.
        let refuse = || {
            E::of(
                TaskError::Unknown(WOULD_DEADLOCK.to_string()),
                Duration::ZERO,
            )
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
        self.wait(Task::command(command), plain::<S>)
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
        self.wait(Task::query(consistency, query), plain::<S>)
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
        self.wait(Task::query_stale(query), stale::<S>)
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
        self.wait(Task::query_with_position(query), positioned::<S>)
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
        let timeout = self.timeout;
        let done = move |result| done(finish(result, plain::<S>, timeout));
        self.ask(Task::command(command), Box::new(done))
            .map_err(|error| RemoteError::of(error, Duration::ZERO))
    }
}

/// Decodes the reply to a request.
type Read<T> = fn(Reply) -> Result<T, TaskError>;

/// Decodes a reply that has only the reply of the state machine.
fn plain<S: StateMachine>(reply: Reply) -> Result<S::Reply, TaskError> {
    reply.decode::<S>()
}

/// Decodes the reply to a stale query: the age of the state, and the reply of the state machine.
fn stale<S: StateMachine>(mut reply: Reply) -> Result<Stale<S::Reply>, TaskError> {
    let age = reply.take_value()?;
    reply.decode::<S>().map(|reply| Stale { reply, age })
}

/// Decodes the reply to a query with a position: that position, and the reply of the state machine.
fn positioned<S: StateMachine>(mut reply: Reply) -> Result<(S::Reply, Position), TaskError> {
    let position = reply.take_value()?;
    Ok((reply.decode::<S>()?, position))
}

/// Decodes the result of a request with `read`, and converts its error. `timeout` is only for the text of that error.
fn finish<T>(
    result: Result<Reply, TaskError>,
    read: Read<T>,
    timeout: Duration,
) -> Result<T, RemoteError> {
    result
        .and_then(read)
        .map_err(|error| RemoteError::of(error, timeout))
}

/// A [`RemoteClient`] whose requests return a [`Pending`], which can be awaited on any executor.
///
/// Created by [`RemoteClient::to_async`]. Code that takes it as a [`ClusterClient`](raft_core::remote::ClusterClient) also runs
/// in the simulator. That trait adds groups, timeouts, a clock and sleeping.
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
        self.0.pend(Task::command(command), plain::<S>)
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
        self.0.pend(Task::query(consistency, query), plain::<S>)
    }

    /// Answers a query from the state of one server, as [`RemoteClient::query_stale`].
    pub fn query_stale(&self, query: &S::Query) -> Pending<Stale<S::Reply>, RemoteError>
    where
        S::Query: Serialize,
    {
        self.0.pend(Task::query_stale(query), stale::<S>)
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
            .pend(Task::query_with_position(query), positioned::<S>)
    }

    /// Returns the present position, as [`RemoteClient::position`].
    pub fn position(&self) -> Pending<Position, RemoteError> {
        let task = Task::position();
        self.0.pend(task, |mut reply| reply.take_value())
    }

    /// Subscribes to events, as [`RemoteClient::watch`].
    pub fn watch<E: Command>(&self, after: Position, filter: Filter) -> Watch<E> {
        self.0.watch(after, filter)
    }
}
