//! Places for operators while all places for clients are taken.
//!
//! A connection above the limit gets a reserved place until its commands show who it is. Any command that is not an
//! operator's ends it with [`FULL`].
//!
//! Invariant: there are at most [`RESERVED`] such connections, and an operator's is only evicted if all are operators'.

use mio::{Registry, Token};
use raft_core::{Span, Time};
use raft_threaded::os::clock;

use super::FULL;
use super::clients::Clients;
use super::connection::Connection;
use super::connection::place::Place;
use crate::resp::Reply;

const RESERVED: usize = 32;
/// The time in which a new connection is not evicted although it has sent nothing, and between two looks at the reserve.
pub(super) const SILENT_GRACE: Span = Span::from_millis(10);
/// The same for a connection that may be busy with TLS or a password. Meanwhile, new clients wait to be accepted.
const GRACE: Span = Span::from_millis(100);
/// The time in which a connection has to send an operator's command.
const STRANGER_TIMEOUT: Span = Span::from_millis(2_000);
/// The time after which an operator's idle connection is closed.
const OPERATOR_TIMEOUT: Span = Span::from_millis(10_000);

impl Clients {
    /// Returns the number of connections in regular places.
    pub(super) fn count(&self) -> usize {
        self.connections.len() - self.reserve.len()
    }

    fn reserved(&self) -> impl Iterator<Item = (Token, &Connection)> {
        (self.reserve.iter()).map(|token| (*token, &self.connections[token]))
    }

    /// Returns the connection to evict if the reserve is full, and from when that is allowed.
    fn next_evicted(&self) -> Option<(Token, Time)> {
        let ranked = self.reserved().map(|(token, connection)| {
            let is_silent = connection.last_command.is_empty() && !self.acceptor.encrypts();
            match connection.place {
                Place::Stranger(since) if is_silent => (false, since + SILENT_GRACE, token),
                Place::Stranger(since) => (false, since + GRACE, token),
                Place::Operator | Place::Regular => (true, connection.active, token),
            }
        });
        let (_, from, token) = ranked.min()?;
        (self.reserve.len() >= RESERVED).then_some((token, from))
    }

    /// Whether a new client has to wait, because it would evict a connection that may still turn out to be an operator's.
    pub(super) fn is_crowded(&self) -> bool {
        let is_early = |(_, from)| clock::now() < from;
        self.count() >= self.count_max && self.next_evicted().is_some_and(is_early)
    }

    /// Returns the place for a new connection, for which it may end another one.
    pub(super) fn make_room(&mut self, registry: &Registry) -> Place {
        if self.count() < self.count_max {
            return Place::Regular;
        }
        if let Some(oldest) = self.unauthenticated() {
            self.end(oldest, registry);
            return Place::Regular;
        }
        if let Some((token, _)) = self.next_evicted() {
            self.evict(token, registry);
        }
        Place::Stranger(clock::now())
    }

    /// Ends the connections that have kept a reserved place for too long.
    pub(super) fn evict_idle(&mut self, registry: &Registry) {
        let idle = self
            .reserved()
            .filter(|(_, connection)| match connection.place {
                Place::Stranger(since) => self.due.now >= since + STRANGER_TIMEOUT,
                Place::Operator | Place::Regular => {
                    connection.pending == 0 && self.due.now >= connection.active + OPERATOR_TIMEOUT
                }
            });
        for token in idle.map(|(token, _)| token).collect::<Vec<_>>() {
            self.evict(token, registry);
        }
    }

    fn evict(&mut self, token: Token, registry: &Registry) {
        // An operator would take the error for the outcome of a request that may be in progress.
        if let Some(connection) = self.connections.get_mut(&token)
            && connection.place != Place::Operator
        {
            connection.answer(Reply::Error(FULL.to_string()));
            connection.write(self.due.now);
        }
        self.end(token, registry);
    }
}
