//! Subscribers of the events of a state machine, in the same process or in another.
//!
//! Invariant: a subscriber's position advances only over events that it has returned, or that its filter leaves out.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use raft_core::Time;
use raft_core::replica::{Batch, Command, Emitted, Filter, Position, WatchRefusal};

use crate::client::feed::Subscription;
use crate::client::pending::Pending;
use crate::os::clock::{self, after};
use crate::threads::serving::{Service, WOULD_DEADLOCK};
use crate::threads::slot::block_on;

/// The reason why a subscriber got no event. It stays usable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// The subscriber is too far behind, or its position belongs to another cluster or lies beyond the log. Read the state
    /// again with `query_with_position`, and watch from there.
    #[error(transparent)]
    Gap(WatchRefusal),
    /// No node could serve the subscriber in time. Nothing was missed: wait again.
    #[error("no node serves events at the moment, and the subscriber can wait again: {0}")]
    Unavailable(String),
    /// The server in this process has stopped. Continue elsewhere from [`Watch::position`].
    #[error(
        "the server has stopped: continue at another node, from the position of this subscriber"
    )]
    Stopped,
    /// The servers refuse the subscriber, and a retry would not help.
    #[error("{0}")]
    Refused(String),
    /// An event is of another type. The next call continues after it.
    #[error("cannot decode an event of entry {}: {cause}; watch with the type that the state machine emits", event.position.index)]
    Unreadable {
        /// The event, with its encoded value.
        event: Box<Emitted>,
        /// The error of the decoder.
        cause: String,
    },
}

impl From<WatchRefusal> for WatchError {
    fn from(refusal: WatchRefusal) -> Self {
        match refusal {
            WatchRefusal::Behind { .. } | WatchRefusal::OtherCluster { .. } => Self::Gap(refusal),
            WatchRefusal::NoEvents => Self::Refused(refusal.to_string()),
            WatchRefusal::CutOff | WatchRefusal::WrongState => {
                Self::Unavailable(refusal.to_string())
            }
        }
    }
}

/// The result of waiting for events.
pub(crate) type Fetched = Poll<Result<Batch, WatchError>>;

/// A server or a cluster that has events.
pub(crate) trait Source: Send + Sync {
    /// Returns events or progress after a position. Until it is ready, calls have the same position.
    fn poll(&mut self, context: &mut Context<'_>, after: Position, filter: &Filter) -> Fetched;
}

/// A source that could not be set up.
impl Source for WatchError {
    fn poll(&mut self, _: &mut Context<'_>, _: Position, _: &Filter) -> Fetched {
        Poll::Ready(Err(self.clone()))
    }
}

/// A server in this process.
pub(super) struct Local {
    subscription: Subscription,
    /// Since when the node is unable to serve this subscriber.
    unavailable: Option<Time>,
    /// Asks for the present position of the cluster.
    ask_position: Box<dyn Fn() -> Pending<Position> + Send + Sync>,
    /// That request, while it is under way.
    check: Option<Pending<Position>>,
    /// A position of the subscriber that the cluster is known to have reached.
    reached: Option<Position>,
}

impl Local {
    pub(super) fn new(
        subscription: Subscription,
        ask_position: impl Fn() -> Pending<Position> + Send + Sync + 'static,
    ) -> Self {
        Self {
            subscription,
            unavailable: None,
            ask_position: Box::new(ask_position),
            check: None,
            reached: None,
        }
    }

    /// Finds out whether a position after the events of this node means that the node lags, or that the cluster has lost it.
    fn check_position(
        &mut self,
        context: &mut Context<'_>,
        after: Position,
    ) -> Poll<Result<(), WatchError>> {
        if self.check.is_none() && !self.needs_check(after) {
            return Poll::Ready(Ok(()));
        }
        let check = self.check.get_or_insert_with(&self.ask_position);
        let present = ready!(Pin::new(check).poll(context));
        self.check = None;
        match present {
            Ok(present) => {
                after.check_reached(present)?;
                self.reached = Some(after);
                Poll::Ready(Ok(()))
            }
            Err(error) => {
                self.subscription.wake_soon();
                Poll::Ready(Err(WatchError::Unavailable(error.to_string())))
            }
        }
    }

    fn needs_check(&self, after: Position) -> bool {
        let state = self.subscription.state();
        let is_ahead = state.log().is_ok_and(|log| log.ends_before(after));
        is_ahead && state.roster.is_current && self.reached != Some(after)
    }
}

impl Source for Local {
    fn poll(&mut self, context: &mut Context<'_>, after: Position, filter: &Filter) -> Fetched {
        self.subscription.register(context.waker());
        let checked = ready!(self.check_position(context, after));
        let state = self.subscription.state();
        let since = self.unavailable.take();
        match checked.and_then(|()| state.read(after, filter).map_err(WatchError::from)) {
            Ok(batch) if batch.end == after => Poll::Pending,
            Err(WatchError::Unavailable(_)) if state.has_stopped => {
                Poll::Ready(Err(WatchError::Stopped))
            }
            Err(error @ WatchError::Unavailable(_)) => {
                let now = clock::now();
                let limit = state.request_timeout;
                let since = since.unwrap_or(now);
                if limit.is_some_and(|limit| since + limit <= now) {
                    return Poll::Ready(Err(error));
                }
                self.unavailable = Some(since);
                Poll::Pending
            }
            result => Poll::Ready(result),
        }
    }
}

/// A subscriber: returns the selected events after a position, in order and once each. `E` is the type of their values, as
/// the state machine emits them.
///
/// It can block, or be awaited on any executor. While it is not asked, it takes at most two batches of about 1 MiB in its own
/// process, and nothing at the server.
///
/// Created by [`Client::watch`](crate::Client::watch) and [`RemoteClient::watch`](crate::RemoteClient::watch). [The
/// guide](crate::guide::watching) has an example.
#[must_use = "it returns events only when it is asked"]
pub struct Watch<E> {
    /// The first source is in use. Each has the service on whose threads a wait would never end.
    sources: VecDeque<(Box<dyn Source>, Service)>,
    /// The errors of the sources since the last batch.
    errors: Vec<WatchError>,
    /// The refusal of a position that the cluster has lost. It is final: once the log has grown again, no source can tell.
    lost: Option<WatchRefusal>,
    filter: Filter,
    position: Position,
    events: VecDeque<Emitted>,
    /// The position after `events`.
    fetched: Position,
    value: PhantomData<fn() -> E>,
}

impl<E> fmt::Debug for Watch<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watch of {:?} after {:?}", self.filter, self.position)
    }
}

impl<E: Command> Watch<E> {
    pub(crate) fn new(source: (Box<dyn Source>, Service), after: Position, filter: Filter) -> Self {
        Self {
            sources: [source].into(),
            errors: Vec::new(),
            lost: None,
            filter,
            position: after,
            events: VecDeque::new(),
            fetched: after,
            value: PhantomData,
        }
    }

    /// Returns the position from which another subscriber would continue this one, for example after a restart.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Lets this subscriber continue with the client of `other` when its own cannot serve it, and the other way round. The
    /// position and the filter of `other` are ignored. It lets a subscriber of a [`Client`](crate::Client) survive its node.
    pub fn or(mut self, mut other: Self) -> Self {
        self.sources.append(&mut other.sources);
        self
    }

    /// Waits for the next event, on any executor. A call that is cancelled loses no event.
    ///
    /// # Errors
    ///
    /// Each [`WatchError`] says how to go on.
    pub async fn next(&mut self) -> Result<Emitted<E>, WatchError> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Blocks the thread until the next event.
    ///
    /// # Errors
    ///
    /// As [`Watch::next`].
    pub fn wait(&mut self) -> Result<Emitted<E>, WatchError> {
        loop {
            if let Some(event) = self.wait_timeout(Duration::MAX)? {
                return Ok(event);
            }
        }
    }

    /// Blocks the thread until the next event, or returns `None` after a timeout.
    ///
    /// # Errors
    ///
    /// As [`Watch::next`].
    pub fn wait_timeout(&mut self, timeout: Duration) -> Result<Option<Emitted<E>>, WatchError> {
        let mut services = self.sources.iter().map(|(_, service)| service);
        if services.any(|service| service.would_deadlock()) {
            return Err(WatchError::Refused(WOULD_DEADLOCK.to_string()));
        }
        block_on(Some(after(timeout)), |context| self.poll_next(context)).transpose()
    }

    /// Polls for the next event, for adapters such as `futures::stream::poll_fn`.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Emitted<E>, WatchError>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                self.position = if self.events.is_empty() {
                    self.fetched
                } else {
                    event.position
                };
                return Poll::Ready(decode(event));
            }
            self.position = self.fetched;
            if let Some(lost) = self.lost {
                return Poll::Ready(Err(WatchError::Gap(lost)));
            }
            match ready!(self.sources[0].0.poll(context, self.fetched, &self.filter)) {
                Ok(batch) => {
                    self.events = batch.events.into();
                    self.fetched = batch.end;
                    self.errors.clear();
                }
                Err(WatchError::Gap(lost @ WatchRefusal::Behind { after, start }))
                    if after > start =>
                {
                    self.lost = Some(lost)
                }
                Err(error) => self.next_source(error)?,
            }
        }
    }

    /// Turns to the next source. Returns an error once all have failed: a gap if there is one, and an end only if it is final.
    fn next_source(&mut self, error: WatchError) -> Result<(), WatchError> {
        self.sources.rotate_left(1);
        self.errors.push(error);
        if self.errors.len() < self.sources.len() {
            return Ok(());
        }
        let weight = |error: &WatchError| {
            let is_gap = matches!(error, WatchError::Gap(_));
            (is_gap, matches!(error, WatchError::Unavailable(_)))
        };
        self.errors.drain(..).max_by_key(weight).map_or(Ok(()), Err)
    }
}

fn decode<E: Command>(event: Emitted) -> Result<Emitted<E>, WatchError> {
    match E::decode_leniently(&event.value) {
        Ok(value) => Ok(Emitted {
            position: event.position,
            key: event.key,
            value,
        }),
        Err(error) => Err(WatchError::Unreadable {
            event: Box::new(event),
            cause: error.0,
        }),
    }
}
