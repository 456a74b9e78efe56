//! The memory of a connection, as the budget of all clients counts it.

use raft_core::Time;
use raft_threaded::net::Use;

use super::access::Permission;
use super::{Connection, Waiting};
use crate::parse::{Parsed, Routine};

impl Connection {
    /// Returns the memory that the connection occupies.
    pub(crate) fn bytes(&self) -> usize {
        let (input, output) = self.buffered();
        input + output + self.held_bytes() + self.routines.bytes() + self.name.len()
    }

    /// Returns the memory of its buffers, which is limited even if the process has enough.
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.input_bytes() + self.unsent_bytes()
    }

    fn input_bytes(&self) -> usize {
        // A growing buffer may be twice as large as its contents.
        self.input.capacity() + self.partial
    }

    /// Returns the memory for the received and for the unsent bytes.
    pub(crate) fn buffered(&self) -> (usize, usize) {
        let input = self.input_bytes() + self.parser.overhead();
        (input + self.transaction_bytes(), self.unsent_bytes())
    }

    /// Returns the memory of a transaction that has not begun to run.
    fn transaction_bytes(&self) -> usize {
        let mut bytes = self.transaction.bytes();
        if let Some(Parsed::Routine(Routine::Batch(batch))) = &self.held {
            bytes += batch.bytes();
        }
        bytes
    }

    /// Returns the size of the replies that the socket has not taken.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.output.bytes() + self.replies.bytes()
    }

    /// Returns the counted memory without the values that are sent without a copy.
    pub(crate) fn unshared_bytes(&self) -> usize {
        let shared = self.output.shared_bytes() + self.replies.shared_bytes;
        self.counted.min(self.bytes() - shared)
    }

    const fn held_bytes(&self) -> usize {
        if self.held.is_some() {
            self.last_bytes + self.last_overhead
        } else {
            0
        }
    }

    /// Returns the memory of the commands that wait for the cluster, which answers within the request timeout.
    pub(crate) fn waiting_bytes(&self) -> usize {
        // A `WAIT`, or an unread reply, can hold a command for as long as the client wants.
        let is_limited = self.pending > 0 && self.waiting != Some(Waiting::Admin);
        if is_limited && self.held.is_some() {
            self.routines.bytes() + self.held_bytes() + self.transaction_bytes()
        } else {
            self.routines.bytes()
        }
    }

    /// Sets the memory that the connection may occupy before its commands are held back, and the
    /// input that it may store while its client does not read.
    pub(crate) const fn set_shares(&mut self, share: usize, input_share: usize) {
        let has_shares = match self.permission {
            Permission::Unauthenticated => false,
            Permission::Remote | Permission::Trusted => true,
        };
        self.share = if has_shares { share } else { 0 };
        self.input_share = if has_shares { input_share } else { 0 };
    }

    /// Returns the state that decides whether the connection must end.
    pub(crate) fn usage(&self, now: Time) -> Use {
        // A connection that waits behind others for its turn is not idle.
        let is_queued = (self.ready || self.unsent || self.replied) && self.unread.is_none();
        Use {
            bytes: self.bytes() - self.waiting_bytes(),
            unread: self.unread,
            is_blocked: self.is_stuck() && !self.may_read_ahead(),
            active: if is_queued { now } else { self.active },
            ended: self.cut,
        }
    }
}
