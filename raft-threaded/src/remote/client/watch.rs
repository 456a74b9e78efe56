//! The source of a remote subscriber: one poll after another, each retried like a query.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use raft_core::replica::{Batch, Filter, Position, WatchRefusal};
use raft_core::{Bytes, Span};

use super::handle::Task;
use super::{INVALID, RemoteClient};
use crate::remote::calls::{Call, decode_events};
use crate::server::client::pending::Pending;
use crate::server::client::watch::{Fetched, Source, WatchError};
use crate::types::remote_error::RemoteError;

type Polled = Pending<Result<Batch, WatchRefusal>, RemoteError>;

/// A cluster in other processes.
pub(super) struct Remote {
    pub(super) client: RemoteClient<()>,
    /// How long a server may keep a poll.
    pub(super) wait: Span,
    /// The poll that is under way, after its position and its filter.
    pub(super) polled: Option<(Position, Filter, Polled)>,
    /// Whether the subscriber has not waited for that poll yet.
    pub(super) is_ahead: bool,
}

impl Remote {
    fn ask(&self, after: Position, filter: &Filter) -> (Position, Filter, Polled) {
        let (Filter::Key(key) | Filter::Prefix(key)) = filter;
        let call = Call::Events {
            after,
            is_prefix: matches!(filter, Filter::Prefix(_)),
            wait: self.wait,
        };
        let task = Task::Call(call, key.clone());
        let read =
            |reply: Bytes| decode_events(reply).ok_or_else(|| RemoteError::Refused(INVALID.into()));
        (after, filter.clone(), self.client.pend(task, read))
    }
}

impl Source for Remote {
    fn poll(&mut self, context: &mut Context<'_>, after: Position, filter: &Filter) -> Fetched {
        // The source may come from another subscriber.
        let polled = self.polled.take();
        let polled = polled.filter(|it| (it.0, &it.1) == (after, filter));
        let polled = polled.unwrap_or_else(|| self.ask(after, filter));
        let is_ahead = core::mem::take(&mut self.is_ahead);
        let result = ready!(Pin::new(&mut self.polled.insert(polled).2).poll(context));
        let batch = match result {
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
        self.polled = batch.as_ref().ok().map(|batch| self.ask(batch.end, filter));
        self.is_ahead = batch.is_ok();
        Poll::Ready(batch)
    }
}
