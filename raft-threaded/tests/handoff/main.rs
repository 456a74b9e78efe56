//! The queue between other threads and the driving thread, with real threads and a real poller.
//!
//! The package in `shuttle/` runs the same cases in thousands of schedules: `.ci/run schedules`.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod cases;
#[path = "../../src/threads/inbox.rs"]
#[expect(dead_code, reason = "the server uses all of it")]
mod inbox;
#[path = "../../src/threads/sync.rs"]
mod sync;

use std::thread::{self, JoinHandle};
use std::time::Duration;

use mio::{Events, Poll, Registry};

/// Leaves the orders to the scheduler of the system.
fn in_many_orders(test: impl Fn()) {
    for _ in 0..100 {
        test();
    }
}

fn spawn<T: Send + 'static>(send: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let sender = thread::Builder::new().name("sender".to_string());
    sender.spawn(send).unwrap()
}

struct Poller(Poll);

impl Poller {
    fn new() -> Self {
        Self(Poll::new().unwrap())
    }

    fn registry(&self) -> &Registry {
        self.0.registry()
    }

    fn poll(&mut self) {
        let mut events = Events::with_capacity(1);
        self.0
            .poll(&mut events, Some(Duration::from_secs(60)))
            .unwrap();
        assert!(!events.is_empty(), "the wake-up was lost");
    }
}
