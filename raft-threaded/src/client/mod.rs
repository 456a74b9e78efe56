//! Clients of a server in the same process. [`Client`] blocks; it and the others are built on [`futures`].

mod admin;
#[cfg(test)]
pub(crate) mod counter;
pub(crate) mod feed;
pub(crate) mod futures;
pub(crate) mod handle;
pub(crate) mod pending;
pub(crate) mod processors;
pub(crate) mod queue;
pub(crate) mod watch;

use std::fmt;
use std::time::Duration;

use raft_core::replica::{Command, Filter, Position, Serial, SessionId, Stale, StateMachine};
use raft_core::{Consistency, Term};

use crate::client::futures::AsyncClient;
use crate::client::handle::ServerHandle;
use crate::client::queue::Queue;
use crate::client::watch::Watch;
use crate::error::ClientError;
use crate::runtime::group::replies::Completion;
use crate::status::ServerStatus;

/// A handle to a [`crate::Server`] in this process. Calls block, except [`Client::submit`], [`Client::queue`] and those of
/// [`Client::to_async`].
///
/// Any node accepts any call: a follower forwards it to the leader. Commands and reads are repeated
/// until they are answered or the [timeout](Client::with_timeout) has passed, by default 30 s, and a
/// command takes effect at most once. [`Client::submit`], a [`Queue`], [`Client::propose_in`],
/// [`Client::propose_in_term`] and administration make a single attempt.
///
/// Commands and queries are plain values: the calls add `Described` or `Serde`.
pub struct Client<S: StateMachine> {
    pub(crate) requests: AsyncClient<S>,
}

impl<S: StateMachine> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self::blocking(self.requests.clone())
    }
}

impl<S: StateMachine> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl<S: StateMachine> Client<S> {
    pub(crate) const fn new(handle: ServerHandle<S>) -> Self {
        Self::blocking(AsyncClient::new(handle))
    }

    const fn blocking(mut requests: AsyncClient<S>) -> Self {
        requests.blocks = true;
        Self { requests }
    }

    /// Returns a client that repeats commands and reads for this long. Each of them returns by
    /// then, also in the middle of an attempt.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self::blocking(self.requests.with_timeout(timeout))
    }

    /// Returns a client that makes a single attempt at each request, which ends after the request
    /// timeout. Its commands need no session, and fail while there is no leader.
    #[must_use]
    pub fn without_retries(&self) -> Self {
        Self::blocking(self.requests.without_retries())
    }

    /// Returns a client whose requests can be awaited on any executor.
    #[must_use]
    pub fn to_async(&self) -> AsyncClient<S> {
        self.requests.clone()
    }

    /// Replicates a command and waits for the state machine's reply.
    ///
    /// # Errors
    ///
    /// After `Unknown` or `Stopped` the command may have taken effect, or may still do so. After
    /// `ReplyLost` it took effect. After any other error it had none.
    pub fn propose(&self, command: impl Into<S::Command>) -> Result<S::Reply, ClientError> {
        self.requests.propose(command).wait()
    }

    /// Replicates a command that is appended in `term` or not at all, so only the leader of that term accepts it. Use it for a
    /// command that the leader computed from its own state, with the [token](raft_core::Leadership::token) that it had then.
    ///
    /// # Errors
    ///
    /// As [`Client::propose`]. After `OtherTerm`, `NotLeader` or `Transferring`, compute the command again on the present leader.
    pub fn propose_in_term(
        &self,
        term: Term,
        command: impl Into<S::Command>,
    ) -> Result<S::Reply, ClientError> {
        self.requests.propose_in_term(term, command).wait()
    }

    /// Makes a single attempt at a command, without waiting. Calls `done` exactly once, with the state machine's reply or an error.
    ///
    /// `done` runs on the thread that drives the server and stops the server until it returns; in a
    /// [`Network`](crate::Network) it stops all servers. It must therefore not block or wait for any of these
    /// servers: no other call of a [`Client`] except this one, no [`Queue::wait`], no shutting down, waiting for or
    /// dropping a [`Server`](crate::Server), and in a network no starting of a server and no dropping of the network.
    /// Pass the reply on, for example through a channel; submitting the next command, here or to a queue, is fine.
    /// For a future, use [`Client::to_async`]. For many commands in flight on one thread, use a [`Queue`]. `done` should
    /// not panic: a panic is only logged.
    ///
    /// ```
    /// # use raft_core::replica::{Serde, StateMachine};
    /// # use raft_threaded::{Client, ClientError};
    /// # fn all<S>(client: &Client<S>) -> Result<(), ClientError>
    /// # where
    /// #     S: StateMachine<Command = Serde<u64>, Reply = u64> + 'static,
    /// # {
    /// let (replies, replied) = std::sync::mpsc::channel();
    /// for amount in 1..=10 {
    ///     let replies = replies.clone();
    ///     client.submit(amount, move |reply| {
    ///         // The receiver is gone: nothing is left to do.
    ///         let _ = replies.send((amount, reply));
    ///     })?;
    /// }
    /// for (amount, reply) in replied.iter().take(10) {
    ///     println!("{amount}: {}", reply?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If too many requests wait or the server has stopped. The command was not accepted and `done` is not called.
    /// The errors passed to `done` mean the same as those of [`Client::propose`].
    pub fn submit<F>(&self, command: impl Into<S::Command>, done: F) -> Result<(), ClientError>
    where
        F: FnOnce(Result<S::Reply, ClientError>) + Send + 'static,
    {
        self.requests
            .put_command(command.into(), Completion::call(done))?;
        self.requests.notify();
        Ok(())
    }

    /// Creates a queue for many commands in flight whose replies one thread waits for.
    #[must_use]
    pub fn queue(&self) -> Queue<S> {
        Queue::new(self.clone())
    }

    /// Opens a session, in which a command that you repeat yourself takes effect only once.
    ///
    /// # Errors
    ///
    /// The call can be repeated after any error: unused sessions expire.
    pub fn register(&self) -> Result<SessionId, ClientError> {
        self.requests.register().wait()
    }

    /// Ends a session of [`Client::register`]. In a cluster of an earlier release that has not enabled
    /// this kind of entry yet, it has no effect, and the session expires.
    ///
    /// # Errors
    ///
    /// The call can be repeated after any error.
    pub fn end_session(&self, session: SessionId) -> Result<(), ClientError> {
        self.requests.end_session(session).wait().map(drop)
    }

    /// Replicates a command of a session; the caller assigns the serial numbers.
    ///
    /// # Errors
    ///
    /// After `Unknown`, `ReplyLost` or `Stopped` the same command may be sent again with the same serial number, to
    /// any node, until it is answered. After `SessionExpired` its outcome can no longer be determined.
    pub fn propose_in(
        &self,
        serial: Serial,
        command: impl Into<S::Command>,
    ) -> Result<S::Reply, ClientError> {
        self.requests.propose_in(serial, command).wait()
    }

    /// Answers a linearizable query: it sees every command that any node acknowledged before.
    ///
    /// # Errors
    ///
    /// A query has no effect, so it can be repeated after any error.
    pub fn query(&self, query: impl Into<S::Query>) -> Result<S::Reply, ClientError> {
        self.query_with(Consistency::Linearizable, query)
    }

    /// Answers a query with the given consistency.
    ///
    /// With [`Consistency::Lease`], a leader that holds a lease answers without contacting a majority. This requires
    /// a non-zero [`Options::lease_promise`](raft_core::Options::lease_promise) (its default is zero); without a
    /// lease the query is answered as by [`Client::query`].
    ///
    /// # Errors
    ///
    /// As [`Client::query`].
    pub fn query_with(
        &self,
        consistency: Consistency,
        query: impl Into<S::Query>,
    ) -> Result<S::Reply, ClientError> {
        self.requests.query_with(consistency, query).wait()
    }

    /// Answers a query immediately from the state applied on this server, without contacting other nodes. Also
    /// returns its staleness in nanoseconds: the time since the leader was known to be no further than this state, or
    /// `None` if that is not known.
    ///
    /// The query sees all commands that this server answered before. The staleness does not include the time that the
    /// leader's message was in flight; see [`Node::staleness`](raft_core::Node::staleness).
    ///
    /// # Errors
    ///
    /// If the server has stopped, is overloaded, belongs to no cluster, or has a state that is known to be wrong. Also if an
    /// earlier call of the state machine has lasted for the request timeout.
    pub fn query_stale(&self, query: impl Into<S::Query>) -> Result<Stale<S::Reply>, ClientError> {
        self.requests.query_stale(query).wait()
    }

    /// Answers a linearizable query, and returns the position of the state that it read. The events after that position are
    /// exactly the changes that the reply lacks.
    ///
    /// # Errors
    ///
    /// As [`Client::query`].
    pub fn query_with_position(
        &self,
        query: impl Into<S::Query>,
    ) -> Result<(S::Reply, Position), ClientError> {
        self.requests.query_with_position(query).wait()
    }

    /// Returns the present position: after all commands that were acknowledged before, and before all that are sent later.
    ///
    /// It is a place to [watch](Client::watch) from. This node may not have applied those commands
    /// yet: before you read the store of its state machine, call [`Client::read_barrier`].
    ///
    /// # Errors
    ///
    /// As [`Client::query`].
    pub fn position(&self) -> Result<Position, ClientError> {
        self.requests.position().wait()
    }

    /// Waits until every command that any node acknowledged before is applied on this node, and
    /// [settled](StateMachine::settle). A read from the state machine's own store is then
    /// linearizable. It works on every member, and writes nothing to the log.
    ///
    /// Returns a position that the store has reached. The store may contain later commands, too.
    ///
    /// # Errors
    ///
    /// As [`Client::query`]: also if this node does not catch up within the request timeout, has
    /// halted, or has a state that is known to be wrong. Do not read the store then.
    pub fn read_barrier(&self) -> Result<Position, ClientError> {
        self.requests.read_barrier().wait()
    }

    /// Subscribes to the selected [events](crate::guide::watching) after a position, which may come from any node.
    ///
    /// If this node stays cut off for the request timeout (5 s by default), the subscriber gets an error, or continues
    /// [elsewhere](Watch::or).
    pub fn watch<E: Command>(&self, after: Position, filter: Filter) -> Watch<E>
    where
        S: StateMachine<Command: Send, Query: Send, Reply: Send> + 'static,
    {
        self.requests.watch(after, filter)
    }

    /// Returns the status of the server, or `None` once it has stopped.
    #[must_use]
    pub fn status(&self) -> Option<ServerStatus> {
        self.requests.status().wait().ok()
    }
}
