//! Custom transports: the program provides a way to send bytes to an address, for example HTTP or a message queue.
//!
//! The transport carries *letters*: each is a message together with the sender's address for
//! replies, so a new node needs to know no addresses. A letter between hosts has a
//! [batch](super::batches) of messages.
//!
//! Invariant: the transport need not understand letters, and may lose, repeat or reorder them.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mio::Registry;
use raft_core::collections::{IdMap, VecMap};
use raft_core::{Configuration, Identity, Member, Refusal, Time, codec};
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use super::batches::{self, Batches};
use super::handshake::{HOSTS, Hello, HelloError, Introduction, decode, encode, peer_of};
use super::tcp::who_is::AskError;
use super::{
    Inquiry, LARGEST_WAITING, PeerTransport, RECEIVED_BYTES_MAX, REPORT_BYTES_MAX, TransportEvent,
};
use crate::base::channel::{self, Sender};
use crate::base::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::base::log_limit::LogLimit;
use crate::base::mutex::lock;
use crate::net::frame::{Encoder, small_frame, take_frame};

/// Capacity of a server's mailbox, in letters.
const LETTERS_WAITING: usize = 4_096;
/// Maximum number of letters that are processed in one round.
const TURN_LETTERS: usize = 256;
/// Capacity of the queue of identity requests.
const QUESTIONS_WAITING: usize = 64;
/// Maximum length of a letter's head.
const HEAD_BYTES_MAX: u64 = 4 << 10;
/// Maximum number of non-members whose addresses are kept.
const GUESTS_MAX: usize = 64;
/// Interval at which an unanswered identity request is repeated.
const QUESTION_INTERVAL: Duration = Duration::from_millis(200);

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

/// A report of the transport about an address, from the weaker claim to the stronger one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Unreachable,
    Down,
}

/// The start of a letter.
#[derive(Debug, Serialize, Deserialize)]
enum Head {
    /// A message follows; replies go to this address.
    Message(String),
    /// A request for the identity of the receiver, with an id and the address for the answer.
    WhoAreYou(u64, String),
    /// The answer to such a request, with its id.
    Here(u64, Introduction),
    /// A batch of messages from one host to another follows.
    Batch(Hello),
}

/// The addresses of a member.
#[derive(Debug, Default)]
struct Addresses {
    configured: Option<String>,
    told: Option<String>,
    /// The reports about these addresses since the last letter of the member.
    faults: VecMap<String, Fault>,
}

impl Addresses {
    /// Returns the distinct addresses. Either may be outdated.
    fn all(&self) -> impl Iterator<Item = &String> {
        let configured = self.configured.as_ref();
        let told = self.told.as_ref().filter(|told| Some(*told) != configured);
        configured.into_iter().chain(told)
    }

    /// Notes a report. Returns the fault of the member if the address is one of its own, and all of
    /// them have failed: an outdated address fails while the member is healthy.
    fn report(&mut self, address: &str, fault: Fault) -> Option<Fault> {
        let address = self.all().find(|own| *own == address)?.clone();
        let mut faults = core::mem::take(&mut self.faults);
        faults.retain(|reported, _| self.all().any(|own| own == reported));
        faults.insert(address, fault);
        self.faults = faults;
        // An address without a report gives `None`, which is the least value.
        self.all().map(|own| self.faults.get(own).copied()).min()?
    }
}

/// Adapts the application's [`Transport`] to [`PeerTransport`].
pub(crate) struct CustomTransport {
    own: Introduction,
    /// The address of this node in the configuration.
    address: String,
    addresses: VecMap<Member, Addresses>,
    /// The frame that follows the identity in answers, or nothing.
    report: Bytes,
    transport: Box<dyn Transport>,
    letters: Inbox<Arrival>,
    /// The number of bytes in `letters`.
    waiting: Arc<AtomicU64>,
    asked: Inbox<(String, u64)>,
    questions: Questions,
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
        let (asks, asked) = inbox(QUESTIONS_WAITING, wakeup);
        let waiting = Arc::new(AtomicU64::new(0));
        let mailbox = Mailbox {
            letters: outlet,
            letter_bytes_max,
            waiting: Arc::clone(&waiting),
        };
        Ok(Self {
            own,
            address: String::new(),
            addresses: VecMap::new(),
            report: Bytes::new(),
            transport: Box::new(connect(mailbox)?),
            letters,
            waiting,
            asked,
            questions: Questions {
                asks,
                open: Arc::new(Open {
                    last: AtomicU64::new(getrandom::u64().map_err(io::Error::other)?),
                    waiting: Mutex::default(),
                }),
            },
            encoder: Encoder::default(),
            batches: Batches::default(),
            refusals: LogLimit::default(),
            more: false,
        })
    }

    fn is_host(&self) -> bool {
        self.own.identity.group == HOSTS
    }

    fn take(
        &mut self,
        letter: Bytes,
        now: Time,
        events: &mut Vec<TransportEvent>,
    ) -> Result<(), String> {
        let mut letter = BytesMut::from(letter);
        let mut next = |limit| match take_frame(&mut letter, limit) {
            Ok(frame) => frame.ok_or_else(|| "truncated letter".to_string()),
            Err(error) => Err(error.to_string()),
        };
        let head = decode(&next(HEAD_BYTES_MAX)?);
        let (head, versions) = head.map_err(|error| error.to_string())?;
        match head {
            Head::Message(_) if self.is_host() => {
                let error = "expected a message of a host, found one of a server";
                self.refuse(Refusal::Foreign, error.to_string(), now, events);
            }
            Head::Batch(hello) => self.take_batch(hello, letter, now, events),
            Head::Message(answer_to) => {
                let message = next(RECEIVED_BYTES_MAX)?;
                let envelope = codec::decode_envelope(&message).map_err(|e| e.to_string())?;
                self.told(envelope.from.member, answer_to);
                events.push(TransportEvent::Received(Box::new(envelope)));
            }
            Head::WhoAreYou(question, answer_to) => {
                let answer = self.letter_of(&Head::Here(question, self.own));
                self.transport
                    .send(&answer_to, [answer, self.report.clone()].concat().into());
            }
            Head::Here(question, who) => {
                let who = Introduction { versions, ..who };
                let report = next(REPORT_BYTES_MAX).ok().map(Vec::from);
                self.questions.answered(question, Answer { who, report });
            }
        }
        Ok(())
    }

    /// Passes on the messages of another host, after the checks of a TCP connection.
    fn take_batch(
        &mut self,
        hello: Hello,
        batch: BytesMut,
        now: Time,
        events: &mut Vec<TransportEvent>,
    ) {
        if let Err(error) = hello.check(self.own.identity) {
            let refusal = match error {
                HelloError::Cluster { .. } => Refusal::Foreign,
                HelloError::Misaddressed { .. } => Refusal::Misaddressed,
                HelloError::Outdated { .. } => Refusal::Outdated,
                HelloError::NotAPeer
                | HelloError::Encrypted
                | HelloError::Version { .. }
                | HelloError::Malformed(_)
                | HelloError::NoCluster => Refusal::Malformed,
            };
            return self.refuse(refusal, error.to_string(), now, events);
        }
        self.told(hello.from.member, hello.address);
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
        for (member, known) in self.addresses.iter_mut() {
            match known.report(address, fault) {
                Some(Fault::Unreachable) => events.push(TransportEvent::Unreachable(*member)),
                Some(Fault::Down) => events.push(TransportEvent::Down(*member)),
                None => {}
            }
        }
    }

    /// Sends a batch of messages to another host.
    fn send_batch(&mut self, to: Member, batch: &[&[u8]]) {
        let head = self.letter_of(&Head::Batch(Hello {
            from: self.own.identity,
            boot: self.own.boot,
            to,
            address: self.address.clone(),
        }));
        let letter = Bytes::from([&[&head[..]], batch].concat().concat());
        for address in self.addresses.get(&to).into_iter().flat_map(Addresses::all) {
            self.transport.send(address, letter.clone());
        }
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

    /// Returns the start of a letter, which also contains the versions that this program knows.
    fn letter_of(&self, head: &Head) -> Bytes {
        small_frame(&encode(&(head, self.own.versions)))
    }

    /// Notes that a node is alive, and stores the address for replies to it.
    fn told(&mut self, member: Member, address: String) {
        if let Some(known) = self.addresses.get_mut(&member) {
            known.faults.clear();
        }
        if address.is_empty() {
            return;
        }
        let guests = self.addresses.values().filter(|p| p.configured.is_none());
        if guests.count() >= GUESTS_MAX && !self.addresses.contains_key(&member) {
            self.addresses.retain(|_, known| known.configured.is_some());
        }
        self.addresses.get_or_default(member).told = Some(address);
    }

    /// Returns the possible addresses of a member: the one in the configuration and the one that the member last
    /// sent. Either may be outdated.
    fn addresses(&self, member: Member) -> impl Iterator<Item = &String> {
        let known = self.addresses.get(&peer_of(&self.own.identity, member));
        known.into_iter().flat_map(Addresses::all)
    }
}

impl PeerTransport for CustomTransport {
    fn set_members(&mut self, configuration: &Configuration, _now: Time) {
        let own = configuration.addresses.get(&self.own.identity.member);
        self.address = own.cloned().unwrap_or_default();
        for known in self.addresses.values_mut() {
            known.configured = None;
        }
        for (member, address) in &configuration.addresses {
            self.addresses.get_or_default(*member).configured = Some(address.clone());
        }
    }

    fn set_identity(&mut self, identity: Identity, _now: Time, _registry: &Registry) {
        self.own.identity = identity;
    }

    fn set_report(&mut self, report: Vec<u8>) {
        self.report = small_frame(&report);
    }

    fn identity(&self) -> Identity {
        self.own.identity
    }

    fn reaches(&self, member: Member) -> bool {
        self.addresses(member).next().is_some()
    }

    fn send(&mut self, envelope: Box<raft_core::Envelope>, events: &mut Vec<TransportEvent>) {
        let to = envelope.to;
        if self.is_host() {
            let mut head = BytesMut::new();
            let message = self.encoder.encode(&envelope);
            message.put_head(&mut head);
            let bulk = message.bulk;
            return self.send_in_batch(peer_of(&self.own.identity, to), &head, &bulk);
        }
        let addresses: Vec<String> = self.addresses(to).cloned().collect();
        if addresses.is_empty() {
            events.push(TransportEvent::Unreachable(to));
            return;
        }
        let mut letter = BytesMut::from(self.letter_of(&Head::Message(self.address.clone())));
        let message = self.encoder.encode(&envelope);
        message.put_head(&mut letter);
        letter.extend_from_slice(&message.bulk);
        let letter = letter.freeze();
        for address in &addresses {
            self.transport.send(address, letter.clone());
        }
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
        while let Some((address, question)) = self.asked.take() {
            let ask = self.letter_of(&Head::WhoAreYou(question, self.address.clone()));
            self.transport.send(&address, ask);
        }
        self.more = true;
        for _ in 0..TURN_LETTERS {
            let letter = match self.letters.take() {
                Some(Arrival::Letter(letter)) => letter,
                Some(Arrival::Report(address, fault)) => {
                    self.take_report(&address, fault, events);
                    continue;
                }
                None => {
                    self.more = false;
                    break;
                }
            };
            (self.waiting).fetch_sub(letter.len() as u64, Ordering::Relaxed);
            if let Err(error) = self.take(letter, now, events) {
                debug!(%error, "discarded an invalid letter");
            }
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        self.more.then_some(Time(0))
    }

    fn inquiry(&self) -> Box<dyn Inquiry> {
        Box::new(self.questions.clone())
    }
}

/// Asks for identities by letter. The caller waits on another thread.
#[derive(Clone)]
struct Questions {
    asks: Outlet<(String, u64)>,
    open: Arc<Open>,
}

/// The requests that are not answered yet.
struct Open {
    /// Starts at a random number, so that a late answer to an earlier process matches no request.
    last: AtomicU64,
    waiting: Mutex<IdMap<u64, Sender<Answer>>>,
}

struct Answer {
    who: Introduction,
    report: Option<Vec<u8>>,
}

impl Questions {
    fn answered(&self, question: u64, answer: Answer) {
        if let Some(waits) = lock(&self.open.waiting).remove(&question) {
            // The caller may have given up.
            let _ = waits.try_send(answer);
        }
    }

    fn ask(&self, address: &str, timeout: Duration) -> Result<Answer, AskError> {
        let question = self.open.last.fetch_add(1, Ordering::Relaxed);
        let (answers, answered) = channel::bounded(1);
        lock(&self.open.waiting).insert(question, answers);
        let mut answer = Err(AskError::Io(ErrorKind::TimedOut.into()));
        // Repeat the request, because letters may be lost.
        for _ in 0..timeout.as_millis().div_ceil(QUESTION_INTERVAL.as_millis()) {
            let _ = self.asks.put((address.to_string(), question));
            self.asks.notify();
            if let Ok(who) = answered.recv_timeout(QUESTION_INTERVAL) {
                answer = Ok(who);
                break;
            }
        }
        lock(&self.open.waiting).remove(&question);
        answer
    }
}

impl Inquiry for Questions {
    fn who_is(&self, address: &str, timeout: Duration) -> Result<Introduction, AskError> {
        Ok(self.ask(address, timeout)?.who)
    }

    fn report_of(&self, address: &str, timeout: Duration) -> Result<Option<Vec<u8>>, AskError> {
        Ok(self.ask(address, timeout)?.report)
    }
}

#[cfg(test)]
#[path = "custom_tests.rs"]
mod tests;
