//! Ends the connections of clients that occupy too much memory.
//!
//! The budget for clients is checked once a second, and lets busy ones exceed it. A process that is short of memory cannot wait for
//! that, so it ends the largest connection as soon as a large one grows.
//!
//! Invariant: while the process has enough memory, only buffers can make a client fail. Releases
//! accept any amount of transactions, routines and names beside them, with the same budget.

use mio::{Registry, Token};
use raft_core::Time;
use raft_core::record::Kind;
use raft_threaded::front::Advised;
use raft_threaded::net::{Excess, Use};
use raft_threaded::os::memory::memory_limit_bytes;
use tracing::warn;

use super::RespFront;
use super::connection::{Connection, shared_bytes};
use crate::resp::Reply;

/// The memory of a connection, or of a reply, below which it is never ended at once.
const LARGE_BYTES: usize = 256 << 10;
/// The memory that the process is assumed to have if the system does not tell.
const ASSUMED_LIMIT_BYTES: u64 = 4 << 30;

/// Returns the memory up to which clients may exceed their budget. Their commands are copied when
/// they are executed, so more than half of the memory does not fit even without data.
pub(super) fn ceiling_bytes(quota: Option<u64>) -> u64 {
    // That quota turns all guards of the memory off.
    if quota == Some(u64::MAX) {
        return u64::MAX;
    }
    memory_limit_bytes().unwrap_or(ASSUMED_LIMIT_BYTES) / 2
}

fn cut(connection: &mut Connection, excess: Excess, now: Time) {
    let excess = excess.describe(Advised::ClientMemory);
    connection.cut(&format!("UNKNOWN {excess}"), now);
    let text =
        "the connection of a client was ended, because it did not read or took too much memory";
    connection.events().push((Kind::Refused, text.to_string()));
}

impl RespFront {
    /// Ends the connections of clients that do not read, or that occupy too much memory.
    pub(super) fn end_excessive(&mut self, registry: &Registry) {
        let now = self.clients.due.now;
        // A connection with new replies is not counted until the next round.
        for connection in self.clients.connections.values_mut() {
            self.clients.due.count(connection);
        }
        let over = if self.is_short_of_memory() {
            self.over_by_all_memory(now)
        } else {
            self.over_by_buffers(now)
        };
        let mut first = None;
        let mut ended = 0;
        for (token, excess) in over {
            if excess == Excess::Farewell {
                self.clients.end(token, registry);
            } else if let Some(connection) = self.clients.connections.get_mut(&token) {
                first.get_or_insert((connection.from, connection.bytes(), excess));
                ended += 1;
                cut(connection, excess, now);
            }
        }
        // One line is enough for thousands of clients.
        if let Some((client, bytes, excess)) = first {
            let excess = excess.describe(Advised::ClientMemory);
            warn!(%client, bytes, ended, "ending clients' connections: {excess}");
        }
        for (token, connection) in &mut self.clients.connections {
            if connection.needs_watch() {
                // Its share may have grown.
                self.clients.due.note(*token, connection);
            }
        }
    }

    /// Returns the connections to end in a process that has enough memory.
    fn over_by_buffers(&mut self, now: Time) -> Vec<(Token, Excess)> {
        let uses = self.clients.connections.iter().map(|(token, connection)| {
            let used = Use {
                bytes: connection.buffer_bytes(),
                ..connection.usage(now)
            };
            (*token, used)
        });
        self.clients
            .due
            .buffers
            .over(now, &uses.collect::<Vec<_>>())
    }

    /// Returns the connections to end in a process that is short of memory.
    fn over_by_all_memory(&mut self, now: Time) -> Vec<(Token, Excess)> {
        let uses = self.clients.connections.iter();
        let uses = uses.map(|(token, connection)| (*token, connection.usage(now)));
        // Commands that wait for the cluster end by themselves, so no idle client has to make room for them.
        let waiting = self
            .clients
            .connections
            .values()
            .map(Connection::waiting_bytes)
            .sum();
        self.clients.due.budget.release(waiting);
        let over = self.clients.due.budget.over(now, &uses.collect::<Vec<_>>());
        // This also schedules the next check while the budget is exceeded.
        self.clients.due.budget.count(&mut 0, waiting, false, now);
        over
    }

    /// Whether the clients exceed their budget, and the process has no memory for that.
    pub(super) fn is_short_of_memory(&self) -> bool {
        let [used, budget] = self.clients.due.budget.in_use();
        used > budget && !self.has_memory_for(used) && !self.has_memory_for(self.unshared_bytes())
    }

    /// Returns the memory of the clients without the values that their replies share. Those are
    /// resident already, and only once, however many clients read them.
    fn unshared_bytes(&self) -> u64 {
        let connections = self.clients.connections.values();
        connections
            .map(|connection| connection.unshared_bytes() as u64)
            .sum()
    }

    /// Whether clients can occupy this much memory, regardless of their budget.
    fn has_memory_for(&self, client_bytes: u64) -> bool {
        client_bytes <= self.ceiling_bytes && !self.quota.lacks_memory(client_bytes)
    }

    /// Raises the limit of the waiting routines if they have reached it, and memory allows it.
    pub(super) fn make_room_for_routines(&mut self) {
        if let Some(bytes) = self.routines.admission.next_limit()
            && self.has_memory_for(bytes as u64)
        {
            self.routines.admission.extend();
        }
    }

    /// Ends a connection, if there is no memory for one that has grown.
    pub(super) fn check_memory(&mut self, token: Token, connection_bytes: usize) {
        if connection_bytes >= LARGE_BYTES {
            self.end_if_short(token, 0, 0);
        }
    }

    /// Ends a connection, if there is no memory to encode a reply. Returns whether the reply is large.
    pub(super) fn check_memory_for(&mut self, token: Token, reply: &Reply) -> bool {
        let bytes = reply.bytes();
        if bytes >= LARGE_BYTES {
            self.end_if_short(token, bytes as u64, shared_bytes(reply) as u64);
        }
        bytes >= LARGE_BYTES
    }

    /// Returns a connection that grows, or another one whose end frees more memory. Unsent replies stay until they are read, so
    /// those of others do not count.
    pub(super) fn largest(&self, growing: Token, further_bytes: u64) -> Option<Token> {
        // A connection that is being ended gets no further replies.
        let own = self
            .clients
            .connections
            .get(&growing)
            .filter(|own| !own.is_cut())?;
        let own_bytes = own.bytes() as u64 + further_bytes;
        let inputs = self.clients.connections.iter();
        let inputs = inputs.map(|(token, connection)| {
            let (input, _) = connection.buffered();
            ((input + connection.name.len()) as u64, *token)
        });
        let larger = inputs.max().filter(|(bytes, _)| *bytes > own_bytes);
        Some(larger.map_or(growing, |(_, token)| token))
    }

    #[cold]
    fn end_if_short(&mut self, token: Token, further_bytes: u64, shared: u64) {
        let [used, budget] = self.clients.due.budget.in_use();
        // The buffer for a large argument is reserved before that arrives, so it may not be resident yet.
        let wanted = used + further_bytes;
        if wanted > budget
            // The first check usually saves the pass over all connections.
            && self.quota.lacks_memory(wanted)
            && self.quota.lacks_memory(self.unshared_bytes() + further_bytes - shared)
            && let Some(token) = self.largest(token, further_bytes)
            && let Some(connection) = self.clients.connections.get_mut(&token)
            && !connection.is_cut()
        {
            cut(connection, Excess::Memory, self.clients.due.now);
            let why = Excess::Memory.describe(Advised::ClientMemory);
            if self
                .clients
                .refusals
                .allows(None, why.clone(), self.clients.due.now)
            {
                warn!(client = %connection.from, "ending clients' connections: {why}");
            }
            self.clients.due.note(token, connection);
        }
    }
}
