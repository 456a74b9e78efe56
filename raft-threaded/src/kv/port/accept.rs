//! Accepts the connections of clients.

use std::io;
use std::net::SocketAddr;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_core::Span;
use raft_core::record::Kind;
use tracing::warn;

use super::RespFront;
use super::connection::access::Permission;
use super::connection::{Connection, is_local};
use super::reserve::Place;
use crate::net::listener::accept;
use crate::net::socket_options::prepare_client;
use crate::runtime::front::FRONT_TOKENS;
use crate::types::status::ServerStatus;

/// The maximum number of clients accepted in a call. Clients that reconnect at once could keep it going forever.
const ACCEPTS_MAX: usize = 256;
/// The interval between log lines about refused clients.
const REFUSED_QUIET: Span = Span::from_millis(10_000);
/// The number of tokens for connections: all after that of the listener. It is a power of two.
const TOKENS: usize = usize::MAX - FRONT_TOKENS;

/// Whether a node that has just started can serve clients, or has no leader to wait for.
pub(super) fn is_in_order(status: &ServerStatus) -> bool {
    status.leader.is_some() || status.standing != "member"
}

impl RespFront {
    pub(super) fn accept(&mut self, registry: &Registry) {
        self.accept_again = true;
        for _ in 0..ACCEPTS_MAX {
            if self.is_crowded() {
                return;
            }
            match accept(&self.listener) {
                Ok(Some((stream, from))) => {
                    self.accept_failed = false;
                    self.add_connection(stream, from, registry);
                }
                Ok(None) => {
                    self.accept_again = false;
                    return;
                }
                Err(error) => {
                    if !core::mem::replace(&mut self.accept_failed, true) {
                        warn!(%error, "cannot accept a client connection; trying again");
                        self.note_unserved(&error);
                    }
                    return;
                }
            }
        }
    }

    fn add_connection(&mut self, mut stream: TcpStream, from: SocketAddr, registry: &Registry) {
        let place = self.make_room(registry);
        let token = self.take_token();
        let interest = Interest::READABLE | Interest::WRITABLE;
        let set_up = prepare_client(&stream)
            .and_then(|()| registry.register(&mut stream, token, interest))
            .and_then(|()| self.security.accept_client(stream));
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
            self.last_token = self.last_token.checked_add(1).unwrap_or(FRONT_TOKENS + 1);
            let token = Token(self.last_token);
            let is_skipped = self.skipped_tokens.remove(&token);
            if !is_skipped && !self.connections.contains_key(&token) {
                return token;
            }
        }
    }

    /// Frees the token of a connection that has ended. It is skipped once if it would be taken again soon: late replies name their
    /// connection by its token, and must not reach another client.
    pub(super) fn release_token(&mut self, token: Token) {
        let connections_until_due = token.0.wrapping_sub(self.last_token) % TOKENS;
        if (1..TOKENS / 2).contains(&connections_until_due) {
            self.skipped_tokens.insert(token);
        }
    }

    fn note_unserved(&mut self, error: &io::Error) {
        let text = format!("the connection of a client was not accepted: {error}");
        self.notes.add(self.due.now, (Kind::Failed, text));
    }

    pub(super) fn note_refused(&mut self) {
        self.refused += 1;
        let text = "clients were refused, because all places were taken".to_string();
        self.notes.add(self.due.now, (Kind::Failed, text));
        if self.due.now >= self.refused_quietly {
            self.refused_quietly = self.due.now + REFUSED_QUIET;
            let clients = self.clients_max;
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
