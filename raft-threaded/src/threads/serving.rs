//! Detects blocking calls on a thread that has to serve them, which would wait forever.

use std::cell::Cell;
use std::sync::Arc;

use tracing::error;

use crate::threads::inbox::{Outlet, Wakeup};

/// The cause that such a call fails with.
pub(crate) const WOULD_DEADLOCK: &str = "a blocking call was made in a callback or in the state machine, on a thread \
    that has to serve it; use `submit`, or make the call on another thread";

/// A server, a network of servers or a remote client, identified by the wakeup of its thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Service(usize);

thread_local! {
    static SERVED: Cell<Option<Service>> = const { Cell::new(None) };
}

/// Marks that this thread serves, until it is dropped.
pub(crate) struct Serving(Option<Service>);

impl Service {
    pub(crate) fn of(wakeup: &Arc<Wakeup>) -> Self {
        Self(Arc::as_ptr(wakeup).addr())
    }

    pub(crate) fn serve(self) -> Serving {
        Serving(SERVED.replace(Some(self)))
    }

    pub(crate) fn is_served_by_this_thread(self) -> bool {
        SERVED.get() == Some(self)
    }

    /// Returns whether this thread would wait for itself. Logs that, because callbacks often drop errors.
    pub(crate) fn would_deadlock(self) -> bool {
        let is_served = self.is_served_by_this_thread();
        if is_served {
            error!("{WOULD_DEADLOCK}");
        }
        is_served
    }
}

impl<T> Outlet<T> {
    /// Returns the service that receives the items.
    pub(crate) fn service(&self) -> Service {
        self.wakeup.as_ref().map(Service::of).unwrap_or_default()
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        SERVED.set(self.0);
    }
}
