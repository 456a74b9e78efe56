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

/// The interval between log lines about refused clients.
const REFUSED_QUIET: Span = Span::from_millis(10_000);

impl RespFront {
    pub(super) fn accept(&mut self, registry: &Registry) {
        self.accept_again = false;
        loop {
            if self.is_crowded() {
                self.accept_again = true;
                return;
            }
            match accept(&self.listener) {
                Ok(Some((stream, from))) => {
                    self.accept_failed = false;
                    self.add_connection(stream, from, registry);
                }
                Ok(None) => return,
                Err(error) => {
                    if !core::mem::replace(&mut self.accept_failed, true) {
                        warn!(%error, "cannot accept a client connection; trying again");
                        self.note_unserved(&error);
                    }
                    self.accept_again = true;
                    return;
                }
            }
        }
    }

    fn add_connection(&mut self, mut stream: TcpStream, from: SocketAddr, registry: &Registry) {
        let place = self.make_room(registry);
        self.last_token += 1;
        let token = Token(self.last_token);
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
        let id = (self.last_token - FRONT_TOKENS) as u64;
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
        let mut connections = connections.filter(|(_, it)| it.place == Place::Regular);
        let unauthenticated = connections.find(|(_, connection)| {
            connection.is_shaking_hands() || connection.permission() == Permission::Unauthenticated
        });
        unauthenticated.map(|(token, _)| *token)
    }
}
