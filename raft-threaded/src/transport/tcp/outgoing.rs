//! The outgoing connection to one peer: connecting with backoff, sending, and detecting that the peer is down.

use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_core::{GroupId, NodeId, Span, Time};
use tracing::{debug, info, warn};

use super::address_order::AddressOrder;
use super::backlog::Backlog;
use super::backoff::Backoff;
use super::bundles::ENTRY_BYTES_MAX;
use super::ip_addresses::Addresses;
use super::link_health::{Lossy, Unanswered};
use super::send_queue::Queue;
use super::unsent_limit::UnsentLimit;
use super::who_is::not_a_peer;
use crate::log_limit::LogLimit;
use crate::net::dns::{Found, LOOKUP_PATIENCE};
use crate::net::frame::{Encoded, FrameError, small_frame, take_frame};
use crate::net::security::Security;
use crate::net::socket_options::{give_up, keep_alive, limit_unsent};
use crate::net::stream::Stream;

/// Time limit for looking up a name, and for connecting to one of its addresses after another.
const CONNECT_TIMEOUT: Span = Span(2_000_000_000);
/// The least time for an attempt to connect to one of several addresses.
const ATTEMPT_MIN: Span = Span::from_millis(1_000);
/// Time after which a connection counts as stable.
const SETTLED_AFTER: Span = Span(1_000_000_000);
/// The lifetime from which a connection resets the backoff, unless the peer rejects it. Longer
/// pauses would let an election timeout pass on a link that is cut again and again. A proxy that
/// closes at once reaches it from this round trip on, and then gets at most five attempts a second.
const USEFUL_AFTER: Span = Span::from_millis(100);
/// Idle time before the system starts to send keep-alive probes.
pub(super) const PEER_SILENCE: Duration = Duration::from_secs(10);
/// Interval between these probes.
pub(super) const PEER_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for the acknowledgement of sent data.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(3);
/// Maximum length of the reason with which a peer rejects a connection.
const REFUSAL_BYTES_MAX: u64 = 1 << 10;
/// Number of recent errors that are remembered to avoid repeated log lines: some for each address of a peer.
const TOLD_MAX: usize = 4;

/// A connection to one peer.
#[derive(Debug)]
pub(super) struct Outgoing {
    endpoints: AddressOrder,
    addresses: Addresses,
    /// The address of the current connection or of the latest one.
    address: Option<SocketAddr>,
    token: Token,
    /// The node that has to answer, and the keys to authenticate it.
    guard: (NodeId, Security),
    hello: Bytes,
    state: State,
    backoff: Backoff,
    /// Whether [`Outgoing::is_down_now`] has already reported the peer.
    down_said: bool,
    queue: Queue,
    /// Always empty unless the peer is a host.
    backlog: Backlog,
    /// Recent errors that were logged at a higher level; repetitions are not.
    told: Vec<String>,
    /// Rejections that were logged. A peer can reject one stable connection after another.
    rejections: LogLimit,
    /// Requests without an answer on the current connection.
    unanswered: Unanswered,
    /// The latest error, until a connection shows that its cause is gone. Errors at former addresses do not replace it.
    failure: Option<Failure>,
    lossy: Lossy,
}

/// Why a connection failed.
#[derive(Debug)]
struct Failure {
    reason: String,
    /// Whether it was a rejection. The next connection then only counts once it is stable.
    is_rejection: bool,
}

impl From<&io::Error> for Failure {
    fn from(error: &io::Error) -> Self {
        let text = error.to_string();
        // The number of an error means nothing to most readers.
        let reason = text
            .split_once(" (os error")
            .map_or(&*text, |(reason, _)| reason);
        Self {
            reason: reason.to_string(),
            is_rejection: is_rejection(error),
        }
    }
}

/// Returns whether the peer rejected a connection, or this node the peer. Errors of the system contain no other error.
fn is_rejection(error: &io::Error) -> bool {
    let is_answer = matches!(
        error.kind(),
        ErrorKind::ConnectionRefused | ErrorKind::InvalidData
    );
    is_answer && error.get_ref().is_some()
}

#[derive(Debug)]
enum State {
    /// Not connected; connect at this time.
    Idle(Time),
    /// Waiting, until this time, for the lookup of a name.
    Resolving(Time),
    /// Connecting or connected; the next write shows which.
    Open(Open),
}

#[derive(Debug)]
struct Open {
    stream: Stream<TcpStream>,
    /// The time limit for connecting.
    until: Time,
    /// The time at which connecting and the TLS handshake ended.
    established: Option<Time>,
    /// Whether the connection is stable, so that its next error is logged again.
    settled: bool,
    /// Whether the peer has answered a message since the connection was established.
    answered: bool,
    /// Whether [`Need::Identify`] was returned.
    asked: bool,
    refusal: BytesMut,
    unsent_limit: UnsentLimit,
    /// The error of a write between two flushes. The system reports it only once.
    write_error: Option<io::Error>,
}

/// An action that the connection needs from its owner.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    /// Resolve this name.
    Resolve(String),
    /// Ask for the identity of the node at this address, and call [`Outgoing::found`] if it is the peer. Followers send
    /// each other no messages, so there may never be an answer to one.
    Identify(String),
}

impl Outgoing {
    pub(super) fn new(address: String, token: Token, guard: (NodeId, Security)) -> Self {
        Self {
            endpoints: AddressOrder::new(address),
            addresses: Addresses::default(),
            address: None,
            token,
            guard,
            hello: Bytes::new(),
            state: State::Idle(Time(0)),
            backoff: Backoff::INITIAL,
            down_said: false,
            queue: Queue::default(),
            backlog: Backlog::default(),
            told: Vec::new(),
            rejections: LogLimit::default(),
            unanswered: Unanswered::default(),
            failure: None,
            lossy: Lossy::default(),
        }
    }

    pub(super) const fn token(&self) -> Token {
        self.token
    }

    /// Returns the possible addresses of the peer, the current one first.
    #[cfg(test)]
    pub(super) fn endpoints(&self) -> Vec<&str> {
        self.endpoints.in_turn()
    }

    /// Sets the hello for new connections. If it has changed, it is also sent on the current one.
    pub(super) fn set_hello(&mut self, hello: &[u8]) {
        let hello = small_frame(hello);
        if self.hello == hello {
            return;
        }
        self.hello = hello;
        if self.is_open() {
            self.queue.push_frame(self.hello.clone());
        }
    }

    /// Sets a new address of the peer. Reconnects to it even if another connection is open.
    pub(super) fn move_to(&mut self, first: &str, second: Option<&str>, now: Time) {
        self.set_endpoints(first, second, now);
        if self.endpoints.now() != first {
            self.endpoints.restart();
            self.start_over();
        }
    }

    /// Sets possible addresses of the peer, in addition to those where it was reached before. An open connection to
    /// any of them is kept.
    pub(super) fn set_endpoints(&mut self, first: &str, second: Option<&str>, now: Time) {
        self.note_endpoint(now);
        let kept = self.endpoints.set(first, second);
        self.addresses.keep(self.endpoints.all());
        if !kept {
            self.start_over();
        }
    }

    /// Reconnects as soon as possible.
    fn start_over(&mut self) {
        self.state = State::Idle(Time(0));
        self.backoff = Backoff::INITIAL;
        self.queue.clear();
        self.backlog = Backlog::default();
    }

    /// Ends the backoff because the peer has sent a message: it is running and waits for replies.
    pub(super) fn hurry(&mut self, now: Time) {
        if let State::Idle(at) = &mut self.state {
            *at = now.min(*at);
        }
    }

    /// Records the current address if it accepts connections, because the peer may be found there again.
    fn note_endpoint(&mut self, now: Time) {
        // There may have been no write for a long time.
        self.settle(now);
        if self.is_established() {
            self.endpoints.taken();
        }
    }

    /// Records that the peer has answered a message. If this connection is stable, so longer than a reply takes, the
    /// reply confirms its address.
    pub(super) fn answered(&mut self, now: Time) {
        self.unanswered = Unanswered::default();
        self.settle(now);
        if let State::Open(open) = &mut self.state
            && open.established.is_some()
        {
            open.answered = true;
            if open.settled {
                self.endpoints.answered();
            }
        }
    }

    /// Records that a queued message needs an answer.
    pub(super) const fn ask(&mut self) {
        self.unanswered.queue();
    }

    /// Returns whether the peer has not answered requests for some time.
    pub(super) fn is_unanswered(&self, now: Time) -> bool {
        self.unanswered.lasts(now)
    }

    /// Records that the peer has identified itself at an address.
    pub(super) fn found(&mut self, endpoint: &str, now: Time) {
        if self.endpoints.now() == endpoint {
            self.answered(now);
        }
    }

    /// Returns whether an endpoint has this IP address, as far as it is known.
    pub(super) fn knows(&self, endpoint: &str, ip: IpAddr) -> bool {
        self.addresses.has(endpoint, ip)
    }

    /// Returns the time of the next attempt or timeout, if any.
    pub(super) fn retry_at(&self) -> Option<Time> {
        match &self.state {
            State::Idle(at) | State::Resolving(at) => Some(*at),
            State::Open(open) => match open.established {
                None => Some(open.until),
                Some(_) if open.asked || !self.endpoints.is_unproved() => None,
                Some(since) => Some(since + SETTLED_AFTER),
            },
        }
    }

    /// Returns whether the latest attempt or connection failed.
    pub(super) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(super) const fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// Returns whether queued messages are likely to arrive.
    pub(super) const fn is_established(&self) -> bool {
        self.open_since().is_some()
    }

    const fn open_since(&self) -> Option<Time> {
        match &self.state {
            State::Open(open) => open.established,
            State::Idle(_) | State::Resolving(_) => None,
        }
    }

    /// Returns since when messages reach the peer, and otherwise the latest error, if any.
    pub(super) fn reached_since(&self, now: Time) -> Result<Time, Option<String>> {
        let since = self.open_since();
        let is_stable = |since: &Time| now >= *since + self.lossy.proof(SETTLED_AFTER);
        let reason = self.failure.as_ref().map(|failure| failure.reason.clone());
        since
            .filter(|since| reason.is_none() || is_stable(since))
            .ok_or(reason)
    }

    /// Returns true once when all possible addresses of the peer refuse connections, which means that its process has
    /// ended. A failed network causes other errors.
    pub(super) fn is_down_now(&mut self) -> bool {
        let is_down = !self.down_said
            && !self.is_established()
            && self.addresses.all_refuse(self.endpoints.all());
        self.down_said |= is_down;
        is_down
    }

    /// Queues a frame. Returns false if it was dropped because there is no connection or the queue is full.
    pub(super) fn push(&mut self, frame: Encoded<'_>, bytes_max: u64) -> bool {
        if !self.is_open() || self.queue.bytes() + frame.len() > bytes_max {
            return false;
        }
        self.queue.push(frame);
        true
    }

    /// Queues a frame that is encoded already, like [`Self::push`].
    pub(super) fn push_frame(&mut self, frame: Bytes, bytes_max: u64) -> bool {
        let fits = self.is_open() && self.queue.bytes() + frame.len() as u64 <= bytes_max;
        if fits {
            self.queue.push_frame(frame);
        }
        fits
    }

    /// Queues a pulse for another host.
    pub(super) fn push_pulse(&mut self, frame: Bytes) {
        if self.is_open() {
            self.backlog.push_pulse(&mut self.queue, frame);
        }
    }

    /// Queues another message between hosts, or drops it.
    pub(super) fn push_of_host(&mut self, frame: Bytes, bytes_max: u64) {
        if self.is_open() {
            self.make_room(frame.len() as u64);
            self.backlog.push_of_host(&mut self.queue, frame, bytes_max);
        }
    }

    /// Queues the message of a group for another host, like [`Self::push`].
    pub(super) fn push_of_group(
        &mut self,
        group: GroupId,
        frame: Encoded<'_>,
        bytes_max: u64,
    ) -> bool {
        self.make_room(frame.len());
        self.is_open()
            && self
                .backlog
                .push_of_group(&mut self.queue, group, frame, bytes_max)
    }

    /// Returns the queue if a small message may join a bundle there. On a busy link, messages take turns in the backlog instead.
    #[inline]
    pub(super) fn queue_for_bundle(&mut self) -> Option<&mut Queue> {
        if !self.backlog.lets_pass(&self.queue, ENTRY_BYTES_MAX) {
            self.make_room(ENTRY_BYTES_MAX);
        }
        self.backlog
            .lets_pass(&self.queue, ENTRY_BYTES_MAX)
            .then_some(&mut self.queue)
    }

    /// Writes a full queue before the next flush, so that small messages need no backlog while the link keeps up.
    fn make_room(&mut self, bytes: u64) {
        if self.backlog.is_empty()
            && !self.backlog.lets_pass(&self.queue, bytes)
            && let State::Open(open) = &mut self.state
            && open.established.is_some()
            && open.write_error.is_none()
        {
            let error = self.queue.write_to(&mut open.stream).err();
            open.write_error = error.filter(|error| error.kind() != ErrorKind::WouldBlock);
        }
    }

    /// Adjusts how much unsent data the kernel accepts.
    pub(super) fn limit_unsent(&mut self, now: Time) {
        if let State::Open(open) = &mut self.state
            && let Some(bytes) = open.unsent_limit.update(self.queue.written(), now)
            && let Err(error) = limit_unsent(open.stream.socket(), bytes)
        {
            // The connection also works without the limit.
            debug!(peer = self.endpoints.now(), %error, "cannot limit unsent data");
        }
    }

    /// Connects if the backoff is over, or gives up an attempt that takes too long.
    ///
    /// A name is looked up for each attempt. If it has known addresses, the attempt waits only
    /// briefly for the result: a silent name server must not disconnect the members.
    pub(super) fn dial(&mut self, now: Time, registry: &Registry) -> Need {
        if self.retry_at().is_none_or(|at| now < at) {
            return Need::Nothing;
        }
        if let State::Open(open) = &mut self.state
            && open.established.is_some()
        {
            open.asked = true;
            return Need::Identify(self.endpoints.now().to_string());
        }
        let endpoint = self.endpoints.now().to_string();
        let has_address = self.addresses.count(&endpoint) > 0;
        match self.state {
            State::Idle(_) => {}
            State::Resolving(_) if has_address => {
                self.connect(now, registry);
                return Need::Nothing;
            }
            State::Resolving(_) => {
                let silent = "the name server does not answer";
                self.fail(&io::Error::new(ErrorKind::TimedOut, silent), now, registry);
                return Need::Nothing;
            }
            State::Open(_) => {
                self.fail(&ErrorKind::TimedOut.into(), now, registry);
                return Need::Nothing;
            }
        }
        let must_look_up = self.addresses.begin_lookup(&endpoint);
        if must_look_up && has_address {
            self.state = State::Resolving(now + LOOKUP_PATIENCE);
        } else {
            self.connect(now, registry);
        }
        if must_look_up {
            Need::Resolve(endpoint)
        } else {
            Need::Nothing
        }
    }

    /// Continues after a name was looked up.
    pub(super) fn resolved(&mut self, name: &str, found: &Found, now: Time, registry: &Registry) {
        let has_moved = self.addresses.end_lookup(name, found);
        if self.endpoints.now() != name {
            return;
        }
        let has_address = self.addresses.count(name) > 0;
        if !has_address {
            let (node, security) = &self.guard;
            security.forget_peer(*node);
        }
        if self.is_established() {
            return;
        }

        let must_restart = has_moved || matches!(self.state, State::Resolving(_));
        if let Err(error) = found {
            let error = io::Error::other(error.clone());
            if must_restart && !has_address {
                self.address = None;
                return self.fail(&error, now, registry);
            }
            self.tell(&error, now);
        }
        if must_restart {
            self.close(registry);
            self.connect(now, registry);
        }
    }

    /// Connects to the current address, or waits for it.
    fn connect(&mut self, now: Time, registry: &Registry) {
        let endpoint = self.endpoints.now();
        self.address = self.addresses.now(endpoint);
        let Some(address) = self.address else {
            self.state = State::Resolving(now + CONNECT_TIMEOUT);
            return;
        };
        // An address that does not answer leaves time for the others. A distant peer needs some for the TLS handshake.
        let count = u64::try_from(self.addresses.count(endpoint)).unwrap_or(u64::MAX);
        let until = now + Span(CONNECT_TIMEOUT.0 / count.max(1)).max(ATTEMPT_MIN);
        let connected = TcpStream::connect(address);
        let opened = connected.and_then(|mut stream| {
            // Detect a peer that stops acknowledging data long before the kernel's default timeout.
            give_up(&stream, UNACKNOWLEDGED_MAX)?;
            // Detect a peer that disappeared while the connection was idle.
            keep_alive(&stream, PEER_SILENCE, PEER_INTERVAL)?;
            let interest = Interest::READABLE | Interest::WRITABLE;
            registry.register(&mut stream, self.token, interest)?;
            let (node, security) = &self.guard;
            security.dial(stream, *node, address)
        });
        match opened {
            Ok(stream) => {
                self.queue.push_frame(self.hello.clone());
                self.state = State::Open(Open {
                    stream,
                    until,
                    established: None,
                    settled: false,
                    answered: false,
                    asked: false,
                    refusal: BytesMut::new(),
                    unsent_limit: UnsentLimit::default(),
                    write_error: None,
                });
            }
            Err(error) => self.fail(&error, now, registry),
        }
    }

    /// Writes as much as the socket accepts. Returns false if the connection ended.
    pub(super) fn flush(&mut self, now: Time, registry: &Registry) -> bool {
        self.settle(now);
        self.unanswered.send(now);
        match self.write(now) {
            Ok(()) => true,
            Err(error) if error.kind() == ErrorKind::WouldBlock => true,
            Err(error) => {
                self.fail(&error, now, registry);
                false
            }
        }
    }

    /// Marks the connection as stable after some time. Rejected connections end earlier.
    fn settle(&mut self, now: Time) {
        if let State::Open(open) = &mut self.state
            && let Some(since) = open.established
            && !open.settled
            && now >= since + self.lossy.proof(SETTLED_AFTER)
        {
            open.settled = true;
            self.failure = None;
            self.endpoints.lasted();
            self.backoff = Backoff::INITIAL;
            if !core::mem::take(&mut self.told).is_empty() {
                info!(peer = self.endpoints.now(), "connected");
            }
        }
    }

    fn write(&mut self, now: Time) -> io::Result<()> {
        let State::Open(open) = &mut self.state else {
            return Ok(());
        };
        if let Some(error) = open.write_error.take() {
            return Err(error);
        }
        let stream = &mut open.stream;
        if open.established.is_none() {
            // While the socket is connecting it has neither an address nor an error.
            if let Some(error) = stream.socket().take_error()? {
                return Err(error);
            }
            match stream.socket().peer_addr() {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::NotConnected => return Ok(()),
                Err(error) => return Err(error),
            }
            stream.socket().set_nodelay(true)?;
            if stream.is_shaking_hands() {
                return stream.flush();
            }
            open.established = Some(now);
            self.failure.take_if(|failure| !failure.is_rejection);
            self.down_said = false;
            if let Some(address) = self.address {
                self.addresses.accepted(address);
            }
        }
        self.queue.write_to(stream)?;
        while !self.backlog.is_empty() {
            self.backlog.refill(&mut self.queue);
            self.queue.write_to(stream)?;
        }
        stream.flush()
    }

    /// Reads after the connection became readable: the peer has rejected or closed it. Returns false if it ended.
    pub(super) fn read(&mut self, now: Time, registry: &Registry) -> bool {
        let State::Open(open) = &mut self.state else {
            return true;
        };
        let mut chunk = [0; 512];
        let error = loop {
            match open.stream.try_read(&mut chunk) {
                Ok(None) => return true,
                Ok(Some(0)) => break ErrorKind::ConnectionReset.into(),
                Ok(Some(count)) => {
                    open.refusal.extend_from_slice(&chunk[..count]);
                    match take_frame(&mut open.refusal, REFUSAL_BYTES_MAX) {
                        Ok(None) => {}
                        Ok(Some(sentence)) => {
                            let sentence = String::from_utf8_lossy(&sentence).into_owned();
                            break io::Error::new(ErrorKind::ConnectionRefused, sentence);
                        }
                        // The first bytes of another protocol are no sensible length.
                        Err(FrameError::TooLong { .. }) => {
                            break io::Error::new(ErrorKind::InvalidData, not_a_peer());
                        }
                        Err(error @ FrameError::Checksum { .. }) => {
                            break io::Error::new(ErrorKind::InvalidData, error);
                        }
                    }
                }
                Err(error) if error.kind() == ErrorKind::NotConnected => return true,
                Err(error) => break error,
            }
        };
        self.fail(&error, now, registry);
        false
    }

    /// Logs an error, with a lower level if it was logged recently.
    fn tell(&mut self, error: &io::Error, now: Time) {
        let sentence = error.to_string();
        let is_known = self.endpoints.is_former()
            || self.told.contains(&sentence)
            || (is_rejection(error) && !self.rejections.allows(None, sentence.clone(), now));
        if is_known {
            debug!(peer = self.endpoints.now(), %error, "still not connected");
        } else {
            warn!(peer = self.endpoints.now(), %error, "not connected; trying again");
            self.told.truncate(TOLD_MAX - 1);
            self.told.insert(0, sentence);
        }
    }

    /// Ends an attempt or a connection, and decides where and when to connect next.
    fn fail(&mut self, error: &io::Error, now: Time, registry: &Registry) {
        // There may have been no write for a long time.
        self.settle(now);
        let open_since = self.open_since();
        if !is_rejection(error) && open_since.is_some_and(|since| now >= since + USEFUL_AFTER) {
            self.backoff = Backoff::INITIAL;
        }
        let lossy = self.lossy.ended(open_since, error, now);
        let error = lossy.as_ref().unwrap_or(error);
        if let Some(address) = self.address {
            self.addresses.failed(address, error);
        }
        self.tell(error, now);
        if !self.endpoints.is_former() || self.failure.is_none() {
            self.failure = Some(Failure::from(error));
        }
        // Where the peer has answered, it is probably still found. An early answer may be that to a
        // message of the connection before, but then the next connection gets none. A path that
        // drops large packets still carries the answers to small ones.
        let has_answered =
            lossy.is_none() && matches!(&self.state, State::Open(open) if open.answered);
        self.close(registry);
        if !has_answered {
            if self.addresses.next(self.endpoints.now()) {
                self.state = State::Idle(now);
                return;
            }
            self.endpoints.next();
        }
        self.state = State::Idle(now + self.backoff.next());
    }

    /// Closes the connection, if there is one, and drops the queue.
    fn close(&mut self, registry: &Registry) {
        if let State::Open(Open { stream, .. }) = &mut self.state {
            let _ = registry.deregister(stream.socket_mut());
        }
        self.unanswered = Unanswered::default();
        self.queue.clear();
        self.backlog = Backlog::default();
    }
}

#[cfg(test)]
#[path = "outgoing_tests.rs"]
mod tests;
