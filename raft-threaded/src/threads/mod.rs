//! Threads: starting them, and the queues and timers between them.

pub(crate) mod channel;
pub(crate) mod inbox;
#[cfg(test)]
mod inbox_tests;
pub(crate) mod serving;
pub(crate) mod slot;
mod sync;
pub(crate) mod timer;

use std::io;
use std::sync::Arc;
use std::task::Wake;
use std::thread::{Builder, JoinHandle};

use self::inbox::Wakeup;

/// Starts a thread with a name.
pub(crate) fn spawn(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    spawn_boxed(name, Box::new(work))
}

/// Has no type parameter, so that the code that starts a thread is compiled once.
fn spawn_boxed(name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name.to_string()).spawn(work)
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.notify();
    }
}
