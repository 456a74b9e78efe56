//! A pool of threads for jobs that may block for ever, such as calls of a state machine.
//!
//! One thread takes a whole batch of quick jobs, so a batch costs one wake-up. If a job has to wait, the pool grows.
//!
//! Invariant: no job waits for long behind another one, unless the pool has reached its limit.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crossbeam_channel::TrySendError;
use raft_core::{Span, Time};
use tracing::warn;

use super::inbox::Outlet;
use super::mutex::lock;
use super::threads::spawn;

/// The time for which a job waits before another thread takes part.
const PATIENCE: Span = Span::from_millis(5);

/// A job, and the time since which it waits.
type Job<T> = (Time, Box<dyn FnOnce() -> T + Send>);

/// The owner's side of a pool. When it is dropped, so are the jobs that wait, and each thread ends after its present job.
pub(crate) struct Pool<T> {
    name: &'static str,
    threads: usize,
    threads_max: usize,
    /// Jobs that the threads do not know yet.
    batch: VecDeque<Job<T>>,
    /// When to look whether jobs still wait.
    check_at: Option<Time>,
    shared: Arc<Shared<T>>,
}

struct Shared<T> {
    queue: Mutex<Queue<T>>,
    changed: Condvar,
    results: Outlet<T>,
    /// Returns the result of a job that has panicked.
    panicked: fn() -> T,
    /// A value that is dropped once the pool and all of its threads have ended.
    _presence: Box<dyn Send + Sync>,
}

struct Queue<T> {
    jobs: VecDeque<Job<T>>,
    /// The number of threads that wait for a job.
    idle: usize,
    is_closed: bool,
}

impl<T: Send + 'static> Pool<T> {
    /// Creates a pool without threads.
    pub(crate) fn new(
        (name, threads_max): (&'static str, usize),
        (results, panicked): (Outlet<T>, fn() -> T),
        presence: Box<dyn Send + Sync>,
    ) -> Self {
        let queue = Queue {
            jobs: VecDeque::new(),
            idle: 0,
            is_closed: false,
        };
        let shared = Shared {
            queue: Mutex::new(queue),
            changed: Condvar::new(),
            results,
            panicked,
            _presence: presence,
        };
        Self {
            name,
            threads: 0,
            threads_max,
            batch: VecDeque::new(),
            check_at: None,
            shared: Arc::new(shared),
        }
    }

    /// Adds a job, which starts after the next [`Pool::flush`].
    pub(crate) fn push(&mut self, now: Time, job: impl FnOnce() -> T + Send + 'static) {
        self.batch.push_back((now, Box::new(job)));
    }

    /// Returns when to call [`Pool::flush`] even without new jobs.
    pub(crate) const fn next_deadline(&self) -> Option<Time> {
        self.check_at
    }

    /// Passes new jobs to the threads, and finds another thread for jobs that are late.
    pub(crate) fn flush(&mut self, now: Time) {
        let is_due = self.check_at.take_if(|at| *at <= now).is_some();
        if self.batch.is_empty() && !is_due {
            return;
        }
        let mut queue = lock(&self.shared.queue);
        queue.jobs.append(&mut self.batch);
        let Some(since) = queue.jobs.front().map(|(since, _)| *since) else {
            return;
        };
        let has_idle = queue.idle > 0;
        drop(queue);
        self.check_at.get_or_insert(now + PATIENCE);
        if has_idle {
            self.shared.changed.notify_one();
        } else if self.threads == 0 || is_due && since + PATIENCE <= now {
            self.grow();
        }
    }

    fn grow(&mut self) {
        if self.threads == self.threads_max {
            return;
        }
        let shared = Arc::clone(&self.shared);
        match spawn(self.name, move || shared.work()) {
            Ok(_) => self.threads += 1,
            Err(error) => {
                warn!(%error, name = self.name, "cannot start a thread; trying again");
                self.check_at = self.check_at.map(|at| at + Span::from_millis(1_000));
            }
        }
    }
}

impl<T> Shared<T> {
    fn work(&self) {
        let _serving = self.results.service().serve();
        while let Some(job) = self.next_job() {
            let result = catch_unwind(AssertUnwindSafe(job)).unwrap_or_else(|_| (self.panicked)());
            if let Err(TrySendError::Full(result)) = self.results.put(result) {
                self.results.notify();
                self.results.send(result);
            }
        }
    }

    /// Waits for a job. It announces the results of a batch around its last job, which may block. Before that, the owner looks
    /// by itself, because jobs wait.
    fn next_job(&self) -> Option<Box<dyn FnOnce() -> T + Send>> {
        let mut queue = lock(&self.queue);
        if queue.jobs.len() <= 1 {
            self.results.notify();
        }
        queue.idle += 1;
        let waited = (self.changed).wait_while(queue, |it| it.jobs.is_empty() && !it.is_closed);
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
        queue.idle -= 1;
        queue.jobs.pop_front().map(|(_, job)| job)
    }
}

impl<T> Drop for Pool<T> {
    fn drop(&mut self) {
        let mut queue = lock(&self.shared.queue);
        queue.is_closed = true;
        // A job may own a state machine, whose code must not run under the lock.
        let jobs = core::mem::take(&mut queue.jobs);
        drop(queue);
        self.shared.changed.notify_all();
        for job in jobs.into_iter().chain(self.batch.drain(..)) {
            let _ = catch_unwind(AssertUnwindSafe(|| drop(job)));
        }
    }
}
