//! The transport between servers of one process, which passes messages without encoding them.
//!
//! Invariant: a node can only register its own mailbox, so no authentication is needed. As on other
//! transports, a message is lost if the receiver has no mailbox or a full one.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use mio::Registry;
use raft_core::collections::VecMap;
use raft_core::{Configuration, Envelope, Identity, Member, NodeId, Time};

use super::handshake::Introduction;
use super::tcp::who_is::AskError;
use super::{Inquiry, PeerTransport, Reported, TransportEvent};
use crate::mutex::lock;
use crate::threads::inbox::Wakeup;

/// Capacity of a node's mailbox, in messages. Most messages share the entries of the sender's log, so their number
/// determines the memory use. Forwarded commands and snapshot chunks have their own bytes, but the node's options
/// limit how many are in flight.
const WAITING_MAX: usize = 4_096;

/// The mailboxes of all nodes in a network.
#[derive(Clone, Default)]
pub(crate) struct Exchange {
    mailboxes: Arc<Mutex<Mailboxes>>,
}

#[derive(Default)]
struct Mailboxes {
    mailboxes: VecMap<Member, Mailbox>,
    /// Nodes that are disconnected from all others.
    cut_off: BTreeSet<NodeId>,
}

/// The mailbox of a node.
struct Mailbox {
    owner: Introduction,
    /// The report of its formation.
    report: Option<Bytes>,
    waiting: VecDeque<Box<Envelope>>,
    /// Nodes that stopped since the owner last checked.
    left: Vec<Member>,
    wakeup: Arc<Wakeup>,
}

impl Mailboxes {
    /// Returns the mailbox of a member, unless one of the two nodes is disconnected.
    fn reached(&mut self, from: NodeId, to: Member) -> Option<&mut Mailbox> {
        let cut_off = self.cut_off.contains(&from) || self.cut_off.contains(&to.node);
        self.mailboxes.get_mut(&to).filter(|_| !cut_off)
    }

    /// Returns the mailbox at an address, unless its node is disconnected.
    fn answering(&self, address: &str) -> Result<&Mailbox, AskError> {
        let is_connected =
            |mailbox: &&Mailbox| !self.cut_off.contains(&mailbox.owner.identity.member.node);
        self.at(address).filter(is_connected).ok_or_else(|| {
            let nobody = "no server with this address runs in the network";
            AskError::Io(io::Error::new(ErrorKind::NotFound, nobody))
        })
    }

    /// Returns the mailbox of the node with an address from [`address_of`].
    fn at(&self, address: &str) -> Option<&Mailbox> {
        let mut mailboxes = self.mailboxes.values();
        mailboxes.find(|mailbox| address_of(mailbox.owner.identity.member.node) == address)
    }
}

/// Returns the address of a node.
pub(crate) fn address_of(node: NodeId) -> String {
    format!("in-process:{node}")
}

impl Exchange {
    fn mailboxes(&self) -> MutexGuard<'_, Mailboxes> {
        // No operation panics halfway, so the state is consistent even after poisoning.
        lock(&self.mailboxes)
    }

    /// Registers a mailbox, or returns `None` if the node already has one.
    pub(crate) fn join(&self, owner: Introduction, wakeup: Arc<Wakeup>) -> Option<Port> {
        let mut mailboxes = self.mailboxes();
        let address = address_of(owner.identity.member.node);
        if mailboxes.at(&address).is_some() {
            return None;
        }
        let mailbox = Mailbox {
            owner,
            report: None,
            waiting: VecDeque::new(),
            left: Vec::new(),
            wakeup,
        };
        mailboxes.mailboxes.insert(owner.identity.member, mailbox);
        Some(Port {
            exchange: self.clone(),
            own: owner,
            outgoing: Vec::new(),
            taken: VecDeque::new(),
        })
    }

    /// Disconnects a node from all others, and drops its messages in flight.
    pub(crate) fn cut_off(&self, node: NodeId) {
        let mut mailboxes = self.mailboxes();
        mailboxes.cut_off.insert(node);
        for mailbox in mailboxes.mailboxes.values_mut() {
            if mailbox.owner.identity.member.node == node {
                mailbox.waiting.clear();
            } else {
                mailbox
                    .waiting
                    .retain(|envelope| envelope.from.member.node != node);
            }
        }
    }

    /// Reconnects a node.
    pub(crate) fn reconnect(&self, node: NodeId) {
        self.mailboxes().cut_off.remove(&node);
    }
}

impl Inquiry for Exchange {
    fn who_is(&self, address: &str, _patience: Duration) -> Result<Introduction, AskError> {
        Ok(self.mailboxes().answering(address)?.owner)
    }

    fn report_of(&self, address: &str, _timeout: Duration) -> Result<Reported, AskError> {
        let mailboxes = self.mailboxes();
        let mailbox = mailboxes.answering(address)?;
        Ok((mailbox.owner, mailbox.report.clone()))
    }
}

/// A node's access to the network. Dropping it removes the node's mailbox.
pub(crate) struct Port {
    exchange: Exchange,
    own: Introduction,
    /// Messages for the next flush.
    #[expect(clippy::vec_box, reason = "messages arrive boxed and are sent boxed")]
    outgoing: Vec<Box<Envelope>>,
    /// An empty queue whose memory is reused.
    taken: VecDeque<Box<Envelope>>,
}

impl Port {
    /// Updates the identity after the node has recovered its log, which starts a new boot.
    pub(crate) fn introduce(&mut self, own: Introduction) {
        let mut mailboxes = self.exchange.mailboxes();
        if let Some(mailbox) = mailboxes.mailboxes.get_mut(&own.identity.member) {
            mailbox.owner = own;
        }
        self.own = own;
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        let own = self.own.identity.member;
        let mut mailboxes = self.exchange.mailboxes();
        mailboxes.mailboxes.remove(&own);
        for other in mailboxes.mailboxes.keys().copied().collect::<Vec<_>>() {
            // Disconnected nodes do not notice.
            if let Some(mailbox) = mailboxes.reached(own.node, other) {
                mailbox.left.push(own);
                mailbox.wakeup.notify();
            }
        }
    }
}

impl PeerTransport for Port {
    /// Does nothing: nodes are found by their identity.
    fn set_members(&mut self, _configuration: &Configuration, _now: Time) {}

    fn set_identity(&mut self, identity: Identity, _now: Time, _registry: &Registry) {
        let before = self.own.identity.member;
        self.own.identity = identity;
        let mut mailboxes = self.exchange.mailboxes();
        if let Some(mut mailbox) = mailboxes.mailboxes.remove(&before) {
            if before != identity.member {
                // These messages were for the earlier member.
                mailbox.waiting.clear();
            }
            mailbox.owner = self.own;
            mailboxes.mailboxes.insert(identity.member, mailbox);
        }
    }

    fn set_report(&mut self, report: Bytes) {
        let mut mailboxes = self.exchange.mailboxes();
        if let Some(mailbox) = mailboxes.mailboxes.get_mut(&self.own.identity.member) {
            mailbox.report = Some(report);
        }
    }

    fn identity(&self) -> Identity {
        self.own.identity
    }

    fn reaches(&self, member: Member) -> bool {
        let from = self.own.identity.member.node;
        self.exchange.mailboxes().reached(from, member).is_some()
    }

    fn send(&mut self, envelope: Box<Envelope>, _events: &mut Vec<TransportEvent>) {
        self.outgoing.push(envelope);
    }

    fn flush(&mut self, _now: Time, _registry: &Registry, events: &mut Vec<TransportEvent>) {
        if self.outgoing.is_empty() {
            return;
        }
        let from = self.own.identity.member.node;
        let mut mailboxes = self.exchange.mailboxes();
        for envelope in self.outgoing.drain(..) {
            let to = envelope.to;
            match mailboxes.reached(from, to) {
                Some(mailbox) if mailbox.waiting.len() < WAITING_MAX => {
                    mailbox.waiting.push_back(envelope);
                    mailbox.wakeup.notify();
                }
                Some(_) | None => events.push(TransportEvent::Unreachable(to)),
            }
        }
    }

    fn receive(&mut self, _now: Time, _registry: &Registry, events: &mut Vec<TransportEvent>) {
        let own = self.own.identity.member;
        let mut left = Vec::new();
        if let Some(mailbox) = self.exchange.mailboxes().mailboxes.get_mut(&own) {
            core::mem::swap(&mut mailbox.waiting, &mut self.taken);
            left = core::mem::take(&mut mailbox.left);
        }
        events.extend(self.taken.drain(..).map(TransportEvent::Received));
        events.extend(left.into_iter().map(TransportEvent::Down));
    }

    fn inquiry(&self) -> Option<Box<dyn Inquiry>> {
        Some(Box::new(self.exchange.clone()))
    }
}

#[cfg(test)]
mod tests {
    use mio::{Poll, Token};
    use raft_core::Body;

    use super::*;
    use crate::fixtures::assert_matches;
    use crate::transport::fixtures::{envelope, identity, identity_with, introduction};

    /// Creates a network of nodes with the given ids, which are also their store ids.
    fn exchange<const N: usize>(nodes: [u64; N]) -> (Exchange, Poll, [Port; N]) {
        let poll = Poll::new().unwrap();
        let wakeup = Wakeup::new(poll.registry(), Token(0)).unwrap();
        let exchange = Exchange::default();
        let ports = nodes.map(|node| {
            let owner = introduction(identity(node));
            exchange.join(owner, Arc::clone(&wakeup)).unwrap()
        });
        (exchange, poll, ports)
    }

    /// Sends numbered messages; returns how many of them are lost.
    fn send(port: &mut Port, poll: &Poll, to: Member, count: usize) -> usize {
        let mut events = Vec::new();
        for counter in 0..count {
            let mut envelope = Box::new(envelope(port.identity(), to, Body::StaleTerm));
            envelope.session.counter = counter as u64;
            port.send(envelope, &mut events);
        }
        port.flush(Time(0), poll.registry(), &mut events);
        for event in &events {
            assert_matches!(*event, TransportEvent::Unreachable(_));
        }
        events.len()
    }

    fn received(port: &mut Port, poll: &Poll) -> Vec<u64> {
        let mut events = Vec::new();
        port.receive(Time(0), poll.registry(), &mut events);
        let messages = events.into_iter().map(|event| match event {
            TransportEvent::Received(envelope) => envelope.session.counter,
            TransportEvent::Unreachable(_)
            | TransportEvent::Down(_)
            | TransportEvent::Refused(_)
            | TransportEvent::Opaque(..)
            | TransportEvent::Answered(..)
            | TransportEvent::Resolve(..)
            | TransportEvent::Identify(..) => panic!("{event:?}"),
        });
        messages.collect()
    }

    #[test]
    fn messages_arrive_in_order_and_excess_ones_are_lost() {
        let (_, poll, [mut one, mut two]) = exchange([1, 2]);
        let to = two.identity().member;
        assert_eq!(send(&mut one, &poll, to, 3), 0);
        assert_eq!(received(&mut two, &poll), [0, 1, 2]);
        assert_eq!(send(&mut one, &poll, to, WAITING_MAX + 2), 2);
        assert_eq!(received(&mut two, &poll).len(), WAITING_MAX);
        assert_eq!(send(&mut one, &poll, to, 1), 0, "it has capacity again");
    }

    #[test]
    fn disconnected_and_replaced_nodes_receive_no_messages() {
        let (exchange, poll, [mut one, mut two]) = exchange([1, 2]);
        let to = two.identity().member;
        exchange.cut_off(NodeId(1));
        assert!(!one.reaches(to) && !two.reaches(one.identity().member));
        assert_eq!(send(&mut one, &poll, to, 1), 1);
        exchange.reconnect(NodeId(1));
        assert_eq!(send(&mut one, &poll, to, 1), 0);
        two.set_identity(identity_with(2, 99, 7), Time(0), poll.registry());
        // The message was for the earlier member.
        assert_eq!(received(&mut two, &poll), [0; 0]);
        assert_eq!(send(&mut one, &poll, to, 1), 1);
        let who_is_two = || exchange.who_is(&address_of(NodeId(2)), Duration::ZERO);
        assert_eq!(who_is_two().unwrap().identity, identity_with(2, 99, 7));
        drop(two);
        assert!(who_is_two().is_err());
    }

    /// Regression: messages that were already in a mailbox were still delivered.
    #[test]
    fn messages_in_flight_are_lost_when_a_node_is_disconnected() {
        let (exchange, poll, [mut one, mut two, mut three]) = exchange([1, 2, 3]);
        let members = [&one, &two].map(|port| port.identity().member);
        assert_eq!(send(&mut one, &poll, members[1], 1), 0);
        assert_eq!(send(&mut two, &poll, members[0], 2), 0);
        assert_eq!(send(&mut three, &poll, members[1], 3), 0);
        exchange.cut_off(NodeId(1));
        exchange.reconnect(NodeId(1));
        assert_eq!(received(&mut one, &poll), [0; 0]);
        assert_eq!(received(&mut two, &poll), [0, 1, 2], "those of node 3");
    }

    #[test]
    fn a_node_that_leaves_is_reported_unless_disconnected() {
        let (exchange, poll, [one, mut two, three]) = exchange([1, 2, 3]);
        let member = one.identity().member;
        drop(one);
        exchange.cut_off(NodeId(3));
        drop(three);
        let mut events = Vec::new();
        two.receive(Time(0), poll.registry(), &mut events);
        assert_matches!(events[..], [TransportEvent::Down(left)] if *left == member);
    }

    #[test]
    fn a_node_can_join_the_exchange_only_once() {
        let (exchange, _, [one]) = exchange([1]);
        let twin = introduction(identity_with(1, 99, 7));
        let poll = Poll::new().unwrap();
        let wakeup = Wakeup::new(poll.registry(), Token(0)).unwrap();
        assert!(exchange.join(twin, Arc::clone(&wakeup)).is_none());
        drop(one);
        assert!(exchange.join(twin, wakeup).is_some());
    }
}
