//! A value for which one thread or task waits, on any executor.
//!
//! Invariant: no code of an executor runs while the lock is held, so a thread that changes the value never waits.

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use raft_core::Time;

use crate::mutex::lock;
use crate::os::clock::until;

/// A value, and the waker of the thread or task that waits for it. Nothing that runs under the lock leaves the state
/// inconsistent when it panics.
#[derive(Debug)]
pub(crate) struct Slot<T>(Mutex<State<T>>);

#[derive(Debug)]
struct State<T> {
    value: T,
    waker: Option<Waker>,
}

/// Wakes a waiting thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl<T> Slot<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Mutex::new(State { value, waker: None }))
    }

    /// Changes the value, and wakes the thread or task that waits for it.
    pub(crate) fn change(&self, change: impl FnOnce(&mut T)) {
        let mut state = lock(&self.0);
        change(&mut state.value);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns what `take` finds, without waiting.
    pub(crate) fn look<R>(&self, take: impl FnOnce(&mut T) -> R) -> R {
        take(&mut lock(&self.0).value)
    }

    /// Returns what `take` finds. If it finds nothing, the task is woken after the next change.
    pub(crate) fn poll<R>(
        &self,
        context: &Context<'_>,
        mut take: impl FnMut(&mut T) -> Option<R>,
    ) -> Poll<R> {
        if let Some(found) = self.look(&mut take) {
            return Poll::Ready(found);
        }
        let waker = context.waker().clone();
        let mut state = lock(&self.0);
        let found = take(&mut state.value);
        let former = state.waker.replace(waker);
        drop(state);
        drop(former);
        found.map_or(Poll::Pending, Poll::Ready)
    }

    /// Blocks the thread until `take` finds something.
    pub(crate) fn wait<R>(&self, mut take: impl FnMut(&mut T) -> Option<R>) -> R {
        if let Some(found) = self.look(&mut take) {
            return found;
        }
        let found = block_on(None, |context| self.poll(context, &mut take));
        found.unwrap_or_else(|| unreachable!("there is no deadline"))
    }
}

/// Blocks the thread until `poll` is ready. Returns `None` at the deadline.
pub(crate) fn block_on<R>(
    deadline: Option<Time>,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<R>,
) -> Option<R> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        if let Poll::Ready(found) = poll(&mut Context::from_waker(&waker)) {
            return Some(found);
        }
        match deadline.map(until) {
            None => thread::park(),
            Some(Duration::ZERO) => return None,
            Some(left) => thread::park_timeout(left),
        }
    }
}

/// The place for the result of a request.
pub(crate) type Outcome<T, E> = Slot<Option<Result<T, E>>>;

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn task() -> (Arc<Woken>, Waker) {
        let woken = Arc::new(Woken(AtomicUsize::new(0)));
        (Arc::clone(&woken), Waker::from(woken))
    }

    /// A future can move to another task between two polls.
    #[test]
    fn the_task_that_polled_last_is_woken_once() {
        let slot = Slot::new(None);
        let [(first, first_waker), (last, last_waker)] = [task(), task()];
        for waker in [&first_waker, &last_waker] {
            let polled = slot.poll(&Context::from_waker(waker), Option::<u8>::take);
            assert_eq!(polled, Poll::Pending);
        }
        slot.change(|value| *value = Some(1));
        slot.change(|value| *value = Some(2));
        let woken = [&first, &last].map(|woken| woken.0.load(Ordering::SeqCst));
        assert_eq!(woken, [0, 1]);
        let polled = slot.poll(&Context::from_waker(&last_waker), Option::take);
        assert_eq!(polled, Poll::Ready(2));
    }

    #[test]
    fn a_thread_waits_for_a_value() {
        let slot = Slot::new(None::<u8>);
        thread::scope(|scope| {
            let waits = scope.spawn(|| slot.wait(Option::take));
            slot.change(|value| *value = Some(7));
            assert_eq!(waits.join().unwrap(), 7);
        });
    }
}
