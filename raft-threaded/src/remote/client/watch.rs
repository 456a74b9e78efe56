//! The source of a remote subscriber: one poll after another, each retried like a query.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use raft_core::remote::{Reply, Subscriber};
use raft_core::replica::{Filter, Position};

use super::RemoteClient;
use crate::server::client::pending::Pending;
use crate::server::client::watch::{Fetched, Source, WatchError};
use crate::types::remote_error::RemoteError;

type Polled = (Subscriber, Pending<Reply, RemoteError>);

/// A cluster in other processes.
pub(super) struct Remote {
    pub(super) client: RemoteClient<()>,
    /// The poll that is under way.
    pub(super) polled: Option<Polled>,
    /// Whether the subscriber has not waited for that poll yet.
    pub(super) is_ahead: bool,
}

impl Remote {
    fn ask(&self, subscriber: Subscriber) -> Polled {
        let pending = self.client.pend(subscriber.poll(), Ok);
        (subscriber, pending)
    }
}

impl Source for Remote {
    fn poll(&mut self, context: &mut Context<'_>, after: Position, filter: &Filter) -> Fetched {
        let mut subscriber = Subscriber::new(after, filter.clone());
        // The source may come from another subscriber.
        let polled = self.polled.take();
        let polled = polled.filter(|(asker, _)| *asker == subscriber);
        let polled = polled.unwrap_or_else(|| self.ask(subscriber.clone()));
        let is_ahead = core::mem::take(&mut self.is_ahead);
        let result = ready!(Pin::new(&mut self.polled.insert(polled).1).poll(context));
        let advance = |reply| {
            subscriber
                .advance(reply)
                .map_err(|error| RemoteError::of(error, self.client.timeout))
        };
        let batch = match result.and_then(advance) {
            Ok(batch) => batch.map_err(WatchError::from),
            // It may have failed long ago.
            Err(RemoteError::NotDone { .. }) if is_ahead => {
                self.polled = None;
                return self.poll(context, after, filter);
            }
            Err(RemoteError::NotDone { last, .. }) => Err(WatchError::Unavailable(last)),
            Err(error) => Err(WatchError::Refused(error.to_string())),
        };
        // The next events can arrive while the program handles these.
        self.polled = batch.is_ok().then(|| self.ask(subscriber));
        self.is_ahead = batch.is_ok();
        Poll::Ready(batch)
    }
}
