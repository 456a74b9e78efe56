//! Starting threads.

use std::io;
use std::thread::{Builder, JoinHandle};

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
