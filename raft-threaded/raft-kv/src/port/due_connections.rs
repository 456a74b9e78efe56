//! The connections that have work to do, and the memory that they may occupy.

use std::collections::VecDeque;

use mio::Token;
use raft_core::Time;
use raft_threaded::net::Budget;

use super::connection::Connection;
use super::connection::place::Place;

/// Connections with pending work; some of them may be closed.
#[derive(Debug)]
pub(super) struct Due {
    /// The start of this round.
    pub(super) now: Time,
    /// Counts all memory of the connections. It holds pipelines back, and schedules the checks.
    pub(super) budget: Budget,
    /// Counts only their buffers, against the same limit.
    pub(super) buffers: Budget,
    /// Connections that may have commands to execute, in the order in which they are served.
    pub(super) ready: VecDeque<Token>,
    /// The same for connections in reserved places.
    pub(super) ready_reserved: VecDeque<Token>,
    /// Connections that may have output to write, in the order in which they are served.
    pub(super) unsent: VecDeque<Token>,
    /// Connections with new replies. They are added to the other lists once for all replies of a round.
    pub(super) replied: Vec<Token>,
}

impl Due {
    pub(super) fn new(now: Time, memory_bytes_max: usize) -> Self {
        Self {
            now,
            budget: Budget::new(memory_bytes_max),
            buffers: Budget::new(memory_bytes_max),
            ready: VecDeque::new(),
            ready_reserved: VecDeque::new(),
            unsent: VecDeque::new(),
            replied: Vec::new(),
        }
    }

    /// Adds a connection to the lists it belongs in, at most once for many replies or commands.
    pub(super) fn note(&mut self, token: Token, connection: &mut Connection) {
        self.count(connection);
        if connection.wants_turn() {
            self.note_ready(token, connection);
        }
        if connection.wants_write() && !core::mem::replace(&mut connection.unsent, true) {
            self.unsent.push_back(token);
        }
    }

    /// Counts the memory of a connection, and tells it how much it may occupy.
    pub(super) fn count(&mut self, connection: &mut Connection) {
        let bytes = connection.bytes();
        let needs_watch = connection.needs_watch();
        let counted = &mut connection.counted;
        self.budget.count(counted, bytes, needs_watch, self.now);
        let buffer_bytes = connection.buffer_bytes();
        let counted = &mut connection.counted_buffers;
        self.buffers.count(counted, buffer_bytes, false, self.now);
        self.give_shares(connection);
    }

    /// Tells a connection how much memory it may occupy.
    pub(super) const fn give_shares(&self, connection: &mut Connection) {
        connection.set_shares(self.budget.share(), self.buffers.share());
    }

    /// Releases the memory of a connection that has ended.
    pub(super) const fn release(&mut self, connection: &Connection) {
        self.budget.release(connection.counted);
        self.buffers.release(connection.counted_buffers);
    }

    pub(super) fn note_replied(&mut self, token: Token, connection: &mut Connection) {
        if !core::mem::replace(&mut connection.replied, true) {
            self.replied.push(token);
        }
    }

    pub(super) fn note_ready(&mut self, token: Token, connection: &mut Connection) {
        if core::mem::replace(&mut connection.ready, true) {
            return;
        }
        match connection.place {
            Place::Regular => self.ready.push_back(token),
            Place::Stranger(_) | Place::Operator => self.ready_reserved.push_back(token),
        }
    }
}
