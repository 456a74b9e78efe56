//! The sleep of the thread of a port or client.

use std::io::ErrorKind;
use std::time::Duration;

use mio::{Events, Poll};
use raft_core::Time;
use tracing::error;

use crate::base::clock;
use crate::base::inbox::Wakeup;

/// Waits for a socket, another thread or a deadline.
pub(super) fn wait(poll: &mut Poll, events: &mut Events, wakeup: &Wakeup, due: Option<Time>) {
    let left = due.map(clock::until);
    let timeout = if left == Some(Duration::ZERO) || !wakeup.sleep() {
        Some(Duration::ZERO)
    } else {
        // The poller counts in milliseconds, and must not wake up too early again and again.
        left.map(|left| left + Duration::from_millis(1))
    };
    if let Err(error) = poll.poll(events, timeout)
        && error.kind() != ErrorKind::Interrupted
    {
        error!(%error, "polling the connections of remote clients failed");
    }
}
