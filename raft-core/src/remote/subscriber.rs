//! A subscriber of a remote cluster: one poll after another, each retried like a query.

use super::client::error::TaskError;
use super::client::task::{Kind, Reply, Task, invalid_reply};
use super::format::calls::{Call, decode_events};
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
    /// The refusal of a position that the cluster has lost. Once the log has grown again, no server can tell.
    lost: Option<WatchRefusal>,
}

impl Subscriber {
    /// Creates a subscriber of the events after a position. The filter can have up to 4 KiB.
    #[must_use]
    pub const fn new(after: Position, filter: Filter) -> Self {
        Self {
            after,
            filter,
            lost: None,
        }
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
        let call = Call::Events {
            after: self.after,
            is_prefix,
            // `Client::ask` sets the time, which depends on the client's patience.
            wait: Span(0),
        };
        Task::new(Kind::Call(call, key.clone()))
    }

    /// Takes the reply to the last poll. Returns its events, or the gap that no server could fill. The gap of a position that the
    /// cluster has lost is final.
    ///
    /// # Errors
    ///
    /// If it is not the reply to a poll.
    pub fn advance(&mut self, reply: Reply) -> Result<Result<Batch, WatchRefusal>, TaskError> {
        let batch = decode_events(reply.into_bytes()).ok_or_else(invalid_reply)?;

        // A position after the server's own one means that the cluster has lost entries, not that the subscriber is slow.
        if let Err(lost @ WatchRefusal::Behind { after, start }) = batch
            && after > start
        {
            self.lost = Some(lost);
        }
        if let Some(lost) = self.lost {
            return Ok(Err(lost));
        }

        if let Ok(batch) = &batch {
            self.after = batch.end;
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::remote::format::calls::encode_events;
    use crate::{ClusterId, GroupId, Index};

    #[test]
    fn a_lost_position_stays_a_gap_when_the_log_has_grown_again() {
        let at = |index| Position {
            cluster: ClusterId(1),
            group: GroupId(0),
            index: Index(index),
            events: u32::MAX,
        };
        let gap = Err(WatchRefusal::Behind {
            after: at(9),
            start: at(3),
        });
        let later = Ok(Batch {
            events: Vec::new(),
            end: at(12),
            has_more: false,
        });
        let mut subscriber = Subscriber::new(at(9), Filter::ALL);
        for answer in [&gap, &later] {
            let reply = Reply {
                bytes: encode_events(answer),
                has_effect: false,
                host: None,
                has_better_host: false,
            };
            assert_eq!(subscriber.advance(reply), Ok(gap.clone()));
        }
    }
}
