//! Threads that drive a server or a host in turns, so that a slow call of the state machine delays no heartbeat.
//!
//! The driving thread leaves the state of the server here while it calls the state machine. Usually it takes the state
//! back at once. If the call lasts, the thread that stands by takes the state and drives on. The first one then returns the result
//! as a message, and stands by unless another thread does.
//!
//! Invariant: the state is in one place: with one of the threads, or here.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use raft_core::Span;

use crate::mutex::lock;
use crate::os::clock;

/// Checks without a call after which the waiting thread sleeps until it is woken.
const QUIET_CHECKS: u32 = 64;
/// The shortest interval between checks.
const INTERVAL_MIN: Span = Span::from_millis(1);

/// The place where the state of a server is left.
pub(super) struct Standby<D> {
    /// Nothing panics while it holds the lock.
    parked: Mutex<Parked<D>>,
    changed: Condvar,
    /// A call that lasts for one interval, and at most for two, is slow.
    interval: Span,
}

struct Parked<D> {
    state: Option<Box<D>>,
    /// How often the state was left here.
    calls: u64,
    /// The number of calls that have not returned.
    running: usize,
    /// Whether the waiting thread has to be woken for the next call.
    asleep: bool,
    has_ended: bool,
}

/// The number of a call, with which its thread takes the state back.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallNumber(u64);

impl<D> Standby<D> {
    /// Creates a place from which the state is taken after at most `patience`.
    pub(super) fn new(patience: Span) -> Self {
        let parked = Parked {
            state: None,
            calls: 0,
            running: 0,
            asleep: false,
            has_ended: false,
        };
        Self {
            parked: Mutex::new(parked),
            changed: Condvar::new(),
            interval: Span(patience.0 / 2).max(INTERVAL_MIN),
        }
    }

    /// Leaves the state here during a call.
    pub(super) fn leave(&self, state: Box<D>) -> CallNumber {
        let mut parked = lock(&self.parked);
        parked.state = Some(state);
        parked.calls += 1;
        parked.running += 1;
        let call = CallNumber(parked.calls);
        if core::mem::take(&mut parked.asleep) {
            drop(parked);
            self.changed.notify_all();
        }
        call
    }

    /// Returns the state after a call, unless another thread has taken it. That thread may have left it here again.
    pub(super) fn take(&self, call: CallNumber) -> Option<Box<D>> {
        let mut parked = lock(&self.parked);
        parked.running -= 1;
        let is_latest = parked.calls == call.0;
        parked.state.take_if(|_| is_latest)
    }

    /// Returns the number of calls that have not returned.
    pub(super) fn running(&self) -> usize {
        lock(&self.parked).running
    }

    /// Waits until a call is slow, and returns the state that was left meanwhile; `None` if the server has ended.
    pub(super) fn stand_by(&self) -> Option<Box<D>> {
        let mut parked = lock(&self.parked);
        let mut quiet = 0;
        while !parked.has_ended {
            if quiet == QUIET_CHECKS {
                quiet = 0;
                parked.asleep = true;
                parked = (self.changed)
                    .wait_while(parked, |parked| parked.asleep && !parked.has_ended)
                    .unwrap_or_else(PoisonError::into_inner);
            }
            let calls = parked.calls;
            let slow_from = clock::now() + self.interval;
            (parked, _) = (self.changed)
                .wait_timeout_while(parked, Duration::from(self.interval), |parked| {
                    !parked.has_ended
                })
                .unwrap_or_else(PoisonError::into_inner);
            if parked.calls != calls {
                quiet = 0;
            } else if parked.state.is_none() {
                quiet += 1;
            } else if clock::now() >= slow_from {
                return parked.state.take();
            }
        }
        None
    }

    /// Ends the waiting thread, because the server has ended.
    pub(super) fn end(&self) {
        lock(&self.parked).has_ended = true;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::thread::{self, JoinHandle};

    use super::*;

    fn standby() -> Arc<Standby<u8>> {
        Arc::new(Standby::new(Span::from_millis(4)))
    }

    fn stand_by(standby: &Arc<Standby<u8>>) -> JoinHandle<Option<Box<u8>>> {
        let standby = Arc::clone(standby);
        let thread = thread::Builder::new();
        thread.spawn(move || standby.stand_by()).unwrap()
    }

    #[test]
    fn the_state_is_taken_over_only_during_a_slow_call() {
        let standby = standby();
        let call = standby.leave(Box::new(7));
        assert_eq!(standby.take(call), Some(Box::new(7)));
        let waits = stand_by(&standby);
        let call = standby.leave(Box::new(8));
        assert_eq!(waits.join().unwrap(), Some(Box::new(8)));
        assert_eq!(standby.take(call), None);
    }

    #[test]
    fn a_late_call_does_not_take_the_state_from_a_later_one() {
        let standby = standby();
        let slow = standby.leave(Box::new(7));
        let state = stand_by(&standby).join().unwrap().unwrap();
        let quick = standby.leave(state);
        assert_eq!(standby.running(), 2);
        assert_eq!(standby.take(slow), None);
        assert_eq!(standby.take(quick), Some(Box::new(7)));
        assert_eq!(standby.running(), 0);
    }

    /// After a quiet time, the waiting thread does not wake on its own.
    #[test]
    fn a_sleeping_thread_is_woken_for_the_next_call() {
        let standby = standby();
        let waits = stand_by(&standby);
        while !lock(&standby.parked).asleep {
            thread::yield_now();
        }
        standby.leave(Box::new(9));
        assert_eq!(waits.join().unwrap(), Some(Box::new(9)));
    }

    #[test]
    fn the_standby_thread_ends_with_the_server() {
        let standby = standby();
        let waits = stand_by(&standby);
        standby.end();
        assert_eq!(waits.join().unwrap(), None);
        assert_eq!(standby.stand_by(), None);
    }
}
