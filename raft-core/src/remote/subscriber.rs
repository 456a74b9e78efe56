//! A subscriber of a remote cluster: one poll after another, each retried like a query.

use super::client::task::{Kind, invalid_reply};
use super::format::calls::{Call, decode_events};
use super::{Reply, Task, TaskError};
use crate::Span;
use crate::replica::{Batch, Filter, Position, WatchRefusal};

/// Follows the selected [events](crate::guide::watching) through a [`Client`](super::Client), in order and once each.
///
/// Ask for [`Subscriber::poll`], pass the reply to [`Subscriber::advance`], and repeat. After an error of the task, nothing was
/// missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscriber {
    after: Position,
    filter: Filter,
}

impl Subscriber {
    /// Creates a subscriber of the events after a position. The filter can have up to 4 KiB.
    #[must_use]
    pub const fn new(after: Position, filter: Filter) -> Self {
        Self { after, filter }
    }

    /// Returns the position after the last batch.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.after
    }

    /// Returns the request for the next batch. Without events, it ends after half the client's patience, which its timeout does
    /// not count.
    #[must_use]
    pub fn poll(&self) -> Task {
        let (Filter::Key(key) | Filter::Prefix(key)) = &self.filter;
        let is_prefix = matches!(self.filter, Filter::Prefix(_));
        Task::new(Kind::Call(
            Call::Events {
                after: self.after,
                is_prefix,
                wait: Span(0),
            },
            key.clone(),
        ))
    }

    /// Takes the reply to the last poll. Returns its events, or the gap that no server could fill.
    ///
    /// # Errors
    ///
    /// If it is not the reply to a poll.
    pub fn advance(&mut self, reply: Reply) -> Result<Result<Batch, WatchRefusal>, TaskError> {
        let batch = decode_events(reply.into_bytes()).ok_or_else(invalid_reply)?;
        Ok(batch.inspect(|batch| self.after = batch.end))
    }
}
