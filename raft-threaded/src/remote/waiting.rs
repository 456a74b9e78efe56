//! The sleep of the thread of a port or client.
//!
//! That thread calls `wait` at the end of each turn of its loop.

use std::io::ErrorKind;
use std::time::Duration;

use mio::{Events, Poll};
use raft_core::Time;
use tracing::error;

use crate::os::clock;
use crate::threads::inbox::Wakeup;

/// The most events from a single poll. Further ones follow with the next poll.
pub(super) const EVENTS_MAX: usize = 1_024;
/// The poller counts in milliseconds. Without this addition, it could wake up just before the deadline again and again.
const ROUNDING: Duration = Duration::from_millis(1);

/// Waits for a socket, another thread or the deadline `due`, and stores the events of the sockets. Without a deadline, it may wait
/// for ever.
pub(super) fn wait(poll: &mut Poll, events: &mut Events, wakeup: &Wakeup, due: Option<Time>) {
    let left = due.map(clock::until);
    // `sleep` announces the sleep to other threads, and returns false if one of them has work for this thread already.
    let may_sleep = left != Some(Duration::ZERO) && wakeup.sleep();
    let timeout = if may_sleep {
        left.map(|left| left + ROUNDING)
    } else {
        Some(Duration::ZERO)
    };
    if let Err(error) = poll.poll(events, timeout)
        && error.kind() != ErrorKind::Interrupted
    {
        error!(%error, "polling the connections of remote clients failed");
    }
}
