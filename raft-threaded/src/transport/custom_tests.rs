//! Tests of letters and reports, without threads.

use std::sync::Mutex;

use mio::{Poll, Token};
use raft_core::collections::map_of;
use raft_core::{Body, ClusterId, Entry, EntryId, GroupId, Index, NodeId, Payload};

use super::*;
use crate::mutex::lock;
use crate::net::frame::small_frame;
use crate::transport::fixtures::{envelope, identity, introduction, member};
use crate::transport::handshake::{host_identity, host_member};

/// The letters that were sent, with their addresses.
#[derive(Clone, Default)]
struct Sent(Arc<Mutex<Vec<(String, Bytes)>>>);

impl Transport for Sent {
    fn send(&mut self, address: &str, message: Bytes) {
        lock(&self.0).push((address.to_string(), message));
    }
}

/// The transport of one server or host.
struct End {
    transport: CustomTransport,
    mailbox: Mailbox,
    sent: Sent,
    poll: Poll,
}

impl End {
    fn new(own: Identity, addresses: &[(Member, &str)]) -> Self {
        let poll = Poll::new().unwrap();
        let wakeup = Wakeup::new(poll.registry(), Token(0)).unwrap();
        let sent = Sent::default();
        let mut mailbox = None;
        let mut transport = CustomTransport::open(introduction(own), 1 << 20, &wakeup, |given| {
            mailbox = Some(given);
            Ok(sent.clone())
        })
        .unwrap();
        let mut configuration = Configuration::of_voters([own.member]);
        let addresses = addresses.iter();
        configuration.addresses = map_of(addresses.map(|(peer, at)| (*peer, at.to_string())));
        transport.set_members(&configuration, Time(0));
        Self {
            transport,
            mailbox: mailbox.unwrap(),
            sent,
            poll,
        }
    }

    /// Returns a host that knows hosts 1 and 2.
    fn host(node: u64, cluster: u128) -> Self {
        let own = host_identity(NodeId(node), ClusterId(cluster));
        Self::new(own, &[(host(1), "one"), (host(2), "two")])
    }

    /// Returns server 1, which knows this address of its own.
    fn server_at(address: &str) -> Self {
        Self::new(identity(1), &[(member(1), address), (member(2), "two")])
    }

    /// Sends a message of node `from` in a group to node 2.
    fn send(&mut self, from: u64, group: u64, body: Body) {
        let from = Identity {
            group: GroupId(group),
            ..identity(from)
        };
        let message = Box::new(envelope(from, member(2), body));
        self.transport.send(message, &mut Vec::new());
    }

    fn flush(&mut self) -> Vec<(String, Bytes)> {
        self.transport
            .flush(Time(0), self.poll.registry(), &mut Vec::new());
        core::mem::take(&mut *lock(&self.sent.0))
    }

    fn deliver(&self, letters: &[(String, Bytes)]) {
        for (_, letter) in letters {
            assert!(self.mailbox.deliver(letter.clone()));
        }
    }

    /// Describes the events of the next turn.
    fn events(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        self.transport
            .receive(Time(0), self.poll.registry(), &mut events);
        events.iter().map(describe).collect()
    }
}

fn describe(event: &TransportEvent) -> String {
    match event {
        TransportEvent::Received(envelope) => format!("group {}", envelope.from.group),
        TransportEvent::Opaque(_, message) => String::from_utf8_lossy(message).into_owned(),
        TransportEvent::Unreachable(peer) => format!("unreachable {}", peer.node),
        TransportEvent::Down(peer) => format!("down {}", peer.node),
        TransportEvent::Refused(refusal) => format!("{refusal:?}"),
        TransportEvent::Answered(..)
        | TransportEvent::Resolve(..)
        | TransportEvent::Identify(..) => format!("{event:?}"),
    }
}

const fn host(node: u64) -> Member {
    host_member(NodeId(node))
}

fn append(bytes: usize) -> Body {
    let entry = Entry {
        id: crate::fixtures::entry_id(1, 1),
        payload: Payload::Command(vec![7; bytes].into()),
    };
    Body::AppendEntries {
        previous: EntryId::ZERO,
        commit: Index(0),
        entries: vec![entry].into(),
    }
}

#[test]
fn the_messages_for_a_host_share_letters_in_order_and_pulses_go_first() {
    let mut sender = End::host(1, 7);
    for group in 0..1_000 {
        let bytes = if group == 500 { 100_000 } else { 10 };
        sender.send(1, group, append(bytes));
    }
    let mut letters = sender.flush();
    let long = letters.iter().filter(|(_, letter)| letter.len() > 17 << 10);
    assert_eq!(long.count(), 1);
    assert!(letters.len() < 20, "{} letters", letters.len());

    sender.transport.send_to_host(host(2), b"order");
    sender.transport.send_pulse(host(2), b"pulse");
    letters.extend(sender.flush());
    assert!(letters.iter().all(|(address, _)| address == "two"));
    let mut receiver = End::host(2, 7);
    receiver.deliver(&letters);
    let mut expected: Vec<String> = (0..1_000).map(|group| format!("group {group}")).collect();
    expected.extend(["pulse", "order"].map(String::from));
    assert_eq!(receiver.events(), expected);
}

#[test]
fn letters_for_another_cluster_host_or_kind_of_node_are_refused() {
    let check = |mut sender: End, mut receiver: End, expected: &str| {
        sender.send(1, 5, Body::StaleTerm);
        receiver.deliver(&sender.flush());
        assert_eq!(receiver.events(), [expected]);
    };
    check(End::host(1, 7), End::host(2, 7), "group 5");
    check(End::host(1, 8), End::host(2, 7), "Foreign");
    check(End::host(1, 7), End::host(3, 7), "Misaddressed");
    check(End::server_at("one"), End::host(2, 7), "Foreign");
    check(End::host(1, 7), End::new(identity(2), &[]), "Foreign");
}

#[test]
fn an_invalid_message_in_a_batch_does_not_cost_the_others() {
    let mut sender = End::host(1, 7);
    sender.send(3, 4, Body::StaleTerm);
    sender
        .transport
        .send_in_batch(host(2), &small_frame(&[0xff; 9]), &[]);
    sender.send(1, 5, Body::StaleTerm);
    sender
        .transport
        .send_in_batch(host(2), &small_frame(b"cut off")[..10], &[]);
    let mut receiver = End::host(2, 7);
    receiver.deliver(&sender.flush());
    assert_eq!(
        receiver.events(),
        ["Malformed", "Malformed", "group 5", "Malformed"]
    );
}

#[test]
fn a_host_answers_one_that_it_does_not_list() {
    let mut sender = End::host(1, 7);
    sender.transport.send_pulse(host(2), b"pulse");
    let mut receiver = End::new(host_identity(NodeId(2), ClusterId(7)), &[]);
    receiver.deliver(&sender.flush());
    assert_eq!(receiver.events(), ["pulse"]);
    receiver.transport.send_pulse(host(1), b"echo");
    assert_eq!(receiver.flush()[0].0, "one");
}

#[test]
fn reports_follow_the_letters_before_them_and_name_the_member() {
    let mut sender = End::server_at("one");
    sender.send(1, 0, Body::StaleTerm);
    let mut receiver = End::new(identity(2), &[(member(1), "one"), (member(3), "three")]);
    receiver.deliver(&sender.flush());
    receiver.mailbox.peer_unreachable("three");
    receiver.mailbox.peer_down("nobody");
    receiver.mailbox.peer_down("one");
    assert_eq!(receiver.events(), ["group 0", "unreachable 3", "down 1"]);
}

/// Otherwise each heartbeat reply to the old address would start an election.
#[test]
fn a_member_with_two_addresses_is_down_only_if_both_failed_since_its_last_letter() {
    let mut sender = End::server_at("new");
    sender.send(1, 0, Body::StaleTerm);
    let letters = sender.flush();
    let mut receiver = End::new(identity(2), &[(member(1), "old")]);
    for address in ["old", "new", "old"] {
        receiver.deliver(&letters);
        receiver.mailbox.peer_down(address);
        assert_eq!(receiver.events(), ["group 0"]);
    }
    receiver.mailbox.peer_unreachable("new");
    receiver.mailbox.peer_down("new");
    assert_eq!(receiver.events(), ["unreachable 1", "down 1"]);
}
