//! The open connections: their tokens, their events and writes, and their end.
//!
//! [`reserve`](super::reserve) limits their number, and [`revocation`](super::revocation) ends those that lost their right.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_core::record::Kind;
use raft_core::{Span, Time};
use raft_threaded::front::{LogLimit, TOKEN_MAX};
use raft_threaded::net::Acceptor;
use tracing::warn;

use super::commands::wait::Waits;
use super::connection::access::{Access, Permission};
use super::connection::place::Place;
use super::connection::{Connection, is_local};
use super::due_connections::Due;
use super::notes::Notes;
use super::reserve::SILENT_GRACE;
use super::revocation::Revocation;
use super::turn_budget::TurnBudget;

/// The interval between log lines about refused clients.
const REFUSED_QUIET: Span = Span::from_millis(10_000);

/// All connections of clients.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) connections: BTreeMap<Token, Connection>,
    pub(super) due: Due,
    /// Those that wait for a position or for replicas.
    pub(super) waits: Waits,
    /// Those in reserved places.
    pub(super) reserve: Vec<Token>,
    /// The limit for the others.
    pub(super) count_max: usize,
    pub(super) acceptor: Acceptor,
    pub(super) access: Access,
    pub(super) revocation: Revocation,
    /// Events of clients, for the history.
    pub(super) notes: Notes,
    /// Which refused requests were logged.
    pub(super) refusals: LogLimit,
    /// The number of clients above the limit.
    pub(super) refused: u64,
    /// Until when further ones are not logged.
    refused_quietly: Time,
    pub(super) last_token: usize,
    /// The tokens of ended connections that the next turn of the tokens leaves out.
    skipped_tokens: BTreeSet<Token>,
    /// The id of the newest connection. Unlike tokens, ids never repeat.
    last_id: u64,
}

impl Clients {
    pub(super) fn new(
        access: Access,
        count_max: usize,
        memory_bytes_max: usize,
        now: Time,
    ) -> Self {
        Self {
            connections: BTreeMap::new(),
            due: Due::new(now, memory_bytes_max),
            waits: Waits::default(),
            reserve: Vec::new(),
            count_max,
            acceptor: Acceptor::without_tls(),
            access,
            revocation: Revocation::default(),
            notes: Notes::default(),
            refusals: LogLimit::default(),
            refused: 0,
            refused_quietly: now,
            last_token: 0,
            skipped_tokens: BTreeSet::new(),
            last_id: 0,
        }
    }

    /// Returns whether a new client gets no regular place.
    pub(super) fn refuses(&self) -> bool {
        self.count() >= self.count_max && self.unauthenticated().is_none()
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.reserve.first().map(|_| self.due.now + SILENT_GRACE),
            self.next_password_check(),
            self.waits.next_deadline(),
            self.due.budget.next_check(),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(super) fn on_ready(&mut self, event: &Event) {
        let Some(connection) = self.connections.get_mut(&event.token()) else {
            return;
        };
        if event.is_readable() || event.is_read_closed() {
            connection.mark_readable(event.is_read_closed());
        }
        if event.is_writable() {
            connection.mark_writable();
        }
        self.due.note(event.token(), connection);
    }

    /// Writes replies, up to the budget of a turn. Returns whether another call would write more.
    pub(super) fn write(&mut self, registry: &Registry) -> bool {
        self.look_at_replied();
        let mut written = TurnBudget::default();
        while !written.is_spent()
            && let Some(token) = self.due.unsent.pop_front()
        {
            let Some(connection) = self.connections.get_mut(&token) else {
                continue;
            };
            connection.unsent = false;
            let unsent_bytes = connection.unsent_bytes();
            let is_open = connection.write(self.due.now);
            written.items += 1;
            written.bytes += unsent_bytes.saturating_sub(connection.unsent_bytes());
            if !is_open {
                self.end(token, registry);
                continue;
            }
            self.notes.collect(self.due.now, connection.events());
            self.due.count(connection);
            if connection.wants_turn() {
                // The output buffer has capacity again for waiting commands.
                self.due.note_ready(token, connection);
            }
        }
        !self.due.unsent.is_empty()
    }

    /// Finds out what connections with new replies can do next.
    pub(super) fn look_at_replied(&mut self) {
        let mut replied = core::mem::take(&mut self.due.replied);
        for token in replied.drain(..) {
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.replied = false;
                self.due.note(token, connection);
            }
        }
        self.due.replied = replied;
    }

    pub(super) fn end(&mut self, token: Token, registry: &Registry) {
        self.waits.forget(token);
        if let Some(mut connection) = self.connections.remove(&token) {
            self.notes.collect(self.due.now, connection.events());
            self.due.release(&connection);
            let _ = registry.deregister(connection.end());
            self.reserve.retain(|reserved| *reserved != token);
            self.release_token(token);
            if let Place::Stranger(_) = connection.place {
                self.note_refused();
            }
        }
    }

    pub(super) fn add(&mut self, mut stream: TcpStream, from: SocketAddr, registry: &Registry) {
        let place = self.make_room(registry);
        let token = self.take_token();
        let interest = Interest::READABLE | Interest::WRITABLE;
        let set_up = registry
            .register(&mut stream, token, interest)
            .and_then(|()| self.acceptor.accept(stream));
        let stream = match set_up {
            Ok(stream) => stream,
            Err(error) => {
                warn!(%error, "cannot set up a client connection");
                self.note_unserved(&error);
                return;
            }
        };
        self.last_id += 1;
        let id = self.last_id;
        let is_local = is_local(from, stream.socket());
        let permission = self.access.initial_permission(is_local);
        let connection = Connection::new(id, stream, from, permission, self.due.now);
        let connection = self.connections.entry(token).or_insert(connection);
        if place != Place::Regular {
            connection.reserve(place);
            self.reserve.push(token);
        }
        self.due.note(token, connection);
    }

    /// Returns the token for a new connection. The tokens begin again after the largest, which happens only with 32 bits.
    fn take_token(&mut self) -> Token {
        loop {
            self.last_token = self.last_token % TOKEN_MAX + 1;
            let token = Token(self.last_token);
            let is_skipped = self.skipped_tokens.remove(&token);
            if !is_skipped && !self.connections.contains_key(&token) {
                return token;
            }
        }
    }

    /// Frees the token of a connection that has ended. It is skipped once if it would be taken again soon: late replies name their
    /// connection by its token, and must not reach another client.
    fn release_token(&mut self, token: Token) {
        // The subtraction may wrap, because the number of tokens is a power of two.
        let connections_until_due = token.0.wrapping_sub(self.last_token) % TOKEN_MAX;
        if (1..TOKEN_MAX / 2).contains(&connections_until_due) {
            self.skipped_tokens.insert(token);
        }
    }

    pub(super) fn note_unserved(&mut self, error: &io::Error) {
        let text = format!("the connection of a client was not accepted: {error}");
        self.notes.add(self.due.now, (Kind::Failed, text));
    }

    fn note_refused(&mut self) {
        self.refused += 1;
        let text = "clients were refused, because all places were taken".to_string();
        self.notes.add(self.due.now, (Kind::Failed, text));
        if self.due.now >= self.refused_quietly {
            self.refused_quietly = self.due.now + REFUSED_QUIET;
            let clients = self.count_max;
            warn!(
                clients,
                "refusing clients: all places are taken; close unused connections, or allow the process more open files"
            );
        }
    }

    /// Returns the oldest connection in a regular place that has not authenticated, if there is one.
    pub(super) fn unauthenticated(&self) -> Option<Token> {
        let connections = self.connections.iter();
        let connections = connections.filter(|(_, connection)| connection.place == Place::Regular);
        let unauthenticated = connections.filter(|(_, connection)| {
            connection.is_shaking_hands() || connection.permission() == Permission::Unauthenticated
        });
        let oldest = unauthenticated.min_by_key(|(_, connection)| connection.id);
        oldest.map(|(token, _)| *token)
    }
}
