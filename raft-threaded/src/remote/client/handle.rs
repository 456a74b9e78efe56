//! The callers' side of a client: passes their requests to its event loop, and limits their number.
//!
//! The driver is that event loop, on the thread `raft-remote`. The methods of `Handle` run on the callers' threads, and
//! `Caller::end` on the driver's. Several `RemoteClient`s can share one driver. A poll is a subscriber's request for its next
//! events.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crossbeam_channel::{Sender, unbounded};
use mio::Poll;
use raft_core::GroupId;
use raft_core::remote::{Client, Reply, Task, TaskError};
use raft_core::replica::MachineFailure;
use tracing::error;

use super::event_loop::Driver;
use crate::error::remote::RemoteError;
use crate::mutex::lock;
use crate::remote::options::RemoteOptions;
use crate::remote::socket::WAKER;
use crate::threads::inbox::Wakeup;
use crate::threads::serving::Service;
use crate::threads::slot::Outcome;
use crate::threads::{channel, spawn};

/// The maximum time for which dropping the last client waits for the end of its sessions.
const DROP_WAIT: Duration = Duration::from_millis(200);

/// Receives the encoded reply, or an error.
pub(crate) type Done = Box<dyn FnOnce(Result<Reply, TaskError>) + Send>;

/// The error that a caller wants.
pub(super) trait FromTaskError: Send + 'static {
    fn of(error: TaskError, timeout: Duration) -> Self;
}

impl FromTaskError for RemoteError {
    fn of(error: TaskError, timeout: Duration) -> Self {
        Self::of(error, timeout)
    }
}

impl FromTaskError for TaskError {
    fn of(error: TaskError, _: Duration) -> Self {
        error
    }
}

/// The driver's end of a request whose reply is awaited. It reports an error if the driver drops it.
pub(super) struct Answered<T, E: FromTaskError> {
    /// The place for the result, until that is there.
    pub(super) outcome: Option<Arc<Outcome<T, E>>>,
    pub(super) timeout: Duration,
}

impl<T, E: FromTaskError> Answered<T, E> {
    /// Stores the result for the waiting caller. Only the first call has an effect.
    pub(super) fn with(&mut self, result: Result<T, TaskError>) {
        if let Some(outcome) = self.outcome.take() {
            let result = result.map_err(|error| E::of(error, self.timeout));
            outcome.change(|slot| *slot = Some(result));
        }
    }
}

impl<T, E: FromTaskError> Drop for Answered<T, E> {
    /// Stores an error if there is no result yet: the driver's thread or the code that decodes the reply has panicked. It also runs
    /// for a request that was never sent, and `RemoteClient::pend` then replaces the error.
    fn drop(&mut self) {
        if self.outcome.is_some() {
            self.with(Err(TaskError::Unknown("the client panicked".to_string())));
        }
    }
}

/// A request for the driver.
pub(super) struct Submission {
    pub(super) group: Option<GroupId>,
    pub(super) task: Task,
    pub(super) caller: Caller,
}

/// The receiver of a request's result.
pub(super) struct Caller {
    pub(super) timeout: Duration,
    pub(super) done: Done,
    /// `None` for a poll, which does not count for `requests_max`.
    pub(super) place: Option<Place>,
}

/// Counts a request without a reply, for its client and for the driver, until it is dropped.
pub(super) struct Place {
    in_client: Arc<AtomicUsize>,
    in_driver: Arc<AtomicUsize>,
}

/// The clients' side of a driver. The driver ends after the last client was dropped and all its requests are complete.
#[derive(Debug)]
pub(super) struct Handle {
    /// `None` only during the drop, which closes the channel to tell the driver.
    submissions: Option<Sender<Submission>>,
    wakeup: Arc<Wakeup>,
    /// The requests of all clients without a reply, apart from polls.
    waiting: Arc<AtomicUsize>,
    group_counts: Mutex<GroupCounts>,
    retries: Arc<AtomicU64>,
    requests_max: usize,
    thread: ThreadId,
    /// Closes when the thread ends.
    ended: channel::Receiver<()>,
}

/// The number of requests without a reply in each group that a `ClusterClient` has named.
#[derive(Debug, Default)]
struct GroupCounts {
    counts: BTreeMap<GroupId, Weak<AtomicUsize>>,
    /// The size at which the groups without clients and requests are removed next.
    next_cleaning: usize,
}

impl Caller {
    /// Passes the result to the caller's function. A panic in it is logged, and does not end the thread that serves all clients.
    pub(super) fn end(self, result: Result<Reply, TaskError>) {
        // The place is freed first, because the callback may submit the next request.
        drop(self.place);
        if let Err(panic) = MachineFailure::catch("callback", || (self.done)(result)) {
            error!("cannot pass a result to a client: {panic}");
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.in_client.fetch_sub(1, Ordering::Relaxed);
        self.in_driver.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Handle {
    /// Starts the thread that drives a client.
    pub(super) fn start(client: Client, options: RemoteOptions) -> Result<Self, io::Error> {
        let poll = Poll::new()?;
        let wakeup = Wakeup::new(poll.registry(), WAKER)?;
        let (sender, submissions) = unbounded();
        let requests_max = options.requests_max;
        let driver = Driver::new(client, options, poll, wakeup.clone(), submissions);

        // Nothing is sent on this channel. The thread drops `runs` when it ends, and so closes it.
        let (runs, ended) = channel::bounded(0);
        let service = Service::of(&wakeup);
        let retries = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&retries);
        let thread = spawn("raft-remote", move || {
            // This marks the thread, so that a callback which would wait for its own client gets an error instead of a deadlock.
            let _serving = service.serve();
            driver.run(&counter);
            drop(runs);
        })?;
        Ok(Self {
            submissions: Some(sender),
            wakeup,
            waiting: Arc::default(),
            group_counts: Mutex::default(),
            retries,
            requests_max,
            thread: thread.thread().id(),
            ended,
        })
    }

    /// Returns the identity of the driver, by which a caller can tell whether waiting for it would block the driver's own thread.
    pub(super) fn service(&self) -> Service {
        Service::of(&self.wakeup)
    }

    /// Counts a new request in the counter `own` of its client, and in that of the driver. Refuses it if that client has too many.
    pub(super) fn take_place(&self, own: &Arc<AtomicUsize>) -> Result<Place, TaskError> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiting = own.fetch_add(1, Ordering::Relaxed);
        // After a refusal, the drop of the place takes both counts back.
        let place = Place {
            in_client: Arc::clone(own),
            in_driver: Arc::clone(&self.waiting),
        };
        if waiting >= self.requests_max {
            return Err(TaskError::NotDone(format!(
                "{waiting} requests of this client wait already"
            )));
        }
        Ok(place)
    }

    /// Returns the counter of a group's requests, which is the same while any client or request has it.
    pub(super) fn count_of(&self, group: GroupId) -> Arc<AtomicUsize> {
        let groups = &mut *lock(&self.group_counts);
        if let Some(count) = groups.counts.get(&group).and_then(Weak::upgrade) {
            return count;
        }
        if groups.counts.len() >= groups.next_cleaning {
            groups.counts.retain(|_, count| count.strong_count() > 0);
            groups.next_cleaning = 2 * groups.counts.len() + 1;
        }
        let count = Arc::default();
        groups.counts.insert(group, Arc::downgrade(&count));
        count
    }

    /// Starts a request. Its caller gets the result on the thread of the driver.
    pub(super) fn ask(&self, submission: Submission) -> Result<(), TaskError> {
        let is_sent = match &self.submissions {
            Some(sender) => sender.send(submission).is_ok(),
            None => false,
        };
        if !is_sent {
            return Err(TaskError::NotDone(
                "the thread of this client has ended".to_string(),
            ));
        }
        self.wakeup.notify();
        Ok(())
    }

    pub(super) fn retries(&self) -> u64 {
        self.retries.load(Ordering::Relaxed)
    }
}

impl Drop for Handle {
    /// Lets the driver close its client, and waits briefly until the sessions have ended.
    fn drop(&mut self) {
        self.submissions = None;
        self.wakeup.notify();
        // The process may exit next. With requests in flight it does not, and the driver ends the sessions after them.
        let is_idle = self.waiting.load(Ordering::Relaxed) == 0;
        // A callback may drop the last client, and the driver cannot wait for itself.
        if is_idle && thread::current().id() != self.thread {
            let _ = self.ended.recv_timeout(DROP_WAIT);
        }
    }
}
