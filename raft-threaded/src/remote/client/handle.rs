//! The callers' side of a client: passes their requests to its event loop, and limits their number.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use mio::Poll;
use raft_core::replica::{Command, SessionId, encode_reply};
use raft_core::{Bytes, ClusterId, Consistency};
use serde::Serialize;

use super::event_loop::{Driver, WAKER};
use crate::base::clock::after;
use crate::base::inbox::Wakeup;
use crate::base::serving::Service;
use crate::base::slot::Outcome;
use crate::base::threads::spawn;
use crate::remote::calls::{Call, Order};
use crate::remote::options::RemoteOptions;
use crate::types::remote_error::RemoteError;
use crate::types::retry::Attempts;

/// The maximum time for which dropping the last client waits for the end of its sessions.
const DROP_WAIT: Duration = Duration::from_millis(200);

/// Receives the encoded reply, or an error.
pub(crate) type Done = Box<dyn FnOnce(Result<Bytes, RemoteError>) + Send>;

/// The driver's end of a request whose reply is awaited. It reports an error if the driver drops it.
pub(super) struct Answered<T> {
    /// The place for the result, until that is there.
    pub(super) outcome: Option<Arc<Outcome<T, RemoteError>>>,
    pub(super) timeout: Duration,
}

impl<T> Answered<T> {
    pub(super) fn with(&mut self, result: Result<T, RemoteError>) {
        if let Some(outcome) = self.outcome.take() {
            outcome.change(|slot| *slot = Some(result));
        }
    }
}

impl<T> Drop for Answered<T> {
    /// The thread or the code that decodes the reply panicked, unless the request was refused.
    fn drop(&mut self) {
        if self.outcome.is_some() {
            let (timeout, last) = (self.timeout, "the client panicked".to_string());
            self.with(Err(RemoteError::Unknown { timeout, last }));
        }
    }
}

/// The content of a request.
#[derive(Debug)]
pub(super) enum Task {
    /// Begin a session, for the driver itself.
    Register,
    /// End a session, after the last client was dropped.
    End(SessionId),
    Command(Bytes),
    Query(Consistency, Bytes),
    Call(Call, Bytes),
}

impl Task {
    pub(crate) fn command(command: &impl Command) -> Self {
        Self::Command(command.encode())
    }

    pub(crate) fn query(consistency: Consistency, query: &impl Serialize) -> Self {
        Self::Query(consistency, encode_reply(query))
    }

    /// Returns whether the server keeps the request until it has news. No caller waits for a poll of a dropped client.
    pub(super) const fn is_poll(&self) -> bool {
        matches!(
            self,
            Self::Call(Call::Events { .. } | Call::Roster { .. }, _)
        )
    }

    /// Returns whether the request is the driver's own poll for the members.
    pub(super) const fn is_roster(&self) -> bool {
        matches!(self, Self::Call(Call::Roster { .. }, _))
    }

    /// Returns whether the request changes the members or their agreement, which no other cluster must do in its place.
    pub(super) const fn is_change(&self) -> bool {
        matches!(
            self,
            Self::Call(
                Call::Order(
                    _,
                    Order::Attach(_) | Order::Change(_) | Order::AgreeVersion(_)
                ),
                _
            )
        )
    }

    /// Returns the attempts at this request, which end after a timeout.
    pub(super) fn attempts(&self, timeout: Duration) -> Attempts {
        let until = after(timeout);
        match self {
            Self::Command(_) => Attempts::at_command(1, until),
            Self::Call(Call::Order(_, order), _) if order.has_effect() => {
                Attempts::at_command(1, until)
            }
            Self::Call(call, _) if self.is_poll() => Attempts::at_query(1, until + call.wait()),
            Self::Register | Self::End(_) | Self::Query(..) | Self::Call(..) => {
                Attempts::at_query(1, until)
            }
        }
    }
}

/// A request for the driver.
pub(super) struct Submission {
    pub(super) task: Task,
    /// The only cluster that may get it; [`ClusterId::NONE`] for any.
    pub(super) cluster: ClusterId,
    pub(super) timeout: Duration,
    pub(super) done: Done,
}

/// The clients' side of a driver. The driver ends after the last client was dropped and all its requests are complete.
#[derive(Debug)]
pub(super) struct Handle {
    orders: Option<Sender<Submission>>,
    wakeup: Arc<Wakeup>,
    counts: Arc<Counts>,
    requests_max: usize,
    pub(super) patience: Duration,
    /// The thread of the driver, and a channel that closes when it ends.
    driver: (ThreadId, Receiver<()>),
}

#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Requests of the program without a reply, besides polls.
    waiting: AtomicUsize,
    retries: AtomicU64,
}

impl Counts {
    pub(super) fn retried(&self) {
        self.retries.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn ended(&self) {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Handle {
    pub(crate) fn start(options: RemoteOptions) -> Result<Self, io::Error> {
        let poll = Poll::new()?;
        let registry = poll.registry().try_clone()?;
        let wakeup = Wakeup::new(&registry, WAKER)?;
        let (sender, orders) = unbounded();
        let counts = Arc::new(Counts::default());
        let (requests_max, patience) = (options.requests_max, options.patience);
        let driver = Driver::new(options, registry, wakeup.clone(), orders, counts.clone());
        let (runs, ended) = bounded(0);
        let service = Service::of(&wakeup);
        let thread = spawn("raft-remote", move || {
            let _serving = service.serve();
            driver.run(poll);
            drop(runs);
        })?;
        Ok(Self {
            orders: Some(sender),
            wakeup,
            counts,
            requests_max,
            patience,
            driver: (thread.thread().id(), ended),
        })
    }

    pub(super) fn service(&self) -> Service {
        Service::of(&self.wakeup)
    }

    /// Starts a request. `done` is called once, on the thread of the driver.
    pub(super) fn ask(&self, order: Submission) -> Result<(), RemoteError> {
        let counted = usize::from(!order.task.is_poll());
        let waiting = self.counts.waiting.fetch_add(counted, Ordering::Relaxed);
        let refused = |last: String| {
            self.counts.waiting.fetch_sub(counted, Ordering::Relaxed);
            let timeout = Duration::ZERO;
            Err(RemoteError::NotDone { timeout, last })
        };
        if counted > 0 && waiting >= self.requests_max {
            return refused(format!("{waiting} requests of this client wait already"));
        }
        let orders = self.orders.as_ref();
        if orders.is_none_or(|orders| orders.send(order).is_err()) {
            return refused("the thread of this client has ended".to_string());
        }
        self.wakeup.notify();
        Ok(())
    }

    pub(crate) fn retries(&self) -> u64 {
        self.counts.retries.load(Ordering::Relaxed)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.orders = None;
        self.wakeup.notify();
        // The process may exit next. With requests in flight it does not, and the driver ends the sessions after them.
        let (driver, ended) = &self.driver;
        if self.counts.waiting.load(Ordering::Relaxed) == 0 && thread::current().id() != *driver {
            let _ = ended.recv_timeout(DROP_WAIT);
        }
    }
}
