//! The conformance test of transports, for TCP, encrypted TCP, and the HTTP example.

#![cfg(feature = "tls")]

#[path = "../../examples/http.rs"]
#[expect(dead_code, unreachable_pub, reason = "it is a program of its own")]
mod http;

use crate::support::{Authority, SECRETS, free_port, server_options};
use raft_core::NodeId;
use raft_threaded::conformance::{self, Journal, TestEnvironment};
use raft_threaded::{InitialMember, Secret, Server, StartError, TlsOptions, init, init_joiner};
use tempfile::TempDir;

/// Nodes that reach each other over TCP, encrypted or not.
struct Sockets {
    seats: Vec<InitialMember>,
    tls: Option<Vec<TlsOptions>>,
    secret: Option<Secret>,
    folder: TempDir,
}

impl Sockets {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let seats = (1..=4).map(|node| InitialMember {
            node: NodeId(node),
            data: folder.path().join(format!("node-{node}")),
            address: format!("127.0.0.1:{}", free_port()),
        });
        let seats: Vec<InitialMember> = seats.collect();
        init(&seats[..3]).unwrap();
        init_joiner(NodeId(4), &seats[3].data).unwrap();
        Self {
            seats,
            tls: None,
            secret: None,
            folder,
        }
    }

    fn seat(&self, node: NodeId) -> usize {
        self.seats.iter().position(|s| s.node == node).unwrap()
    }
}

impl TestEnvironment for Sockets {
    fn start(&mut self, node: NodeId) -> Result<Server<Journal>, StartError> {
        let place = self.seat(node);
        let seat = &self.seats[place];
        let mut options = server_options(&seat.data, seat.address.parse().unwrap());
        options.tls = self.tls.as_ref().map(|tls| tls[place].clone());
        options.secret.clone_from(&self.secret);
        Server::start(options, Journal::default())
    }

    fn address(&self, node: NodeId) -> String {
        self.seats[self.seat(node)].address.clone()
    }
}

#[test]
fn tcp_passes_the_conformance_check() {
    conformance::check(&mut Sockets::new());
}

#[test]
fn encrypted_tcp_passes_the_conformance_check() {
    let mut sockets = Sockets::new();
    let authority = Authority::new(sockets.folder.path(), "ca");
    let seats = sockets.seats.iter();
    let keys = seats.map(|seat| {
        let name = format!("raft-node-{}", seat.node);
        authority.certify(&seat.data, &[&name])
    });
    sockets.tls = Some(keys.collect());
    conformance::check(&mut sockets);
}

#[test]
fn tcp_with_a_secret_passes_the_conformance_check() {
    let mut sockets = Sockets::new();
    sockets.secret = Some(SECRETS[0].parse().unwrap());
    conformance::check(&mut sockets);
}

#[test]
fn the_http_example_passes_the_conformance_check() {
    http::check(|| Ok(free_port())).unwrap();
}
