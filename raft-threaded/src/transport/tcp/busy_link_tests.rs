//! Tests of hosts on real sockets. A link is slow because its receiver does not read, and delays are counted in bytes.

use std::io::Read;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mio::{Events, Poll};
use raft_core::{AppendOutcome, ClusterId, EntryId, GroupId, Index};

use super::*;
use crate::net::frame::take_frame;
use crate::transport::fixtures::{envelope, identity, introduction, listener, member};
use crate::transport::handshake::{Opening, host_identity, host_member};

const NOW: Time = Time(1);
const LARGE: usize = 6 << 20;
const FRAME_BYTES_MAX: u64 = 8 << 20;
const TURNS_MAX: usize = 100_000;

struct Host {
    poll: Poll,
    tcp: Tcp,
    events: Vec<TransportEvent>,
}

const fn peer(node: u64) -> Member {
    host_member(NodeId(node))
}

/// Returns a message with so many bytes of data.
fn chunk(from: u64, to: u64, group: u64, bytes: usize) -> Envelope {
    let from = Identity {
        group: GroupId(group),
        ..identity(from)
    };
    let body = Body::SnapshotChunk {
        id: EntryId::ZERO,
        offset: 0,
        total: bytes as u64,
        bytes: vec![7; bytes].into(),
    };
    envelope(from, member(to), body)
}

impl Host {
    fn new(node: u64, security: Security) -> Self {
        let poll = Poll::new().unwrap();
        let (listener, _) = listener();
        listener.set_nonblocking(true).unwrap();
        // Otherwise the settings of the machine decide how much is in flight.
        socket2::SockRef::from(&listener)
            .set_recv_buffer_size(128 << 10)
            .unwrap();
        let listener = (Listener::from(listener), security);
        let own = introduction(host_identity(NodeId(node), ClusterId(7)));
        let tcp = Tcp::new(own, listener, 1..1_000, FRAME_BYTES_MAX, poll.registry()).unwrap();
        Self {
            poll,
            tcp,
            events: Vec::new(),
        }
    }

    fn address(&self) -> String {
        self.tcp.listener.local_addr().unwrap().to_string()
    }

    fn dial(&mut self, addresses: &[String]) {
        let members = (1..=addresses.len() as u64).map(peer);
        let mut configuration = Configuration::of_voters(members.clone());
        configuration.addresses = members.zip(addresses.iter().cloned()).collect();
        self.tcp.set_members(&configuration, NOW);
        self.tcp.tick(NOW, self.poll.registry(), &mut self.events);
    }

    fn send(&mut self, envelope: Envelope) {
        self.tcp.send(Box::new(envelope), &mut self.events);
    }

    fn turn(&mut self) {
        self.tcp.flush(NOW, self.poll.registry(), &mut self.events);
        let mut events = Events::with_capacity(64);
        self.poll
            .poll(&mut events, Some(Duration::from_millis(1)))
            .unwrap();
        let registry = self.poll.registry();
        for event in &events {
            self.tcp.on_ready(event, NOW, registry, &mut self.events);
        }
        self.tcp.receive(NOW, registry, &mut self.events);
    }

    fn hellos(&self) -> usize {
        self.tcp
            .incoming
            .values()
            .filter_map(|incoming| incoming.from)
            .count()
    }

    fn has(&self, place: usize, expected: &Envelope) -> bool {
        matches!(&self.events[place], TransportEvent::Received(found) if **found == *expected)
    }
}

#[track_caller]
fn run_until(hosts: &mut [Host], mut is_done: impl FnMut(&[Host]) -> bool) {
    let has_ended = (0..TURNS_MAX).any(|_| {
        hosts.iter_mut().for_each(Host::turn);
        is_done(hosts)
    });
    assert!(has_ended, "the hosts make no progress");
}

/// Returns the hosts 1 to 3, connected to each other.
fn connected(security: impl Fn(u64) -> Security) -> [Host; 3] {
    let mut hosts = [1, 2, 3].map(|node| Host::new(node, security(node)));
    let addresses = hosts.each_ref().map(Host::address);
    hosts.iter_mut().for_each(|host| host.dial(&addresses));
    run_until(&mut hosts, |hosts| {
        hosts.iter().all(|host| host.hellos() == 2)
    });
    hosts
}

fn check_passes(security: impl Fn(u64) -> Security) {
    let mut hosts = connected(security);
    // Without a limit, the kernel would take all of it at once. Only Linux has that limit.
    let bytes = if cfg!(target_os = "linux") {
        1 << 20
    } else {
        LARGE
    };
    hosts[0].send(chunk(1, 2, 1, bytes));
    (0..10).for_each(|_| hosts[0].turn());
    hosts[0].send(chunk(1, 2, 1, 1));
    hosts[0].send(chunk(1, 2, 2, 1));
    hosts[0].tcp.send_pulse(peer(2), b"pulse");
    run_until(&mut hosts, |hosts| hosts[1].events.len() == 4);
    assert!(matches!(&hosts[1].events[0], TransportEvent::Opaque(_, body) if body == "pulse"));
    assert!(hosts[1].has(1, &chunk(1, 2, 2, 1)));
    assert!(hosts[1].has(2, &chunk(1, 2, 1, bytes)));
    assert!(hosts[1].has(3, &chunk(1, 2, 1, 1)));
}

/// Regression: pulses waited behind one large command on a slow link, and all idle groups of the host lost their leaders.
#[test]
fn pulses_and_other_groups_pass_a_message_whose_transfer_has_begun() {
    check_passes(|_| Security::default());
}

#[cfg(feature = "tls")]
#[test]
fn pulses_and_other_groups_also_pass_with_tls() {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use crate::net::security::Credentials;

    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, pem: String| {
        let path = folder.path().join(name);
        std::fs::write(&path, pem).unwrap();
        path
    };
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = file("ca.pem", params.self_signed(&key).unwrap().pem());
    let issuer = Issuer::new(params, key);
    check_passes(|node| {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([format!("raft-node-{node}")]).unwrap();
        let certificate = params.signed_by(&key, &issuer).unwrap();
        let options = crate::net::tls::TlsOptions {
            ca: ca.clone(),
            certificate: file(&format!("{node}.pem"), certificate.pem()),
            key: file(&format!("{node}.key"), key.serialize_pem()),
        };
        let credentials = Credentials {
            tls: Some(&options),
            ..Credentials::plain(false)
        };
        credentials.load(|| Ok(NodeId(node))).unwrap()
    });
}

#[test]
fn a_paused_host_does_not_hold_up_the_messages_to_another() {
    let mut hosts = connected(|_| Security::default());
    let large = chunk(1, 3, 1, LARGE);
    while hosts[0].events.is_empty() {
        hosts[0].send(large.clone());
    }
    hosts[0].turn();
    assert_eq!(hosts[0].tcp.next_deadline(), None, "no busy waiting");
    hosts[0].send(chunk(1, 2, 1, LARGE));
    run_until(&mut hosts[..2], |hosts| !hosts[1].events.is_empty());
    assert!(hosts[1].has(0, &chunk(1, 2, 1, LARGE)));
}

#[test]
fn a_busy_connection_does_not_hold_up_the_messages_from_another_host() {
    let mut hosts = connected(|_| Security::default());
    hosts[0].send(chunk(1, 2, 1, LARGE));
    hosts.iter_mut().for_each(Host::turn);
    hosts[2].send(chunk(3, 2, 1, 1));
    run_until(&mut hosts, |hosts| !hosts[1].events.is_empty());
    assert!(hosts[1].has(0, &chunk(3, 2, 1, 1)));
}

#[test]
fn a_new_connection_does_not_continue_the_fragments_of_the_last_one() {
    let mut hosts = connected(|_| Security::default());
    hosts[0].send(chunk(1, 2, 1, LARGE));
    hosts.iter_mut().for_each(Host::turn);
    hosts[1].tcp.incoming.clear();
    run_until(&mut hosts, |hosts| !hosts[0].tcp.reaches(peer(2)));
    let Host { poll, tcp, events } = &mut hosts[0];
    tcp.tick(NOW + Span::from_millis(2_000), poll.registry(), events);
    hosts[0].send(chunk(1, 2, 1, 100_000));
    run_until(&mut hosts, |hosts| !hosts[1].events.is_empty());
    assert!(hosts[1].has(0, &chunk(1, 2, 1, 100_000)));
}

/// Returns the first frame of a message to a host.
fn first_frame(message: Envelope) -> Bytes {
    let mut hosts = [Host::new(1, Security::default())];
    let (port, address) = listener();
    let own = hosts[0].address();
    hosts[0].dial(&[own, address.to_string()]);
    hosts[0].send(message);
    let (mut stream, _) = port.accept().unwrap();
    stream.set_nonblocking(true).unwrap();
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    run_until(&mut hosts, |_| {
        let mut read = [0; 32 << 10];
        let count = stream.read(&mut read).unwrap_or(0);
        buffer.extend_from_slice(&read[..count]);
        let frame = take_frame(&mut buffer, FRAME_BYTES_MAX).unwrap();
        frames.extend(frame.filter(|body| !Opening::is_one(body)));
        !frames.is_empty()
    });
    frames.remove(0)
}

fn acknowledgement(index: u64) -> Envelope {
    Envelope {
        body: Body::AppendReply(AppendOutcome::Matched(Index(index))),
        ..chunk(1, 2, 1, 0)
    }
}

#[test]
fn large_messages_travel_in_fragments_and_small_ones_in_bundles() {
    assert!(first_frame(chunk(1, 2, 1, 100_000)).starts_with(&fragments::FRAGMENT));
    assert!(first_frame(acknowledgement(1)).starts_with(&bundles::BUNDLE));
}

/// The link is full after some of them, and the others wait in the backlog.
#[test]
fn bundled_messages_keep_their_order_among_the_others_of_their_group() {
    let mut hosts = connected(|_| Security::default());
    let message = |number: u64| match number % 1_000 {
        300 => chunk(1, 2, 1, 1),
        999 => chunk(1, 2, 1, 100_000),
        _ => acknowledgement(number),
    };
    let messages = Vec::from_iter((0..5_000).map(message));
    for message in &messages {
        hosts[0].send(message.clone());
    }
    run_until(&mut hosts, |hosts| hosts[1].events.len() == messages.len());
    for (place, message) in messages.iter().enumerate() {
        assert!(hosts[1].has(place, message), "message {place}");
    }
}
