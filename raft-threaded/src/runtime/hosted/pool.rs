//! A pool of threads for jobs that may block for ever, such as calls of a state machine.
//!
//! One thread takes a whole batch of quick jobs, so a batch costs one wake-up. If a job has to wait, the pool grows.
//!
//! Invariant: no job waits for ever behind others. Threads that are blocked do not count for the limit.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, ThreadId};

use crossbeam_channel::TrySendError;
use raft_core::{Span, Time};
use tracing::warn;

use crate::mutex::lock;
use crate::threads::inbox::Outlet;
use crate::threads::spawn;

/// The time for which a job waits before another thread takes part.
const PATIENCE: Span = Span::from_millis(5);
/// The duration of a job from which its thread counts as blocked. Jobs that merely share too few processors must not get more and
/// more threads, which would take the processor from the owner.
const BLOCKED_AFTER: Span = Span::from_millis(5_000);
/// The same for all threads while no job ends, which rules that out.
const ALL_BLOCKED_AFTER: Span = Span::from_millis(1_000);

/// A job, and the time since which it waits.
type Job<T> = (Time, Box<dyn FnOnce() -> T + Send>);

/// The owner's side of a pool. When it is dropped, so are the jobs that wait, and each thread ends after its present job.
pub(crate) struct Pool<T> {
    name: &'static str,
    /// The last time at which a job was found to have ended, or a thread was free.
    progress_at: Time,
    /// Jobs that the threads do not know yet.
    batch: VecDeque<Job<T>>,
    /// When to look whether jobs still wait.
    check_at: Option<Time>,
    shared: Arc<Shared<T>>,
}

struct Shared<T> {
    queue: Mutex<Queue<T>>,
    changed: Condvar,
    threads_max: usize,
    results: Outlet<T>,
    /// Returns the result of a job that has panicked.
    panicked: fn() -> T,
    /// A value that is dropped once the pool and all of its threads have ended.
    _presence: Box<dyn Send + Sync>,
}

struct Queue<T> {
    jobs: VecDeque<Job<T>>,
    threads: usize,
    /// The number of threads that wait for a job.
    idle: usize,
    /// Whether a job has ended since the owner last looked.
    has_progress: bool,
    /// The threads that have a job, each with the time from which it counts as blocked.
    working: Vec<(ThreadId, Time)>,
    /// The owner's time when it last looked. It looks at short intervals while jobs wait.
    now: Time,
    is_closed: bool,
}

impl<T> Queue<T> {
    /// Returns the number of threads that count for the limit.
    fn unblocked(&self) -> usize {
        let blocked = self.working.iter().filter(|(_, from)| *from <= self.now);
        self.threads - blocked.count()
    }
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
            threads: 0,
            idle: 0,
            has_progress: false,
            working: Vec::new(),
            now: Time(0),
            is_closed: false,
        };
        let shared = Shared {
            queue: Mutex::new(queue),
            changed: Condvar::new(),
            threads_max,
            results,
            panicked,
            _presence: presence,
        };
        Self {
            name,
            progress_at: Time(0),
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
        let threads = queue.threads;
        if core::mem::take(&mut queue.has_progress) || has_idle || threads == 0 {
            self.progress_at = now;
        }
        queue.now = now;
        if self.progress_at + ALL_BLOCKED_AFTER <= now {
            self.progress_at = now;
            queue.working.iter_mut().for_each(|(_, from)| *from = now);
        }
        let is_late = threads == 0 || is_due && since + PATIENCE <= now;
        let may_grow = !has_idle && is_late && queue.unblocked() < self.shared.threads_max;
        drop(queue);
        self.check_at.get_or_insert(now + PATIENCE);
        if has_idle {
            self.shared.changed.notify_one();
        } else if may_grow {
            self.grow();
        }
    }

    fn grow(&mut self) {
        lock(&self.shared.queue).threads += 1;
        let shared = Arc::clone(&self.shared);
        if let Err(error) = spawn(self.name, move || shared.work()) {
            lock(&self.shared.queue).threads -= 1;
            warn!(%error, name = self.name, "cannot start a thread; trying again");
            self.check_at = self.check_at.map(|at| at + Span::from_millis(1_000));
        }
    }
}

impl<T> Shared<T> {
    fn work(&self) {
        let _serving = self.results.service().serve();
        let thread = thread::current().id();
        while let Some(job) = self.next_job(thread) {
            let result = catch_unwind(AssertUnwindSafe(job)).unwrap_or_else(|_| (self.panicked)());
            if let Err(TrySendError::Full(result)) = self.results.put(result) {
                self.results.notify();
                self.results.send(result);
            }
        }
    }

    /// Waits for a job. It announces the results of a batch around its last job, which may block. Before that, the owner looks
    /// by itself, because jobs wait. Returns `None` if the thread is no longer needed.
    fn next_job(&self, thread: ThreadId) -> Option<Box<dyn FnOnce() -> T + Send>> {
        let mut queue = lock(&self.queue);
        if queue.jobs.len() <= 1 {
            self.results.notify();
        }
        if let Some(position) = queue.working.iter().position(|(other, _)| *other == thread) {
            queue.working.swap_remove(position);
            queue.has_progress = true;
        }
        if queue.threads > self.threads_max && queue.unblocked() > self.threads_max {
            queue.threads -= 1;
            return None;
        }
        queue.idle += 1;
        let waited =
            (self.changed).wait_while(queue, |queue| queue.jobs.is_empty() && !queue.is_closed);
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
        queue.idle -= 1;
        let (_, job) = queue.jobs.pop_front()?;
        let blocked_from = queue.now + BLOCKED_AFTER;
        queue.working.push((thread, blocked_from));
        Some(job)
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

#[cfg(test)]
mod tests {
    use std::sync::RwLock;
    use std::thread::yield_now;

    use super::*;
    use crate::threads::inbox::{Inbox, silent};

    const THREADS_MAX: usize = 2;

    /// A pool whose clock the test moves.
    struct Subject {
        pool: Pool<u64>,
        results: Inbox<u64>,
        gate: Arc<RwLock<()>>,
        now: Time,
    }

    impl Subject {
        fn new(gate: &Arc<RwLock<()>>) -> Self {
            let (outlet, results) = silent(64);
            Self {
                pool: Pool::new(("test", THREADS_MAX), (outlet, || 0), Box::new(())),
                results,
                gate: Arc::clone(gate),
                now: Time(0),
            }
        }

        fn push_blocked(&mut self) {
            let gate = Arc::clone(&self.gate);
            self.pool.push(self.now, move || {
                drop(gate.read());
                0
            });
        }

        fn threads(&self) -> usize {
            lock(&self.pool.shared.queue).threads
        }

        fn wait_until(&self, holds: impl Fn(&Queue<u64>) -> bool) {
            while !holds(&lock(&self.pool.shared.queue)) {
                yield_now();
            }
        }

        fn pass(&mut self, span: Span) {
            let end = self.now + span;
            while self.now < end {
                self.pool.flush(self.now);
                self.now = self.now + PATIENCE;
            }
        }
    }

    /// Regression: with 64 state machines that hung, no other group of the host got a snapshot, a stale read or a new replica.
    #[test]
    fn blocked_threads_are_replaced_and_the_surplus_ends_when_they_return() {
        let gate = Arc::new(RwLock::new(()));
        let closed = gate.write().unwrap();
        let mut subject = Subject::new(&gate);
        (0..THREADS_MAX).for_each(|_| subject.push_blocked());
        subject.pool.push(subject.now, || 7);
        subject.pass(ALL_BLOCKED_AFTER);
        subject.wait_until(|queue| queue.jobs.len() == 1);
        assert_eq!(subject.threads(), THREADS_MAX);
        subject.pass(ALL_BLOCKED_AFTER.times(2));
        // Two threads may have started, so an idle one does not show that the last job has ended.
        subject.wait_until(|queue| queue.jobs.is_empty() && queue.working.len() == THREADS_MAX);
        assert_eq!(subject.results.take(), Some(7));
        drop(closed);
        subject.wait_until(|queue| queue.idle == queue.threads);
        assert_eq!(subject.threads(), THREADS_MAX);
    }

    /// Regression: 62 state machines that hung left two threads to all other groups, for ever.
    #[test]
    fn a_blocked_thread_is_replaced_while_other_jobs_end() {
        let gate = Arc::new(RwLock::new(()));
        let _closed = gate.write().unwrap();
        let mut subject = Subject::new(&gate);
        subject.push_blocked();
        let (permits, permitted) = crossbeam_channel::bounded(0);
        for _ in 0..20 {
            let permitted = permitted.clone();
            subject
                .pool
                .push(subject.now, move || permitted.recv().unwrap_or(0));
        }
        for _ in 0..12 {
            subject.pass(Span(BLOCKED_AFTER.0 / 10));
            permits.send(1).unwrap();
            subject.wait_until(|queue| queue.has_progress);
        }
        assert_eq!(subject.threads(), THREADS_MAX + 1);
    }

    #[test]
    fn slow_jobs_get_no_threads_beyond_the_limit() {
        let mut subject = Subject::new(&Arc::default());
        let (permits, permitted) = crossbeam_channel::bounded(0);
        for _ in 0..20 {
            let permitted = permitted.clone();
            let job = move || permitted.recv().unwrap_or(0);
            subject.pool.push(subject.now, job);
        }
        for _ in 0..8 {
            subject.pass(Span(ALL_BLOCKED_AFTER.0 / 2));
            permits.send(1).unwrap();
            subject.wait_until(|queue| queue.has_progress);
        }
        assert_eq!(subject.threads(), THREADS_MAX);
    }
}
