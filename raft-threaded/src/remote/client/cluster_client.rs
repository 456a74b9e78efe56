//! [`AsyncRemoteClient`] behind the interface that the simulator's client has, too.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use raft_core::remote::{ClusterClient, Subscriber, Task, TaskError};
use raft_core::replica::{Batch, Filter, Position, Stale, StateMachine, WatchRefusal};
use raft_core::{Consistency, GroupId, Span, Time};
use serde::Serialize;
use tracing::warn;

use super::{AsyncRemoteClient, RemoteClient, plain, positioned, stale};
use crate::client::pending::Pending;
use crate::os::clock;
use crate::threads::timer::Timer;

impl<S> ClusterClient<S> for AsyncRemoteClient<S>
where
    S: StateMachine<Query: Serialize, Reply: Send> + 'static,
{
    type Call<T> = Pending<T, TaskError>;
    type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

    fn propose(&self, command: &S::Command) -> Self::Call<S::Reply> {
        self.0.pend(Task::command(command), plain::<S>)
    }

    fn query(&self, query: &S::Query) -> Self::Call<S::Reply> {
        let task = Task::query(Consistency::Linearizable, query);
        self.0.pend(task, plain::<S>)
    }

    fn query_stale(&self, query: &S::Query) -> Self::Call<Stale<S::Reply>> {
        self.0.pend(Task::query_stale(query), stale::<S>)
    }

    fn query_with_position(&self, query: &S::Query) -> Self::Call<(S::Reply, Position)> {
        let task = Task::query_with_position(query);
        self.0.pend(task, positioned::<S>)
    }

    fn position(&self) -> Self::Call<Position> {
        self.0
            .pend(Task::position(), |mut reply| reply.take_value())
    }

    fn events(&self, after: Position, filter: Filter) -> Self::Call<Result<Batch, WatchRefusal>> {
        let mut subscriber = Subscriber::new(after, filter);
        let task = subscriber.poll();
        let client = self.0.for_polls();
        client.pend(task, move |reply| subscriber.advance(reply))
    }

    fn group(&self, group: GroupId) -> Self {
        let named = (self.0.is_for_hosts || group != GroupId(0)).then_some(group);
        if named == self.0.group {
            return self.clone();
        }
        // A program may name the group again for each call, and `requests_max` must still apply.
        Self(self.0.for_group(named, self.0.driver.count_of(group)))
    }

    fn with_timeout(&self, timeout: Span) -> Self {
        Self(RemoteClient::with_timeout(&self.0, Duration::from(timeout)))
    }

    fn now(&self) -> Time {
        clock::now()
    }

    fn sleep(&self, span: Span) -> Self::Sleep {
        let due = clock::now() + span;
        match Timer::start(due) {
            Ok(timer) => Box::pin(timer),
            Err(error) => {
                warn!(%error, "cannot start the thread for timers; a sleeping task polls the clock");
                Box::pin(poll_fn(move |context| {
                    if clock::now() >= due {
                        return Poll::Ready(());
                    }
                    context.waker().wake_by_ref();
                    Poll::Pending
                }))
            }
        }
    }
}
