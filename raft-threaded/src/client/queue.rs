//! Many commands in flight, with one thread that waits for their replies.

use std::fmt;
use std::sync::Arc;

use crossbeam_channel::{Receiver, unbounded};
use raft_core::replica::StateMachine;

use crate::client::Client;
use crate::error::ClientError;
use crate::runtime::group::replies::{Completion, Replies};
use crate::threads::serving::WOULD_DEADLOCK;

/// Number of submitted commands after which the server is woken even if the caller does not wait. It is below the
/// capacity of the server's inbox, so that an idle server rejects no commands.
const UNTOLD_MAX: usize = 1_024;

/// Commands in flight, identified by tokens that the caller chooses. One thread can wait for any number of them; the
/// server is woken once for all commands submitted since the last wait.
///
/// Created by [`Client::queue`].
///
/// ```
/// # use raft_core::replica::{Serde, StateMachine};
/// # use raft_threaded::{Client, ClientError};
/// # fn all<S>(client: &Client<S>) -> Result<(), ClientError>
/// # where
/// #     S: StateMachine<Command = Serde<u64>, Reply = u64>,
/// # {
/// let mut queue = client.queue();
/// for amount in 1..=10 {
///     queue.submit(amount, amount)?;
/// }
/// while let Some((amount, reply)) = queue.wait() {
///     println!("{amount}: {}", reply?);
/// }
/// # Ok(())
/// # }
/// ```
pub struct Queue<S: StateMachine> {
    client: Client<S>,
    replies: Arc<Replies<S::Reply>>,
    replied: Receiver<(u64, Result<S::Reply, ClientError>)>,
    under_way: usize,
    /// Number of commands submitted since the server was last woken.
    untold: usize,
}

impl<S: StateMachine> fmt::Debug for Queue<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue")
            .field("under_way", &self.under_way)
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> Queue<S> {
    pub(crate) fn new(client: Client<S>) -> Self {
        let (replies, replied) = unbounded();
        Self {
            client,
            replies: Arc::new(Replies::new(replies)),
            replied,
            under_way: 0,
            untold: 0,
        }
    }

    /// Returns the number of accepted commands whose replies [`Queue::wait`] has not returned yet.
    #[must_use]
    pub const fn under_way(&self) -> usize {
        self.under_way
    }

    /// Submits a command for a single attempt. The server starts with it at the latest when [`Queue::wait`] has to wait for a reply, or on
    /// [`Queue::flush`]: call `flush` before other work.
    ///
    /// # Errors
    ///
    /// If too many requests wait or the server has stopped. The command was not accepted and will have no reply. Each
    /// accepted command gets one; its errors mean the same as those of [`Client::propose`].
    pub fn submit(
        &mut self,
        token: u64,
        command: impl Into<S::Command>,
    ) -> Result<(), ClientError> {
        let completion = Completion::queued(token, Arc::clone(&self.replies));
        self.client
            .requests
            .put_command(command.into(), completion)?;
        self.under_way += 1;
        self.untold += 1;
        if self.untold >= UNTOLD_MAX {
            self.flush();
        }
        Ok(())
    }

    /// Wakes the server for the submitted commands, without waiting for replies.
    pub fn flush(&mut self) {
        if core::mem::take(&mut self.untold) > 0 {
            self.client.requests.notify();
        }
    }

    /// Returns the next reply with the token of its command, in any order. If there is none yet, flushes and waits.
    /// Returns `None` if no command is in flight.
    ///
    /// Must not be called from a callback of [`Client::submit`] or from a state machine: it would deadlock.
    ///
    /// # Panics
    ///
    /// In a callback or in the state machine of this server, if it would wait forever.
    pub fn wait(&mut self) -> Option<(u64, Result<S::Reply, ClientError>)> {
        if self.under_way == 0 {
            return None;
        }
        let mut reply = self.replied.try_recv().ok();
        let service = self.client.requests.handle.calls.service();
        let can_return = reply.is_some() || !service.would_deadlock();
        assert!(can_return, "{WOULD_DEADLOCK}");
        if reply.is_none() && core::mem::take(&mut self.untold) > 0 {
            self.client.requests.drive();
        }
        // A server that stops completes all commands, and `self.replies` keeps the channel open.
        reply = reply.or_else(|| self.replied.recv().ok());
        self.under_way -= 1;
        reply
    }
}

impl<S: StateMachine> Drop for Queue<S> {
    fn drop(&mut self) {
        self.flush();
    }
}

#[cfg(test)]
mod tests {
    use mio::{Poll, Token};
    use raft_core::groups::ReplicaId;
    use raft_core::replica::Serde;
    use raft_core::{Boot, GroupId, StorageId};

    use super::*;
    use crate::client::counter::Counter;
    use crate::client::handle::ServerHandle;
    use crate::runtime::group::calls::{Call, CallOutlet};
    use crate::threads::inbox::{self, Inbox, Wakeup};

    /// A server with a bounded inbox that reads it only when woken.
    struct Subject {
        queue: Queue<Counter>,
        wakeup: Arc<Wakeup>,
        calls: Inbox<(ReplicaId, Call<Counter>)>,
        _poll: Poll,
    }

    fn subject(room: usize) -> Subject {
        let poll = Poll::new().unwrap();
        let wakeup = Wakeup::new(poll.registry(), Token(0)).unwrap();
        let (outlet, calls) = inbox::inbox(room, &wakeup);
        let group = GroupId(0);
        let store = StorageId(1);
        let boot = Boot(1);
        let to = ReplicaId { group, store, boot };
        let handle = ServerHandle {
            calls: CallOutlet { outlet, to },
            shared: None,
            counts: Arc::default(),
            feed: Arc::default(),
            is_closed: Arc::default(),
        };
        Subject {
            queue: Client::new(handle).queue(),
            wakeup,
            calls,
            _poll: poll,
        }
    }

    /// Regression: a queue without waits filled the inbox of a server that was never woken.
    #[test]
    fn many_submitted_commands_wake_the_server_without_a_wait() {
        let mut subject = subject(2 * UNTOLD_MAX);
        for _ in 0..2 {
            subject.wakeup.clear();
            for token in 1..UNTOLD_MAX {
                subject.queue.submit(token as u64, Serde(1)).unwrap();
            }
            assert!(!subject.wakeup.is_notified(), "woken before the limit");
            subject.queue.submit(0, Serde(1)).unwrap();
            assert!(subject.wakeup.is_notified());
        }
    }

    #[test]
    fn a_submission_to_a_full_inbox_wakes_the_server() {
        let mut subject = subject(1);
        let queue = &mut subject.queue;
        queue.submit(1, Serde(1)).unwrap();
        assert!(!subject.wakeup.is_notified());
        assert_eq!(queue.submit(2, Serde(1)), Err(ClientError::Overloaded));
        assert!(subject.wakeup.is_notified());
        drop(subject.calls.take());
        queue.submit(2, Serde(1)).unwrap();
        assert_eq!(queue.wait(), Some((1, Err(ClientError::Stopped))));
        assert_eq!(queue.under_way(), 1, "a rejected command is not in flight");
    }
}
