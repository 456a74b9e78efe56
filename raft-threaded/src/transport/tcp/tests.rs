//! Tests of the transport with plain sockets as peers.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use mio::{Events, Poll};
use socket2::{Domain, Socket, Type};

use super::*;
use crate::net::frame::small_frame;
use crate::net::listener::listen;
use crate::transport::fixtures::{envelope, frame, hello, identity, introduction, listener};
use crate::transport::handshake::{Opening, Situation};

/// The transport of node 1, which knows where node 2 runs.
pub(super) struct Subject {
    pub(super) poll: Poll,
    pub(super) tcp: Tcp,
    address: SocketAddr,
    pub(super) now: Time,
    /// The peer port of node 2.
    pub(super) home: std::net::TcpListener,
}

impl Subject {
    pub(super) fn new() -> Self {
        let poll = Poll::new().unwrap();
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let (home, home_address) = listener();
        let listener = listen(local, "peers").unwrap();
        let address = listener.local_addr().unwrap();
        let own = introduction(identity(1));
        let listener = (listener, Security::default());
        let mut tcp = Tcp::new(own, listener, 1..1_000, 1 << 20, poll.registry()).unwrap();
        let members = [1, 2].map(|node| identity(node).member);
        let mut configuration = Configuration::of_voters(members);
        let endpoints = [address, home_address].map(|endpoint| endpoint.to_string());
        configuration.addresses = members.into_iter().zip(endpoints).collect();
        tcp.set_members(&configuration, Time(1));
        tcp.tick(Time(1), poll.registry(), &mut Vec::new());
        Self {
            poll,
            tcp,
            address,
            now: Time(1),
            home,
        }
    }

    /// Connects as node 2, which listens on this port, and waits until the transport has handled that.
    pub(super) fn connect(&mut self, from: [u8; 4], port: u16) -> std::net::TcpStream {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((from, 0)).into()).unwrap();
        socket.connect(&self.address.into()).unwrap();
        let mut stream = std::net::TcpStream::from(socket);
        let hello = hello(identity(2), identity(1).member, "");
        let situation = Situation {
            port,
            ..Situation::default()
        };
        let hello = small_frame(&Opening::Peer(hello).encode_with(situation));
        stream.write_all(&hello).unwrap();
        self.now = self.now + Span::from_millis(100);
        let own = stream.local_addr().unwrap();
        stream.set_nonblocking(true).unwrap();
        for _ in 0..1_000 {
            self.turn();
            let is_greeted = self.tcp.incoming.values_mut().any(|incoming| {
                incoming.stream().peer_addr().ok() == Some(own) && incoming.from.is_some()
            });
            // A refused connection receives the reason, and ends.
            let peeked = stream.peek(&mut [0]).map_err(|error| error.kind());
            if is_greeted || peeked != Err(ErrorKind::WouldBlock) {
                stream.set_nonblocking(false).unwrap();
                return stream;
            }
        }
        panic!("the connection was neither accepted nor refused");
    }

    pub(super) fn turn(&mut self) -> Vec<TransportEvent> {
        let mut events = Events::with_capacity(64);
        let timeout = Some(Duration::from_millis(10));
        self.poll.poll(&mut events, timeout).unwrap();
        let registry = self.poll.registry();
        let now = self.now;
        let mut found = Vec::new();
        for event in &events {
            self.tcp.on_ready(event, now, registry, &mut found);
        }
        self.tcp.receive(now, registry, &mut found);
        found
    }

    fn contact(&self) -> Contact {
        self.tcp.contact(identity(2).member, self.now)
    }
}

pub(super) const HOME: [u8; 4] = [127, 0, 0, 1];

/// Lets the process at the configured address and another one connect in turn. Only the first one must stay connected, and
/// the other one must be told why.
fn check_copy(subject: &mut Subject, copy: ([u8; 4], u16)) {
    let port = subject.home.local_addr().unwrap().port();
    let mut streams = Vec::new();
    for _ in 0..10 {
        streams.push(subject.connect(HOME, port));
        streams.push(subject.connect(copy.0, copy.1));
    }
    let open = subject.tcp.incoming.values_mut();
    let endpoints = open.map(|incoming| {
        let host = incoming.stream().peer_addr().unwrap().ip();
        (host, incoming.situation.port)
    });
    assert_eq!(endpoints.collect::<Vec<_>>(), [(HOME.into(), port)]);
    let mut said = Vec::new();
    // The connection may be reset after the message.
    let _ = streams.pop().unwrap().read_to_end(&mut said);
    let said = String::from_utf8_lossy(&said);
    assert!(said.contains("uses a copy of its data"), "{said}");
}

/// Regression: a data folder was copied to a second machine, and started there. The peers dropped the connections of both
/// processes, so the node was out of service.
#[test]
fn the_process_at_the_configured_address_stays_connected() {
    let mut subject = Subject::new();
    let port = subject.home.local_addr().unwrap().port();
    check_copy(&mut subject, ([127, 0, 0, 2], port));
}

/// Regression: the same with a copy on the same machine, started with another port.
#[test]
fn the_process_with_the_configured_port_stays_connected() {
    check_copy(&mut Subject::new(), (HOME, 1));
}

/// Regression: everything that a follower sent to its leader was lost, but the connection stayed open. Its clients got no
/// replies, and its log and its status gave no reason.
#[test]
fn a_peer_that_accepts_data_but_never_answers_is_detected() {
    let mut subject = Subject::new();
    let port = subject.home.local_addr().unwrap().port();
    let mut peer = subject.connect(HOME, port);
    let [one, two] = [1, 2].map(identity);
    let mut found = Vec::new();
    for _ in 0..5 {
        found.push(subject.contact() == Contact::Unanswered);
        subject.now = subject.now + Span::from_millis(1_000);
        let commands = Vec::new();
        let request = envelope(one, two.member, Body::ForwardProposals { commands });
        subject.tcp.send(Box::new(request), &mut Vec::new());
        let registry = subject.poll.registry();
        let now = subject.now;
        subject.tcp.flush(now, registry, &mut Vec::new());
        subject.turn();
    }
    assert_eq!(found, [false, false, false, false, true]);
    let reply = envelope(two, one.member, Body::StaleTerm);
    peer.write_all(&frame(&reply)).unwrap();
    let is_heard = (0..1_000).any(|_| {
        subject.turn();
        subject.contact() == Contact::Heard(subject.now)
    });
    assert!(is_heard);
}

/// Regression: the certificate of a member had expired. The node that rejected its connections advised to correct an address.
#[test]
fn a_member_that_this_node_rejects_is_reported_with_the_reason() {
    let mut subject = Subject::new();
    let _accepted = subject.home.accept().unwrap();
    for _ in 0..100 {
        subject.turn();
    }
    subject.now = Time(10_000_000_000);
    assert_eq!(subject.contact(), Contact::Unheard);
    let mut stranger = std::net::TcpStream::connect(subject.address).unwrap();
    stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let is_rejected = (0..1_000).any(|_| {
        subject.turn();
        matches!(subject.contact(), Contact::Rejected(_))
    });
    assert!(is_rejected);
    subject.now = subject.now + Span::from_millis(5_000);
    assert_eq!(subject.contact(), Contact::Unheard);
}
