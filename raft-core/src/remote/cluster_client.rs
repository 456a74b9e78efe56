//! The calls that a program makes to a cluster, whether that is real or simulated.

use super::client::error::TaskError;
use crate::replica::{Batch, Filter, Position, Stale, StateMachine, WatchRefusal};
use crate::{GroupId, Span, Time};

/// A client of the state machine `S`, with a clock. Code that uses only this trait runs unchanged
/// with `AsyncRemoteClient` of `raft-threaded`, on any executor, and with `client::RemoteClient` of
/// `raft-sim`, in simulated time.
///
/// Each call begins at once, and goes on if its future is dropped. Calls that overlap take effect
/// in any order. A call is repeated until it has a reply or its timeout has passed, and a command
/// takes effect at most once. [`TaskError`] tells what is known of the effect of a failed call.
///
/// Clones share connections and sessions. Later versions may add methods with defaults.
///
/// ```
/// use raft_core::Span;
/// use raft_core::remote::{ClusterClient, TaskError};
/// use raft_core::replica::StateMachine;
///
/// /// Repeats a command while it has certainly had no effect, for at most five minutes.
/// async fn insist<S: StateMachine>(
///     client: &impl ClusterClient<S>,
///     command: &S::Command,
/// ) -> Result<S::Reply, TaskError> {
///     let end = client.now() + Span::from_millis(300_000);
///     loop {
///         match client.propose(command).await {
///             Err(TaskError::NotDone(_)) if client.now() < end => {}
///             result => return result,
///         }
///         client.sleep(Span::from_millis(100)).await;
///     }
/// }
/// ```
pub trait ClusterClient<S: StateMachine>: Clone {
    /// A call that has begun.
    type Call<T>: Future<Output = Result<T, TaskError>> + Unpin;
    /// A pause that has begun.
    type Sleep: Future<Output = ()> + Unpin;

    /// Replicates a command, and returns the state machine's reply.
    fn propose(&self, command: &S::Command) -> Self::Call<S::Reply>;

    /// Answers a linearizable query: it sees every command that was answered before.
    fn query(&self, query: &S::Query) -> Self::Call<S::Reply>;

    /// Answers a query from the state of one node. It needs no leader, and may miss even the
    /// commands of this client.
    fn query_stale(&self, query: &S::Query) -> Self::Call<Stale<S::Reply>>;

    /// Answers a linearizable query, with the position of the state that it has read.
    fn query_with_position(&self, query: &S::Query) -> Self::Call<(S::Reply, Position)>;

    /// Returns a position at or after all acknowledged commands.
    fn position(&self) -> Self::Call<Position>;

    /// Returns the next events after a position. Go on from the end of the batch, which is empty
    /// after about a second without news.
    ///
    /// After a [`TaskError`], nothing was missed. A [`WatchRefusal`] means that no node has the
    /// events: read the state again, with its position.
    fn events(&self, after: Position, filter: Filter) -> Self::Call<Result<Batch, WatchRefusal>>;

    /// Returns a client of another group of the same hosts. Servers have only group 0. Calls to a
    /// group that does not exist end with [`TaskError::Refused`].
    #[must_use]
    fn group(&self, group: GroupId) -> Self;

    /// Returns a client whose calls have another timeout.
    #[must_use]
    fn with_timeout(&self, timeout: Span) -> Self;

    /// Returns the time on a monotonic clock. Its start is arbitrary, so do not store or send it.
    fn now(&self) -> Time;

    /// Waits for at least this long, from now on.
    fn sleep(&self, span: Span) -> Self::Sleep;
}
