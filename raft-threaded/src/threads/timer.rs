//! Timers for futures on any executor. One thread serves the process while there are any.
//!
//! Invariant: the thread runs whenever a timer is pending.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use raft_core::Time;
use raft_core::replica::MachineFailure;
use tracing::error;

use crate::mutex::lock;
use crate::os::clock;
use crate::threads::slot::Slot;
use crate::threads::spawn;

/// The time for which the thread waits for another timer before it ends.
const LINGER: Duration = Duration::from_secs(1);

static TIMERS: Mutex<Timers> = Mutex::new(Timers {
    pending: BTreeMap::new(),
    started: 0,
    has_thread: false,
});
static CHANGED: Condvar = Condvar::new();

/// The time of a timer, and a number that makes it unique.
type Key = (Time, u64);

struct Timers {
    pending: BTreeMap<Key, Arc<Slot<bool>>>,
    started: u64,
    has_thread: bool,
}

/// A future that is ready at a time.
#[derive(Debug)]
pub(crate) struct Timer {
    key: Key,
    is_due: Arc<Slot<bool>>,
}

impl Timer {
    /// Starts a timer. Fails if the thread is needed and cannot be started.
    pub(crate) fn start(due: Time) -> io::Result<Self> {
        let mut timers = lock(&TIMERS);
        if !timers.has_thread {
            spawn("raft-timer", run)?;
            timers.has_thread = true;
        }
        timers.started += 1;
        let key = (due, timers.started);
        let is_due = Arc::new(Slot::new(false));
        timers.pending.insert(key, Arc::clone(&is_due));
        if timers.pending.keys().next() == Some(&key) {
            CHANGED.notify_one();
        }
        Ok(Self { key, is_due })
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.is_due.poll(context, |is_due| is_due.then_some(()))
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        lock(&TIMERS).pending.remove(&self.key);
    }
}

fn run() {
    while let Some(is_due) = next_due() {
        let wake = move || is_due.change(|is_due| *is_due = true);
        if let Err(panic) = MachineFailure::catch("Waker::wake", wake) {
            error!("cannot wake a task: {panic}");
        }
    }
}

/// Waits for the next timer that is due. Returns `None` if the thread has to end.
fn next_due() -> Option<Arc<Slot<bool>>> {
    let mut timers = lock(&TIMERS);
    loop {
        let wait = match timers.pending.first_entry() {
            Some(first) if first.key().0 <= clock::now() => return Some(first.remove()),
            Some(first) => clock::until(first.key().0),
            None => LINGER,
        };
        let was_idle = timers.pending.is_empty();
        let waited = CHANGED.wait_timeout(timers, wait);
        (timers, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if was_idle && timers.pending.is_empty() {
            timers.has_thread = false;
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::threads::slot::block_on;

    #[test]
    fn a_timer_is_not_early_and_does_not_wait_for_a_later_one() {
        let mut late = Timer::start(clock::after(Duration::from_secs(3_600))).unwrap();
        for _ in 0..3 {
            let due = clock::after(Duration::from_millis(2));
            let mut timer = Timer::start(due).unwrap();
            let deadline = clock::after(Duration::from_secs(60));
            let ready = block_on(Some(deadline), |context| Pin::new(&mut timer).poll(context));
            assert!(ready.is_some() && (due..deadline).contains(&clock::now()));
        }
        let polled = Pin::new(&mut late).poll(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending());
        let key = late.key;
        drop(late);
        assert!(!lock(&TIMERS).pending.contains_key(&key));
    }
}
