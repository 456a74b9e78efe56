//! The cancellation of a request that the program's code does not have.
//!
//! That code may hang, and the thread of the replica with it. So the state is shared with the caller, who needs no answer.
//!
//! Invariant: after a successful cancellation, no query or check of a command begins for the request.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicU8, Ordering};

use super::held_commands::BUSY;
use crate::replica::RequestError;

const WAITING: u8 = 0;
const RUNNING: u8 = 1;
const CANCELLED: u8 = 2;
/// A cancellation has found the request running. It is slow, so it must not be repeated elsewhere even after it has returned.
const SLOW: u8 = 3;

/// Tells whether the program's code runs for a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct CancelToken(Arc<AtomicU8>);

/// A query, with the token of a remote client's request.
#[derive(Debug)]
pub(crate) struct Cancellable<Q> {
    pub(crate) query: Q,
    pub(crate) token: Option<CancelToken>,
    /// Whether the driver takes the query back if it is refused.
    pub(crate) is_lent: bool,
}

impl<Q> Cancellable<Q> {
    pub(crate) const fn new(query: Q, token: Option<CancelToken>) -> Self {
        Self {
            query,
            token,
            is_lent: false,
        }
    }
}

/// Marks a request as running, until it is dropped.
pub(crate) struct Running<'a>(&'a CancelToken);

impl CancelToken {
    /// Begins a call of the program's code, unless the request was cancelled.
    pub(crate) fn run(&self) -> Result<Running<'_>, RequestError> {
        match self.replace(WAITING, RUNNING) {
            CANCELLED => Err(BUSY),
            _ => Ok(Running(self)),
        }
    }

    /// Cancels the request unless the program's code has it. Returns whether it is cancelled.
    pub(crate) fn cancel(&self) -> bool {
        let next = |state| match state {
            WAITING => Some(CANCELLED),
            RUNNING => Some(SLOW),
            _ => None,
        };
        let (Ok(before) | Err(before)) =
            self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, next);
        matches!(before, WAITING | CANCELLED)
    }

    /// Changes the state if it is the expected one, and returns the state before.
    fn replace(&self, expected: u8, new: u8) -> u8 {
        let (Ok(before) | Err(before)) =
            self.0
                .compare_exchange(expected, new, Ordering::SeqCst, Ordering::SeqCst);
        before
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.replace(RUNNING, WAITING);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_can_be_cancelled_before_and_after_a_call() {
        for calls in 0..2 {
            let token = CancelToken::default();
            (0..calls).for_each(|_| assert!(token.run().is_ok()));
            assert!(token.cancel() && token.cancel());
            assert!(token.run().is_err());
        }
    }

    #[test]
    fn a_request_that_was_found_running_is_never_cancelled() {
        let token = CancelToken::default();
        let running = token.run();
        assert!(!token.cancel());
        drop(running);
        assert!(!token.cancel());
        assert!(token.run().is_ok());
    }
}
