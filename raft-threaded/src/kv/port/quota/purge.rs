//! Prompts the allocator to return freed memory to the system.
//!
//! mimalloc returns unused pages after a second, but only when it frees another page. A node that
//! is idle or refuses writes frees none. It would keep the memory of deleted data and of large
//! requests, and count it against its limit.

use std::io;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use crate::base::threads::spawn;

/// One prompt purges only a quarter of the allocator's arenas, so all take about a second.
const INTERVAL: Duration = Duration::from_millis(250);

/// Frees a block that has pages of its own. The calling thread then purges all pages that are due.
pub(super) fn let_allocator_purge() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(1 << 20)));
}

/// A thread that prompts the allocator until this value is dropped. Purging gigabytes can take as
/// long as an election timeout, and all nodes do it at once, so it is no work for the replica thread.
#[derive(Debug)]
pub(super) struct Purger {
    _stop: Sender<()>,
}

impl Purger {
    pub(super) fn start() -> io::Result<Self> {
        let (stop, stopped) = bounded(0);
        spawn("raft-kv-purge", move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let_allocator_purge();
            }
        })?;
        Ok(Self { _stop: stop })
    }
}
