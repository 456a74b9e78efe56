//! Transports for messages between nodes: one-way, unreliable, bounded and non-blocking.
//!
//! Over [`tcp`], each node opens a connection to each peer and only sends on it; on accepted connections it only
//! receives. A connection starts with an [`Opening`]: either a [`Hello`] with the identities of both ends and the
//! dialer's own address, or a request for the identity of the node. A dialer whose address changes, or that is stopping,
//! sends another [`Hello`] between two messages. A node that rejects a connection sends the reason as text.
//!
//! Servers and their fronts can exchange *opaque* messages on the same connections, if the receiver's [`Hello`] has announced that.
//!
//! [`in_process`] passes messages between servers of one process without sockets. [`custom`] sends them over a
//! transport that the program provides.

mod batches;
pub(crate) mod custom;
#[cfg(test)]
mod fixtures;
pub(crate) mod handshake;
pub(crate) mod in_process;
pub(crate) mod tcp;

use std::time::Duration;

use bytes::Bytes;
use mio::event::Event;
use mio::{Registry, Token};
use raft_core::engine::{Endpoint, PeerOutput};
use raft_core::{Configuration, Envelope, Identity, Member, NodeId, Options, Refusal, Time};

pub use self::custom::{Mailbox, Transport};
pub(crate) use self::handshake::Introduction;
use self::tcp::who_is::AskError;
use crate::address::{InvalidAddress, check_not_for_listening};
use crate::net::dns::Found;

/// The room in a message for all but its commands.
pub(crate) const MESSAGE_OVERHEAD_BYTES: u64 = 8 << 20;

/// The length limit of a received message. Buffers grow only as the bytes arrive.
const RECEIVED_BYTES_MAX: u64 = Endpoint::MESSAGE_BYTES_MAX;

/// The byte limit of a queue, as a multiple of the largest message.
const LARGEST_WAITING: u64 = 4;

/// Events for the driving thread.
#[derive(Debug)]
pub(crate) enum TransportEvent {
    /// A message arrived.
    Received(Box<Envelope>),
    /// A message for the front arrived.
    Opaque(Member, Bytes),
    /// Messages in flight to this peer may be lost.
    Unreachable(Member),
    /// All connections to the peer were refused: its process has ended.
    Down(Member),
    /// A peer was rejected because of this error in its first message, or in a later one.
    Refused(Refusal),
    /// A node has answered the question with this id.
    Answered(u64, Box<Reported>),
    /// A host name has to be resolved, on a thread that may block.
    Resolve(Member, String),
    /// The node at this address has to be asked whether it is the member, on a thread that may block.
    Identify(Member, String),
}

/// Whether this node and a member can exchange messages, as far as the transport knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    /// Nothing indicates a problem.
    Open,
    /// Messages in both directions are possible. The last one from the member arrived at this time.
    Heard(Time),
    /// Messages do not reach the member, for this reason if it is known.
    Unreachable(Option<String>),
    /// The member accepts data, but does not answer requests.
    Unanswered,
    /// Messages reach the member, but it has no connection to this node.
    Unheard,
    /// The same, because this node rejects its connections for this reason.
    Rejected(String),
    /// Two processes act as the member, on these machines.
    TwoProcesses(String),
}

/// Exchanges messages with peers, on the driving thread and without blocking it.
pub(crate) trait PeerTransport: Send {
    /// Connects to the members of a configuration. Peers that are not members may still connect to this node.
    fn set_members(&mut self, configuration: &Configuration, now: Time);

    /// Changes the identity of this node after it has joined or left a cluster.
    fn set_identity(&mut self, identity: Identity, now: Time, registry: &Registry);

    /// Sets the report of this node's formation, which follows its identity in answers.
    fn set_report(&mut self, report: Bytes);

    /// Returns the identity of this node.
    fn identity(&self) -> Identity;

    /// Returns whether a message to this member is likely to arrive.
    fn reaches(&self, member: Member) -> bool;

    /// Returns whether this node and the member can exchange messages, for operators.
    fn contact(&self, member: Member, _now: Time) -> Contact {
        if self.reaches(member) {
            Contact::Open
        } else {
            Contact::Unreachable(None)
        }
    }

    /// Tells the peers that this node is stopping, before the messages that follow.
    fn say_goodbye(&mut self) {}

    /// Returns whether a peer has told that it is stopping, and has not started again since.
    fn is_stopping(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns whether members of a cluster look for an earlier store of this node, as far as the transport knows.
    fn is_wanted(&self, _now: Time) -> bool {
        false
    }

    /// Queues a message, or drops it.
    fn send(&mut self, envelope: Box<Envelope>, events: &mut Vec<TransportEvent>);

    /// Queues a message for the front of a peer. Returns false if it was certainly not sent.
    fn send_opaque(&mut self, _to: Member, _message: &[u8]) -> bool {
        false
    }

    /// Queues a pulse for another host, ahead of the messages that wait. It may replace an earlier pulse.
    fn send_pulse(&mut self, _to: Member, _pulse: &[u8]) {}

    /// Queues another opaque message for a host, or drops it. These messages take turns with those of the groups.
    fn send_to_host(&mut self, _to: Member, _message: &[u8]) {}

    /// Sends all queued messages.
    fn flush(&mut self, now: Time, registry: &Registry, events: &mut Vec<TransportEvent>);

    /// Receives messages, with a limit for each peer.
    fn receive(&mut self, now: Time, registry: &Registry, events: &mut Vec<TransportEvent>);

    /// Returns whether a poller token belongs to this transport. By default it has no sockets.
    fn owns(&self, _token: Token) -> bool {
        false
    }

    /// Handles an event of one of its sockets.
    fn on_ready(
        &mut self,
        _event: &Event,
        _now: Time,
        _registry: &Registry,
        _events: &mut Vec<TransportEvent>,
    ) {
        unreachable!("this transport has no sockets")
    }

    /// Continues after a name that it asked for was resolved.
    fn resolved(
        &mut self,
        _whom: (Member, &str),
        _addresses: &Found,
        _now: Time,
        _registry: &Registry,
    ) {
        unreachable!("this transport resolves no names")
    }

    /// Continues after a member has identified itself at an address.
    fn found(&mut self, _member: Member, _address: &str, _now: Time) {}

    /// Runs timers that are due.
    fn tick(&mut self, _now: Time, _registry: &Registry, _events: &mut Vec<TransportEvent>) {}

    /// Returns the time at which it needs another turn even without input.
    fn next_deadline(&self) -> Option<Time> {
        None
    }

    /// Parses the new address of a member. By default, only those for listening are refused.
    fn parse_address(&self, text: &str) -> Result<String, InvalidAddress> {
        check_not_for_listening(text)?;
        Ok(text.to_string())
    }

    /// Returns a handle for asking other nodes for their identity, on a thread that may block.
    /// Without one, questions are messages: see [`PeerTransport::ask`].
    fn inquiry(&self) -> Option<Box<dyn Inquiry>> {
        None
    }

    /// Sends a question for the identity of a node, if the transport has no inquiry.
    fn ask(&mut self, _question: PeerOutput) {}
}

/// The introduction of a node, with the report of its formation if it has a list of peers.
pub(crate) type Reported = (Introduction, Option<Bytes>);

/// Asks for the identity of the node at an address.
pub(crate) trait Inquiry: Send {
    /// Returns the identity of the node at an address. Blocks for about `timeout` at most.
    fn who_is(&self, address: &str, timeout: Duration) -> Result<Introduction, AskError>;

    /// The same, with the report of its formation.
    fn report_of(&self, address: &str, timeout: Duration) -> Result<Reported, AskError>;
}

/// Returns the length of the largest message with new entries, by which queues are sized.
pub(crate) fn frame_bytes_max(options: &Options) -> u64 {
    options.append_bytes_max.max(options.command_bytes_max) + MESSAGE_OVERHEAD_BYTES
}
