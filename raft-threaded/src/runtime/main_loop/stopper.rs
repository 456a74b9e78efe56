//! Requests to stop a main loop. They have their own queues, so that they never wait behind the
//! calls of clients, not even in a callback on the driving thread.

use std::sync::Arc;

use raft_core::Span;

use super::io::Io;
use crate::threads::inbox::{Inbox, Outlet, Wakeup, inbox};

/// The side of other threads. A full queue means that the same stop was asked for before.
#[derive(Clone)]
pub(crate) struct Stopper {
    planned: Outlet<Option<Span>>,
    abrupt: Outlet<()>,
}

/// The side of the main loop.
pub(super) struct StopRequests {
    pub(super) stopper: Stopper,
    planned: Inbox<Option<Span>>,
    abrupt: Inbox<()>,
}

impl Stopper {
    /// Begins a planned stop, as [`Io::plan_stop`].
    pub(crate) fn plan(&self, limit: Option<Span>) {
        let _ = self.planned.put(limit);
        self.planned.notify();
    }

    /// Stops after the next turn, without finishing any request.
    pub(crate) fn stop_at_once(&self) {
        let _ = self.abrupt.put(());
        self.abrupt.notify();
    }
}

impl StopRequests {
    pub(super) fn new(wakeup: &Arc<Wakeup>) -> Self {
        let (to_planned, planned) = inbox(1, wakeup);
        let (to_abrupt, abrupt) = inbox(1, wakeup);
        let stopper = Stopper {
            planned: to_planned,
            abrupt: to_abrupt,
        };
        Self {
            stopper,
            planned,
            abrupt,
        }
    }

    /// Passes the requests on. Call it before the calls of clients are taken, so that the stop
    /// sees all that were sent before it.
    pub(super) fn pass_to(&self, io: &mut Io) {
        if let Some(limit) = self.planned.take() {
            io.plan_stop(limit);
        }
        if self.abrupt.take().is_some() {
            io.stop(Ok(()));
        }
    }
}
