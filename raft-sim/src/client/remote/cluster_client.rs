//! [`RemoteClient`] behind the interface that the client of `raft-threaded` has, too.

use std::pin::Pin;

use raft_core::remote::ClusterClient;
use raft_core::replica::{Batch, Filter, Position, Stale, WatchRefusal};
use raft_core::{GroupId, Span, Time};

use super::handles::{Pending, RemoteClient};
use crate::workload::RemoteMachine;

impl<S: RemoteMachine> ClusterClient<S> for RemoteClient<S> {
    type Call<T> = Pending<S, T>;
    type Sleep = Pin<Box<dyn Future<Output = ()>>>;

    fn propose(&self, command: &S::Command) -> Pending<S, S::Reply> {
        self.propose(command)
    }

    fn query(&self, query: &S::Query) -> Pending<S, S::Reply> {
        self.query(query)
    }

    fn query_stale(&self, query: &S::Query) -> Pending<S, Stale<S::Reply>> {
        self.query_with_age(query)
    }

    fn query_with_position(&self, query: &S::Query) -> Pending<S, (S::Reply, Position)> {
        self.query_with_position(query)
    }

    fn position(&self) -> Pending<S, Position> {
        self.position()
    }

    fn events(&self, after: Position, filter: Filter) -> Pending<S, Result<Batch, WatchRefusal>> {
        self.events(after, filter)
    }

    fn group(&self, group: GroupId) -> Self {
        self.any_group(group)
    }

    fn with_timeout(&self, timeout: Span) -> Self {
        self.with_timeout(timeout)
    }

    fn now(&self) -> Time {
        self.environment().now()
    }

    fn sleep(&self, span: Span) -> Self::Sleep {
        Box::pin(self.environment().delay(span))
    }
}
