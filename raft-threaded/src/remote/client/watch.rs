//! The source of a remote subscriber: one poll after another, each retried like a query.
//!
//! This code runs on the thread or task that waits for the events of a `Watch`, and never blocks. A poll is a request that the
//! server answers when it has events, or after a while without any. The thread of the client sends and repeats it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use raft_core::remote::{Reply, Subscriber};
use raft_core::replica::{Filter, Position};

use super::RemoteClient;
use crate::client::pending::Pending;
use crate::client::watch::{Fetched, Source, WatchError};
use crate::error::remote::RemoteError;

/// A poll that is under way.
struct Polled {
    /// The state of the subscriber that has sent it.
    subscriber: Subscriber,
    reply: Pending<Reply, RemoteError>,
}

/// A cluster in other processes.
pub(super) struct Remote {
    client: RemoteClient<()>,
    polled: Option<Polled>,
    /// Whether that poll was sent in advance, and the program has not waited for it yet.
    is_ahead: bool,
}

impl Remote {
    /// Creates a source that sends its first poll when it is asked for events.
    pub(super) const fn new(client: RemoteClient<()>) -> Self {
        Self {
            client,
            polled: None,
            is_ahead: false,
        }
    }

    /// Sends the next poll of a subscriber.
    fn ask(&self, subscriber: Subscriber) -> Polled {
        let reply = self.client.pend(subscriber.poll(), Ok);
        Polled { subscriber, reply }
    }
}

impl Source for Remote {
    /// Returns the next batch of events after a position, once the reply to its poll has arrived. Then sends the next poll in advance.
    fn poll(&mut self, context: &mut Context<'_>, after: Position, filter: &Filter) -> Fetched {
        let mut subscriber = Subscriber::new(after, filter.clone());
        // The source may come from another subscriber, whose poll has another position or filter.
        let polled = match self.polled.take() {
            Some(polled) if polled.subscriber == subscriber => polled,
            Some(_) | None => self.ask(subscriber.clone()),
        };
        let polled = self.polled.insert(polled);
        let was_ahead = core::mem::take(&mut self.is_ahead);
        let result = ready!(Pin::new(&mut polled.reply).poll(context));

        let advance = |reply| {
            subscriber
                .advance(reply)
                .map_err(|error| RemoteError::of(error, self.client.timeout))
        };
        let batch = match result.and_then(advance) {
            // The inner error is the server's refusal to give the events after this position.
            Ok(batch) => batch.map_err(WatchError::from),
            // A poll that was sent in advance may have failed long ago. A new one tells whether the cause still holds.
            Err(_) if was_ahead => {
                self.polled = None;
                return self.poll(context, after, filter);
            }
            Err(RemoteError::NotDone { last, .. }) => Err(WatchError::Unavailable(last)),
            Err(error) => Err(WatchError::Refused(error.to_string())),
        };

        if batch.is_ok() {
            // The next events can arrive while the program handles these.
            self.polled = Some(self.ask(subscriber));
            self.is_ahead = true;
        } else {
            self.polled = None;
        }
        Poll::Ready(batch)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::task::Waker;

    use raft_core::{ClusterId, GroupId, Index};

    use super::*;
    use crate::remote::options::RemoteOptions;
    use crate::threads::slot::Slot;

    /// The servers refused the poll that was sent in advance, while a password was replaced. The program got that refusal long after
    /// it had passed, and gave the subscriber up.
    #[test]
    fn the_refusal_of_a_poll_that_was_sent_in_advance_is_not_reported() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = RemoteOptions::new([silent.local_addr().unwrap().to_string()]);
        let mut remote = Remote::new(RemoteClient::new(options).unwrap());
        let after = Position {
            cluster: ClusterId(1),
            group: GroupId(0),
            index: Index(1),
            events: u32::MAX,
        };
        let refusal = || RemoteError::Refused("wrong password".to_string());
        let outcome = Arc::new(Slot::new(Some(Err(refusal()))));
        remote.polled = Some(Polled {
            subscriber: Subscriber::new(after, Filter::ALL),
            reply: Pending::new(outcome, None, remote.client.driver.service(), refusal),
        });
        remote.is_ahead = true;
        let fetched = remote.poll(&mut Context::from_waker(Waker::noop()), after, &Filter::ALL);
        assert!(fetched.is_pending(), "{fetched:?}");
    }
}
