//! Requests to other processes that tasks can await.

use std::fmt;

use raft_core::Consistency;
use raft_core::replica::StateMachine;
use serde::Serialize;

use super::handle::Task;
use super::{RemoteClient, reader};
use crate::server::client::pending::Pending;
use crate::types::remote_error::RemoteError;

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

impl<S> AsyncRemoteClient<S> {
    pub(crate) const fn new(client: RemoteClient<S>) -> Self {
        Self(client)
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
