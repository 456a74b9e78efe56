//! Requests under way, which a thread or a task can wait for.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::error::ClientError;
use crate::runtime::main_loop::shared::SharedThread;
use crate::threads::serving::Service;
use crate::threads::slot::Outcome;

/// A request that is under way. Await it on any executor, or block the thread with [`Pending::wait`].
///
/// The request is sent when it is made, not when this is first polled. Dropping this forgets the answer, not the
/// request: a command may still take effect.
///
/// Created by [`AsyncClient`](crate::AsyncClient), [`AsyncRemoteClient`](crate::AsyncRemoteClient), and the stop of a server
/// or a host.
#[must_use = "the answer says whether the request succeeded"]
pub struct Pending<T, E = ClientError> {
    outcome: Arc<Outcome<T, E>>,
    /// The thread that was not notified of this request yet, if the servers share one.
    shared: Option<Arc<SharedThread>>,
    has_yielded: bool,
    /// The service that answers, and the error for a wait on one of its threads.
    service: Service,
    refuse: fn() -> E,
}

impl<T, E> fmt::Debug for Pending<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

impl<T, E> Pending<T, E> {
    /// Creates the client's side of a request that was announced to its server, unless that has a [`SharedThread`].
    pub(crate) const fn new(
        outcome: Arc<Outcome<T, E>>,
        shared: Option<Arc<SharedThread>>,
        service: Service,
        refuse: fn() -> E,
    ) -> Self {
        Self {
            outcome,
            shared,
            has_yielded: false,
            service,
            refuse,
        }
    }

    /// Blocks the thread until the answer arrives or the server has stopped.
    ///
    /// Must not be called from a callback of [`Client::submit`](crate::Client::submit), from a state machine, or on the
    /// thread of an executor whose other tasks have to continue.
    ///
    /// # Errors
    ///
    /// As documented for the call with the same name of [`Client`](crate::Client) or
    /// [`RemoteClient`](crate::RemoteClient).
    pub fn wait(mut self) -> Result<T, E> {
        if self.service.would_deadlock() {
            let result = self.outcome.look(Option::take);
            return result.unwrap_or_else(|| Err((self.refuse)()));
        }
        if let Some(shared) = self.shared.take() {
            shared.drive();
        }
        self.outcome.wait(Option::take)
    }
}

impl<T, E> Future for Pending<T, E> {
    type Output = Result<T, E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(shared) = self.shared.take() {
            if let Some(result) = self.outcome.look(Option::take) {
                return Poll::Ready(result);
            }
            if !self.has_yielded {
                // Let the other tasks make their requests first, so that the servers handle all of them together.
                self.shared = Some(shared);
                self.has_yielded = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            shared.drive();
        }
        self.outcome.poll(context, Option::take)
    }
}

impl<T, E> Drop for Pending<T, E> {
    fn drop(&mut self) {
        if let Some(shared) = &self.shared {
            shared.wakeup().notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use mio::{Poll as Poller, Token};

    use super::*;
    use crate::threads::inbox::Wakeup;
    use crate::threads::slot::Slot;

    fn pending() -> (Arc<SharedThread>, Pending<u8>, Poller) {
        let poller = Poller::new().unwrap();
        let wakeup = Wakeup::new(poller.registry(), Token(0)).unwrap();
        let shared = Arc::new(SharedThread::new(wakeup));
        let outcome = Arc::new(Slot::new(None));
        let service = Service::of(shared.wakeup());
        let refuse = || ClientError::Stopped;
        let pending = Pending::new(outcome, Some(Arc::clone(&shared)), service, refuse);
        (shared, pending, poller)
    }

    /// Otherwise the command would stay in the inbox until the servers have other work.
    #[test]
    fn a_dropped_request_still_wakes_the_host() {
        let mut context = Context::from_waker(Waker::noop());
        for polls in 0..2 {
            let (shared, mut pending, _poller) = pending();
            for _ in 0..polls {
                assert!(Pin::new(&mut pending).poll(&mut context).is_pending());
            }
            assert!(!shared.wakeup().is_notified(), "woken too early");
            drop(pending);
            assert!(shared.wakeup().is_notified());
        }
    }

    #[test]
    fn a_reply_before_the_first_poll_is_returned_at_once() {
        let (shared, mut pending, _poller) = pending();
        pending.outcome.change(|place| *place = Some(Ok(7)));
        let mut context = Context::from_waker(Waker::noop());
        let polled = Pin::new(&mut pending).poll(&mut context);
        assert_eq!(polled, Poll::Ready(Ok(7)));
        drop(pending);
        assert!(!shared.wakeup().is_notified());
    }
}
