//! Custom transports: the program provides a way to send bytes to an address, for example HTTP or a message queue.
//!
//! The transport carries the *letters* of an [`Endpoint`]. One between hosts has a
//! [batch](super::batches) of messages.
//!
//! Invariant: the transport need not understand letters, and may lose, repeat or reorder them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use mio::Registry;
use raft_core::engine::{Endpoint, Fault, Letter, PeerOutput};
use raft_core::{Configuration, Envelope, Identity, Member, Refusal, Time};
use tracing::{debug, warn};

use super::batches::{self, Batches};
use super::handshake::{HOSTS, Hello, HelloError, Introduction, check_hello, peer_of};
use super::{LARGEST_WAITING, PeerTransport, RECEIVED_BYTES_MAX, TransportEvent};
use crate::log_limit::LogLimit;
use crate::net::frame::Encoder;
use crate::threads::inbox::{Inbox, Outlet, Wakeup, inbox};

/// Capacity of a server's mailbox, in letters.
const LETTERS_WAITING: usize = 4_096;
/// Maximum number of letters that are processed in one round.
const TURN_LETTERS: usize = 256;

/// Sends messages, which are opaque byte strings, to other servers or hosts. These receive them
/// through their [`Mailbox`].
///
/// Pass an implementation to [`Server::start_with_transport`](crate::Server::start_with_transport)
/// or [`Host::start_with_transport`](crate::Host::start_with_transport), and test it with
/// [`conformance`](crate::conformance). `examples/http.rs` sends messages over HTTP. The transport
/// is dropped when its server or host stops. It must then release its address, so that another one
/// can use it.
pub trait Transport: Send {
    /// Sends a message to an address, or drops it.
    ///
    /// Must not block, because the server waits for it to return. It must also bound the messages that it queues.
    ///
    /// A message can be up to 8 MiB longer than `append_bytes_max`, or than the largest command in
    /// the log. That command may be from a time with a higher `command_bytes_max`.
    fn send(&mut self, address: &str, message: Bytes);
}

/// The receiver of the messages for a server or host, and of reports about its peers. Clones are
/// cheap and can be sent to any thread. No method blocks.
#[derive(Clone, Debug)]
pub struct Mailbox {
    letters: Outlet<Arrival>,
    letter_bytes_max: u64,
    /// The number of bytes in the mailbox.
    waiting: Arc<AtomicU64>,
}

impl Mailbox {
    /// Delivers a message with exactly the bytes that a [`Transport`] received. Returns false if the mailbox is full or
    /// the server has stopped: the message is then lost, which is allowed. Invalid bytes are ignored.
    #[must_use = "the sender can be told that the message was lost"]
    pub fn deliver(&self, message: Bytes) -> bool {
        let bytes = message.len() as u64;
        let waiting = self.waiting.fetch_add(bytes, Ordering::Relaxed) + bytes;
        // An entry may be from a time, or from a leader, with a higher `command_bytes_max`.
        let largest = self.letter_bytes_max.max(bytes);
        let fits = bytes <= RECEIVED_BYTES_MAX && waiting <= LARGEST_WAITING * largest;
        let delivered = fits && self.letters.put(Arrival::Letter(message)).is_ok();
        if !delivered {
            self.waiting.fetch_sub(bytes, Ordering::Relaxed);
        }
        self.letters.notify();
        delivered
    }

    /// Reports that messages to an address may have been lost, for example because a connection
    /// broke or a queue was full. A leader then resends from the last acknowledged entry, and a
    /// follower holds requests back until it hears from a leader. Hosts ignore the report, because
    /// they monitor their links with pulses.
    ///
    /// Reports are optional, as for [`Mailbox::peer_down`].
    pub fn peer_unreachable(&self, address: &str) {
        self.report(address, Fault::Unreachable);
    }

    /// Reports that the process at an address has ended, for example because its port refuses
    /// connections. If it was a leader, its followers campaign without waiting for a whole election
    /// timeout. Do not report a timeout this way: a false report can cost an election.
    ///
    /// `address` is the text that [`Transport::send`] was given. Deliver the last messages of the
    /// peer first, because a later one shows that it is alive. Reports are optional, and are
    /// dropped if the address is unknown or the mailbox is full.
    pub fn peer_down(&self, address: &str) {
        self.report(address, Fault::Down);
    }

    fn report(&self, address: &str, fault: Fault) {
        // Without the report, the timeouts have the same effect later.
        let _ = self.letters.put(Arrival::Report(address.into(), fault));
        self.letters.notify();
    }
}

/// An item in the mailbox. One queue has both kinds, so that a report does not overtake the last
/// letters of a dead peer.
#[derive(Debug)]
enum Arrival {
    Letter(Bytes),
    Report(Box<str>, Fault),
}

/// Adapts the application's [`Transport`] to [`PeerTransport`].
pub(crate) struct CustomTransport {
    own: Introduction,
    report: Option<Bytes>,
    endpoint: Endpoint,
    transport: Box<dyn Transport>,
    letters: Inbox<Arrival>,
    /// The number of bytes in `letters`.
    waiting: Arc<AtomicU64>,
    encoder: Encoder,
    /// The messages to other hosts that wait for the next flush. A server has none.
    batches: Batches,
    refusals: LogLimit,
    /// Whether more letters may be waiting than were processed in the last round.
    more: bool,
}

impl CustomTransport {
    pub(crate) fn open<C: Transport + 'static>(
        own: Introduction,
        letter_bytes_max: u64,
        wakeup: &Arc<Wakeup>,
        connect: impl FnOnce(Mailbox) -> io::Result<C>,
    ) -> io::Result<Self> {
        let (outlet, letters) = inbox(LETTERS_WAITING, wakeup);
        let waiting = Arc::new(AtomicU64::new(0));
        let mailbox = Mailbox {
            letters: outlet,
            letter_bytes_max,
            waiting: Arc::clone(&waiting),
        };
        let mut custom = Self {
            own,
            report: None,
            endpoint: Endpoint::default(),
            transport: Box::new(connect(mailbox)?),
            letters,
            waiting,
            encoder: Encoder::default(),
            batches: Batches::default(),
            refusals: LogLimit::default(),
            more: false,
        };
        custom.introduce();
        Ok(custom)
    }

    fn is_host(&self) -> bool {
        self.own.identity.group == HOSTS
    }

    fn introduce(&mut self) {
        let introduction = PeerOutput::Introduce(Box::new(self.own), self.report.clone());
        self.endpoint.send(introduction);
    }

    /// Passes the letters of the endpoint to the transport.
    fn transmit(&mut self) {
        while let Some((address, letter)) = self.endpoint.poll_transmit() {
            self.transport.send(&address, letter);
        }
    }

    fn take(&mut self, letter: Bytes, now: Time, events: &mut Vec<TransportEvent>) {
        match self.endpoint.open(letter) {
            Ok(Letter::Message(..)) if self.is_host() => {
                let error = "expected a message of a host, found one of a server";
                self.refuse(Refusal::Foreign, error.to_string(), now, events);
            }
            Ok(Letter::Message(envelope, _)) => events.push(TransportEvent::Received(envelope)),
            Ok(Letter::Batch(hello, batch)) => self.take_batch(hello, batch, now, events),
            Ok(Letter::Question(question, _)) => {
                self.transmit();
                if !self.is_host()
                    && let Some(answer) = self.endpoint.own_answer()
                {
                    events.push(TransportEvent::Answered(question, Box::new(answer)));
                }
            }
            Ok(Letter::Answer(question, introduction, report)) => {
                let answer = Box::new((introduction, report));
                events.push(TransportEvent::Answered(question, answer));
            }
            Err(error) => debug!(%error, "discarded an invalid letter"),
        }
    }

    /// Passes on the messages of another host, after the checks of a TCP connection.
    fn take_batch(
        &mut self,
        hello: Hello,
        batch: BytesMut,
        now: Time,
        events: &mut Vec<TransportEvent>,
    ) {
        if let Err(error) = check_hello(&hello, self.own.identity) {
            let refusal = match error {
                HelloError::Cluster { .. } => Refusal::Foreign,
                HelloError::Misaddressed { .. } => Refusal::Misaddressed,
                HelloError::Greeting(_) | HelloError::Encrypted | HelloError::NoCluster => {
                    Refusal::Malformed
                }
            };
            return self.refuse(refusal, error.to_string(), now, events);
        }
        self.endpoint.told(hello.from.member, hello.address);
        batches::unpack(hello.from.member, batch, events);
    }

    /// Counts a letter that is not meant for this node, and logs the reason at a limited rate.
    fn refuse(
        &mut self,
        refusal: Refusal,
        error: String,
        now: Time,
        events: &mut Vec<TransportEvent>,
    ) {
        events.push(TransportEvent::Refused(refusal));
        if self.refusals.allows(None, error.clone(), now) {
            let next =
                "compare the ids that both nodes were created with, and their lists of addresses";
            warn!(%error, next, "rejected a message");
        }
    }

    /// Passes on a report about an address, for each member that it concerns.
    fn take_report(&mut self, address: &str, fault: Fault, events: &mut Vec<TransportEvent>) {
        for (member, fault) in self.endpoint.report(address, fault) {
            events.push(match fault {
                Fault::Unreachable => TransportEvent::Unreachable(member),
                Fault::Down => TransportEvent::Down(member),
            });
        }
    }

    /// Sends a batch of messages to another host.
    fn send_batch(&mut self, to: Member, batch: &[&[u8]]) {
        self.endpoint.send_batch(to, batch);
        self.transmit();
    }

    /// Adds a frame, given in two parts, to the batch for a host.
    fn send_in_batch(&mut self, to: Member, head: &[u8], bulk: &[u8]) {
        let bytes = head.len() + bulk.len();
        if let Some(full) = self.batches.make_room(to, bytes) {
            self.send_batch(to, &[&full]);
        }
        if batches::fits(bytes) {
            self.batches.push(to, head, bulk);
        } else {
            self.send_batch(to, &[head, bulk]);
        }
    }
}

impl PeerTransport for CustomTransport {
    fn set_members(&mut self, configuration: &Configuration, _now: Time) {
        let addresses = PeerOutput::Addresses(Arc::new(configuration.clone()));
        self.endpoint.send(addresses);
    }

    fn set_identity(&mut self, identity: Identity, _now: Time, _registry: &Registry) {
        self.own.identity = identity;
        self.introduce();
    }

    fn set_report(&mut self, report: Bytes) {
        self.report = Some(report);
        self.introduce();
    }

    fn identity(&self) -> Identity {
        self.own.identity
    }

    fn reaches(&self, member: Member) -> bool {
        self.endpoint.reaches(peer_of(&self.own.identity, member))
    }

    fn send(&mut self, envelope: Box<Envelope>, events: &mut Vec<TransportEvent>) {
        let to = envelope.to;
        if self.is_host() {
            let mut head = BytesMut::new();
            let message = self.encoder.encode(&envelope);
            message.put_head(&mut head);
            let bulk = message.bulk;
            self.send_in_batch(peer_of(&self.own.identity, to), &head, &bulk);
        } else if self.reaches(to) {
            self.endpoint.send(PeerOutput::Send(envelope));
            self.transmit();
        } else {
            events.push(TransportEvent::Unreachable(to));
        }
    }

    fn ask(&mut self, question: PeerOutput) {
        self.endpoint.send(question);
        self.transmit();
    }

    fn send_pulse(&mut self, to: Member, pulse: &[u8]) {
        self.send_batch(to, &[&batches::opaque_frame(pulse)]);
    }

    fn send_to_host(&mut self, to: Member, message: &[u8]) {
        self.send_in_batch(to, &batches::opaque_frame(message), &[]);
    }

    fn flush(&mut self, _now: Time, _registry: &Registry, _events: &mut Vec<TransportEvent>) {
        self.encoder.forget();
        for (to, batch) in self.batches.take_all() {
            self.send_batch(to, &[&batch]);
        }
    }

    fn receive(&mut self, now: Time, _registry: &Registry, events: &mut Vec<TransportEvent>) {
        self.more = true;
        for _ in 0..TURN_LETTERS {
            match self.letters.take() {
                Some(Arrival::Letter(letter)) => {
                    (self.waiting).fetch_sub(letter.len() as u64, Ordering::Relaxed);
                    self.take(letter, now, events);
                }
                Some(Arrival::Report(address, fault)) => self.take_report(&address, fault, events),
                None => {
                    self.more = false;
                    break;
                }
            }
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        self.more.then_some(Time(0))
    }
}

#[cfg(test)]
#[path = "custom_tests.rs"]
mod tests;
