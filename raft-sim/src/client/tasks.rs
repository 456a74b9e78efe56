//! Tasks: async functions that run beside each other on simulated time.
//!
//! Invariant: time passes only while no task is awake, and the seed determines the order of those that are.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use raft_core::{Span, Time};

use super::environment::Environment;
use crate::hash::mix;

/// The function of the client itself, and the future that it blocks on.
pub(super) const MAIN: usize = 0;
/// The polls after which time passes all the same, so that a task that only yields reaches its time limit.
const POLLS_MAX: u64 = 100;

type Boxed = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// The tasks of a run, by their numbers.
#[derive(Default)]
pub(super) struct Tasks {
    pub(super) futures: BTreeMap<usize, Boxed>,
    last: usize,
    /// The last task that `block_on` has seen.
    last_seen: usize,
    /// The task that is being polled.
    pub(super) running: Option<usize>,
    awake: Arc<Mutex<BTreeSet<usize>>>,
    timers: BTreeMap<(Time, usize), Vec<Waker>>,
}

/// A task, as a future of its result. The task goes on if this is dropped.
pub struct TaskHandle<T>(Rc<RefCell<Outcome<T>>>);

struct Outcome<T> {
    value: Option<T>,
    waker: Option<Waker>,
}

struct Wakeup {
    task: usize,
    awake: Arc<Mutex<BTreeSet<usize>>>,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.awake
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(self.task);
    }
}

impl Tasks {
    pub(super) const fn has_unstarted(&self) -> bool {
        self.last_seen < self.last
    }

    pub(super) fn wake_at(&mut self, at: Time, waker: &Waker) {
        let wakers = self
            .timers
            .entry((at, self.running.unwrap_or(MAIN)))
            .or_default();
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
        }
    }

    fn awake(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.awake.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Environment {
    /// Adds a task, which runs during [`Environment::block_on`]. If it returns an error or panics, the run fails.
    ///
    /// A task awaits the calls of a [`RemoteClient`](super::RemoteClient), [`Environment::delay`], other tasks, and any future that needs no
    /// runtime. Blocking calls panic there.
    pub fn spawn<T: 'static>(
        &self,
        future: impl Future<Output = Result<T, String>> + 'static,
    ) -> TaskHandle<T> {
        let outcome = Rc::new(RefCell::new(Outcome {
            value: None,
            waker: None,
        }));
        let handle = TaskHandle(outcome.clone());
        let mut tasks = self.tasks();
        tasks.last += 1;
        let task = tasks.last;
        tasks.awake().insert(task);
        tasks.futures.insert(
            task,
            Box::pin(async move {
                let value = Some(future.await?);
                let before = outcome.replace(Outcome { value, waker: None });
                before.waker.into_iter().for_each(Waker::wake);
                Ok(())
            }),
        );
        handle
    }

    /// Runs a future and all tasks, until that future is ready. Tasks stand still between such calls.
    ///
    /// # Panics
    ///
    /// If it is called in a task.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.assert_may_block();
        let mut future = pin!(future);
        let mut polls = 0;
        self.tasks().awake().insert(MAIN);
        loop {
            let mut awake = Vec::from_iter(std::mem::take(&mut *self.tasks().awake()));
            let order = mix(mix(self.seed(), self.now().0), polls);
            awake.sort_by_key(|task| mix(mix(order, *task as u64), 0));
            let mut result = Poll::Pending;
            for task in &awake {
                match *task {
                    MAIN => result = self.poll(MAIN, future.as_mut()),
                    task => self.poll_task(task),
                }
            }
            if let Poll::Ready(value) = result {
                return value;
            }
            polls += 1;
            if awake.is_empty() || polls > POLLS_MAX {
                polls = 0;
                self.wait_for_wakeup(!awake.is_empty());
            }
        }
    }

    /// Returns a future that is ready after this simulated time.
    pub fn delay(&self, span: Span) -> impl Future<Output = ()> + Unpin + use<> {
        let environment = self.clone();
        let end = self.now() + span.max(super::site::WAY);
        poll_fn(move |context| {
            if environment.now() >= end {
                return Poll::Ready(());
            }
            environment.tasks().wake_at(end, context.waker());
            Poll::Pending
        })
    }

    pub(super) fn assert_may_block(&self) {
        let is_in_task = self.tasks().running.is_some() && !std::thread::panicking();
        assert!(
            !is_in_task,
            "a task must not block: await the call of a `RemoteClient`, or `Environment::delay`"
        );
    }

    fn poll_task(&self, task: usize) {
        let Some(mut future) = self.tasks().futures.remove(&task) else {
            return;
        };
        match self.poll(task, future.as_mut()) {
            Poll::Pending => drop(self.tasks().futures.insert(task, future)),
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(text)) => self.fail(text),
        }
    }

    fn poll<F: Future + ?Sized>(&self, task: usize, future: Pin<&mut F>) -> Poll<F::Output> {
        let mut tasks = self.tasks();
        let waker = Waker::from(Arc::new(Wakeup {
            task,
            awake: tasks.awake.clone(),
        }));
        tasks.running = Some(task);
        drop(tasks);
        let result = future.poll(&mut Context::from_waker(&waker));
        let mut tasks = self.tasks();
        tasks.running = None;
        // Only tasks that were added outside of `block_on` can be forgotten.
        tasks.last_seen = tasks.last;
        result
    }

    /// Lets time pass until a timer or a call may have woken a task.
    fn wait_for_wakeup(&self, is_busy: bool) {
        let now = self.now();
        let timer = self
            .tasks()
            .timers
            .first_key_value()
            .map(|((at, _), _)| now.max(*at) - now);
        let longest = if is_busy {
            Span::from_millis(10)
        } else {
            Span(u64::MAX)
        };
        self.advance_until_woken(self.deadline(timer.map_or(longest, |left| left.min(longest))));
        let later = (self.now(), usize::MAX);
        let mut tasks = self.tasks();
        let later = tasks.timers.split_off(&later);
        let due = std::mem::replace(&mut tasks.timers, later);
        drop(tasks);
        due.into_values().flatten().for_each(Waker::wake);
    }
}

impl<T> Future for TaskHandle<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut outcome = self.0.borrow_mut();
        outcome.waker = Some(context.waker().clone());
        outcome.value.take().map_or(Poll::Pending, Poll::Ready)
    }
}

impl<T> fmt::Debug for TaskHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskHandle").finish_non_exhaustive()
    }
}
