//! The TCP transport, which runs on the driving thread.
//!
//! Each of the [`peers`] has an [`outgoing`] connection for sending, and an [`incoming`] one for receiving. Between hosts, a
//! [`backlog`] shares the connection among the groups. Large messages are sent in [`fragments`], and small ones in [`bundles`].
//! Between servers, a [`heartbeat_repeater`] covers the time that a large message takes.

mod address_order;
mod backlog;
mod backoff;
mod bundles;
mod copied_store;
mod fragments;
pub(crate) mod heartbeat_repeater;
mod incoming;
mod ip_addresses;
mod link_health;
mod outgoing;
mod peers;
pub(crate) mod rejections;
mod send_queue;
pub(crate) mod tls_probe;
mod unsent_limit;
pub(crate) mod who_is;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mio::event::Event;
use mio::{Interest, Registry, Token};
use raft_core::collections::sort;
use raft_core::{Body, Configuration, Envelope, Identity, Member, NodeId, Refusal, Span, Time};
use tracing::field::display;
use tracing::{debug, info, warn};

use self::bundles::{SpareEnvelopes, suits_bundle};
use self::copied_store::{CopiedStores, Origin, copy_of};
use self::heartbeat_repeater::Timing;
use self::incoming::{Incoming, IncomingError, Turn, hosts};
use self::outgoing::{Need, Outgoing, PEER_INTERVAL, PEER_SILENCE};
use self::peers::Peers;
use self::rejections::{Rejected, refusal};
use self::who_is::AskOverTcp;
use super::handshake::{HOSTS, HelloError, Introduction, OPAQUE, peer_of};
use super::{Contact, Inquiry, LARGEST_WAITING, PeerTransport, RECEIVED_BYTES_MAX, TransportEvent};
use crate::address::{InvalidAddress, parse_member_address};
use crate::log_limit::LogLimit;
use crate::net::dns::{Found, Names};
use crate::net::frame::{Encoder, small_frame};
use crate::net::listener::Listener;
use crate::net::security::Security;
use crate::net::socket_options::keep_alive;

/// Maximum number of accepted connections. A cluster needs one for each peer.
const INCOMING_MAX: usize = 256;

/// Size of the read buffer.
const READ_BYTES: usize = 256 << 10;
/// Time within which a running peer connects to this node, if it has the right address.
const CONNECTS_WITHIN: Span = Span::from_millis(3_000);
/// Time after which members that look for an earlier store of this node have given up. They connect every second.
const WANTED_FOR: Span = Span::from_millis(5_000);
/// Time limit for the hello of a dialer.
const HELLO_TIMEOUT: Span = Span(5_000_000_000);

/// All connections to and from peers.
#[derive(Debug)]
pub(crate) struct Tcp {
    listener: Listener,
    listener_token: Token,
    tokens: Tokens,
    /// The length limit of opaque messages.
    frame_bytes_max: u64,
    queue_bytes_max: u64,
    security: Security,
    peers: Peers,
    incoming: BTreeMap<Token, Incoming>,
    /// Accepted connections that may have more data to read.
    ready: BTreeSet<Token>,
    unsent: BTreeSet<Member>,
    refusals: LogLimit,
    rejected: Rejected,
    copied_stores: CopiedStores,
    encoder: Encoder,
    spares: SpareEnvelopes,
    /// The read buffer, shared by all connections.
    scratch: Vec<u8>,
    /// When a member last looked for an earlier store of this node.
    wanted_at: Option<Time>,
    /// The frame that follows the identity in answers.
    report: Option<Bytes>,
    /// Whether accepting a connection failed and has to be retried.
    accept_again: bool,
    /// Set if heartbeats are repeated. Hosts do without that: their pulses pass between fragments.
    timing: Option<Timing>,
}

/// A generator of poller tokens.
#[derive(Debug)]
struct Tokens {
    range: core::ops::Range<usize>,
    next: usize,
}

impl Tokens {
    const fn take(&mut self) -> Token {
        let token = Token(self.next);
        self.next += 1;
        if self.next >= self.range.end {
            // By the time a token is reused, its earlier connection is long closed: more than 10⁹ connections lie
            // between.
            self.next = self.range.start;
        }
        token
    }
}

impl Tcp {
    /// Takes ownership of a listener. `tokens` are the poller tokens for it and its connections.
    pub(crate) fn new(
        own: Introduction,
        (mut listener, security): (Listener, Security),
        tokens: core::ops::Range<usize>,
        frame_bytes_max: u64,
        registry: &Registry,
    ) -> std::io::Result<Self> {
        let listener_token = Token(tokens.start);
        let port = listener.local_addr()?.port();
        registry.register(&mut *listener, listener_token, Interest::READABLE)?;
        Ok(Self {
            listener,
            listener_token,
            tokens: Tokens {
                next: tokens.start + 1,
                range: tokens.start + 1..tokens.end,
            },
            frame_bytes_max,
            queue_bytes_max: LARGEST_WAITING * frame_bytes_max,
            peers: Peers::new(own, port, security.clone()),
            security,
            incoming: BTreeMap::new(),
            ready: BTreeSet::new(),
            unsent: BTreeSet::new(),
            refusals: LogLimit::default(),
            rejected: Rejected::default(),
            copied_stores: CopiedStores::default(),
            encoder: Encoder::default(),
            spares: SpareEnvelopes::default(),
            scratch: vec![0; READ_BYTES],
            wanted_at: None,
            report: None,
            accept_again: false,
            timing: None,
        })
    }

    fn is_host(&self) -> bool {
        self.peers.own().identity.group == HOSTS
    }

    fn peer_of(&self, member: Member) -> Member {
        peer_of(&self.peers.own().identity, member)
    }

    /// Announces to peers that they may send opaque messages.
    pub(crate) fn take_opaque(&mut self) {
        self.peers.take_opaque();
    }

    /// Turns on the [`heartbeat_repeater`] of each connection.
    pub(crate) const fn repeat_heartbeats(&mut self, timing: Timing) {
        self.timing = Some(timing);
    }
}

impl PeerTransport for Tcp {
    fn owns(&self, token: Token) -> bool {
        token == self.listener_token || self.tokens.range.contains(&token.0)
    }

    fn set_members(&mut self, configuration: &Configuration, now: Time) {
        let tokens = &mut self.tokens;
        self.peers.set_members(configuration, now, || tokens.take());
        // If this node's own address has changed, connected peers are told immediately.
        self.unsent.extend(self.peers.listening());
    }

    fn set_identity(&mut self, identity: Identity, now: Time, registry: &Registry) {
        if self.peers.own().identity.member != identity.member {
            for token in self.incoming.keys().copied().collect::<Vec<_>>() {
                self.end(token, &IncomingError::Closed, now, registry);
            }
        }
        self.peers.set_identity(identity);
    }

    fn set_report(&mut self, report: Bytes) {
        self.report = Some(small_frame(&report));
    }

    fn identity(&self) -> Identity {
        self.peers.own().identity
    }

    fn reaches(&self, member: Member) -> bool {
        self.peers
            .get(self.peer_of(member))
            .is_some_and(Outgoing::is_established)
    }

    fn contact(&self, member: Member, now: Time) -> Contact {
        let member = self.peer_of(member);
        if let Some(found) = self.copied_stores.of(member, now) {
            return Contact::TwoProcesses(hosts(&found));
        }
        let Some(peer) = self.peers.get(member) else {
            return Contact::Unreachable(Some("its address is not known".to_string()));
        };
        let since = match peer.reached_since(now) {
            Ok(since) => since,
            Err(reason) => return Contact::Unreachable(reason),
        };
        if peer.is_unanswered(now) {
            return Contact::Unanswered;
        }
        let incoming = self.incoming.values();
        let from = incoming.filter(|incoming| incoming.from == Some(member));
        match from.map(|incoming| incoming.heard).max() {
            Some(heard) => Contact::Heard(heard),
            None if now < since + CONNECTS_WITHIN => Contact::Open,
            None => {
                let fits = |machine| self.peers.fits(member, (Some(machine), 0))[0];
                let why = self.rejected.last(fits, now);
                why.map_or(Contact::Unheard, Contact::Rejected)
            }
        }
    }

    fn say_goodbye(&mut self) {
        self.peers.stop();
        self.unsent.extend(self.peers.listening());
    }

    fn is_stopping(&self, node: NodeId) -> bool {
        self.peers.is_stopping(node)
    }

    fn is_wanted(&self, now: Time) -> bool {
        self.wanted_at.is_some_and(|at| now < at + WANTED_FOR)
    }

    fn send(&mut self, envelope: Box<Envelope>, events: &mut Vec<TransportEvent>) {
        let to = self.peer_of(envelope.to);
        let is_host = self.is_host();
        let Some(peer) = self.peers.addressed(to) else {
            return;
        };
        if !peer.is_open() {
            events.push(TransportEvent::Unreachable(envelope.to));
            return;
        }
        if is_host
            && suits_bundle(&envelope.body)
            && let Some(queue) = peer.queue_for_bundle()
        {
            // Each flush closes the bundle.
            if queue.push_bundled(&envelope) {
                self.unsent.insert(to);
            }
            return self.spares.keep(envelope);
        }
        let frame = self.encoder.encode(&envelope);
        // An entry may be from a time, or from a leader, with a higher `command_bytes_max`.
        self.queue_bytes_max = self.queue_bytes_max.max(LARGEST_WAITING * frame.len());
        let is_queued = if is_host {
            peer.push_of_group(envelope.from.group, frame, self.queue_bytes_max)
        } else {
            peer.push(frame, self.queue_bytes_max)
        };
        if is_queued {
            // Other requests are answered late, or only sometimes: a new leader holds reads back until it commits an entry.
            if let Body::ForwardProposals { .. } = envelope.body {
                peer.ask();
            }
            self.unsent.insert(to);
        } else {
            events.push(TransportEvent::Unreachable(envelope.to));
        }
    }

    fn send_opaque(&mut self, to: Member, message: &[u8]) -> bool {
        let takes = |from: &Incoming| from.from == Some(to) && from.situation.takes_opaque;
        let fits = (OPAQUE.len() + message.len()) as u64 <= self.frame_bytes_max;
        if !fits || !self.incoming.values().any(takes) {
            return false;
        }
        self.unsent.insert(to);
        let frame = small_frame(&[&OPAQUE, message].concat());
        // The rest of the queue is reserved for consensus.
        let bytes_max = self.queue_bytes_max / 2;
        let peer = self.peers.addressed(to);
        peer.is_some_and(|peer| peer.push_frame(frame, bytes_max))
    }

    fn send_pulse(&mut self, to: Member, pulse: &[u8]) {
        if let Some(peer) = self.peers.addressed(to) {
            peer.push_pulse(small_frame(&[&OPAQUE, pulse].concat()));
            self.unsent.insert(to);
        }
    }

    fn send_to_host(&mut self, to: Member, message: &[u8]) {
        if let Some(peer) = self.peers.addressed(to) {
            peer.push_of_host(
                small_frame(&[&OPAQUE, message].concat()),
                self.queue_bytes_max,
            );
            self.unsent.insert(to);
        }
    }

    fn flush(&mut self, now: Time, registry: &Registry, events: &mut Vec<TransportEvent>) {
        self.encoder.forget();
        for member in core::mem::take(&mut self.unsent) {
            let Some(peer) = self.peers.get_mut(member) else {
                continue;
            };
            peer.limit_unsent(now);
            if !peer.flush(now, registry) {
                events.push(TransportEvent::Unreachable(member));
            }
        }
    }

    fn tick(&mut self, now: Time, registry: &Registry, events: &mut Vec<TransportEvent>) {
        if self.accept_again {
            self.accept(now, registry);
        }
        let strangers = self.incoming.iter().filter(|(_, i)| i.from.is_none());
        let silent = strangers.filter(|(_, i)| now >= i.since + HELLO_TIMEOUT);
        let silent: Vec<Token> = silent.map(|(token, _)| *token).collect();
        for token in silent {
            self.end(token, &IncomingError::Silent, now, registry);
        }
        let incoming = &self.incoming;
        let speaking = |member| incoming.values().any(|i| i.from == Some(member));
        self.peers.forget_guests(now, speaking);
        for (member, peer) in self.peers.connections_mut() {
            match peer.dial(now, registry) {
                Need::Nothing => {}
                Need::Resolve(name) => events.push(TransportEvent::Resolve(member, name)),
                Need::Identify(at) => events.push(TransportEvent::Identify(member, at)),
            }
            // Received messages are processed first. A peer that still sends is not down, even if its address refuses
            // connections.
            if !peer.is_established() && !speaking(member) && peer.is_down_now() {
                events.push(TransportEvent::Down(member));
            }
        }
    }

    fn resolved(
        &mut self,
        (member, name): (Member, &str),
        addresses: &Found,
        now: Time,
        registry: &Registry,
    ) {
        if let Some(peer) = self.peers.get_mut(member) {
            peer.resolved(name, addresses, now, registry);
        }
    }

    fn found(&mut self, member: Member, address: &str, now: Time) {
        if let Some(peer) = self.peers.get_mut(member) {
            peer.found(address, now);
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        let dials = self.peers.connections().filter_map(Outgoing::retry_at);
        let reads = (!self.ready.is_empty()).then_some(Time(0));
        dials.chain(reads).min()
    }

    fn on_ready(
        &mut self,
        event: &Event,
        now: Time,
        registry: &Registry,
        events: &mut Vec<TransportEvent>,
    ) {
        let token = event.token();
        if token == self.listener_token {
            self.accept(now, registry);
        } else if let Some(incoming) = self.incoming.get_mut(&token) {
            incoming.ending |= event.is_read_closed() || event.is_error();
            self.ready.insert(token);
        } else if let Some((member, peer)) = self.peers.by_token(token) {
            // TLS may need received data before it can continue to write.
            let alive =
                (!event.is_readable() || peer.read(now, registry)) && peer.flush(now, registry);
            if !alive {
                events.push(TransportEvent::Unreachable(member));
            }
        }
    }

    fn receive(&mut self, now: Time, registry: &Registry, events: &mut Vec<TransportEvent>) {
        for token in core::mem::take(&mut self.ready) {
            let Some(incoming) = self.incoming.get_mut(&token) else {
                continue;
            };
            incoming.heard = now;
            let before = events.len();
            let mut answer = None;
            let turn = incoming.read(
                &mut self.scratch,
                &mut self.spares,
                self.peers.own(),
                RECEIVED_BYTES_MAX,
                |event| {
                    if let TransportEvent::Received(envelope) = &event
                        && envelope.body.is_answer()
                    {
                        answer = Some(peer_of(&self.peers.own().identity, envelope.from.member));
                    }
                    events.push(event);
                },
            );
            if let Some(timing) = self.timing {
                let repeated = incoming.heartbeat_to_repeat(&events[before..], now, timing);
                events.extend(repeated.map(TransportEvent::Received));
            }
            if let Some(peer) = answer.and_then(|member| self.peers.get_mut(member)) {
                peer.answered(now);
            }
            let hello = incoming.hello.take();
            if let Some(hello) = &hello {
                let tokens = &mut self.tokens;
                let stops = incoming.situation.is_stopping;
                self.peers.greeted(hello, now, || tokens.take());
                self.peers.note_stopping(hello.from.member, stops);
            }
            match turn {
                Ok(Turn::Done) => {}
                Ok(Turn::More) => {
                    self.ready.insert(token);
                }
                Err(error) => {
                    if let IncomingError::Hello(HelloError::Misaddressed { wanted, found }) = &error
                        && wanted.node == found.node
                    {
                        self.wanted_at = Some(now);
                    }
                    events.extend(refusal(&error).map(|(kind, _)| TransportEvent::Refused(kind)));
                    self.end(token, &error, now, registry);
                }
            }
            let was_open = self.incoming.contains_key(&token);
            if let Some(hello) = hello
                && self.supersede(token, hello.from.member, now, registry)
            {
                if was_open && !self.incoming.contains_key(&token) {
                    // Nothing that a process with a copy of the data says may count.
                    events.truncate(before);
                }
                events.push(TransportEvent::Refused(Refusal::Malformed));
            }
        }
    }

    fn parse_address(&self, text: &str) -> Result<String, InvalidAddress> {
        parse_member_address(text)
    }

    fn inquiry(&self) -> Option<Box<dyn Inquiry>> {
        Some(Box::new(AskOverTcp {
            names: Names::of_system(),
            security: self.security.clone(),
        }))
    }
}

impl Tcp {
    fn accept(&mut self, now: Time, registry: &Registry) {
        let failed = core::mem::take(&mut self.accept_again);
        loop {
            match self.listener.accept() {
                Ok(Some((mut stream, address))) => {
                    if self.incoming.len() >= INCOMING_MAX && !self.evict_stranger(now, registry) {
                        warn!(%address, "rejected a connection: {INCOMING_MAX} are already open");
                        continue;
                    }
                    let token = self.tokens.take();
                    // Writable only matters for the TLS handshake and for sending a refusal.
                    let interest = Interest::READABLE | Interest::WRITABLE;
                    let set_up = keep_alive(&stream, PEER_SILENCE, PEER_INTERVAL)
                        .and_then(|()| registry.register(&mut stream, token, interest));
                    if set_up.is_ok() {
                        let incoming = Incoming::new(stream, self.security.clone(), now);
                        self.incoming.insert(token, incoming);
                        self.ready.insert(token);
                    }
                }
                Ok(None) => return,
                Err(error) => {
                    if !failed {
                        warn!(%error, "cannot accept a peer's connection; trying again");
                    }
                    self.accept_again = true;
                    return;
                }
            }
        }
    }

    /// Closes the oldest connection that has not sent a hello, to make space for a new one.
    fn evict_stranger(&mut self, now: Time, registry: &Registry) -> bool {
        let strangers = self.incoming.iter().filter(|(_, i)| i.from.is_none());
        let oldest = strangers
            .min_by_key(|(_, i)| i.since)
            .map(|(token, _)| *token);
        if let Some(token) = oldest {
            self.end(token, &IncomingError::Silent, now, registry);
        }
        oldest.is_some()
    }

    /// Closes earlier connections of a peer that has connected again. Returns whether two processes act as this peer. If the
    /// new connection belongs to the one with a copy of the data, it is closed instead.
    fn supersede(&mut self, newest: Token, member: Member, now: Time, registry: &Registry) -> bool {
        let earlier = self.incoming.iter();
        let earlier = earlier.filter(|(token, i)| **token != newest && i.from == Some(member));
        let earlier: Vec<(Token, bool)> = earlier.map(|(token, i)| (*token, i.ending)).collect();
        let mut runs_twice = false;
        for (token, is_closed) in earlier {
            let origins = [token, newest].map(|token| self.origin_of(token));
            let is_proved =
                self.copied_stores.of(member, now).is_some() && origins[0] != origins[1];
            if is_closed || !(self.copied_stores.replaced(member, now) || is_proved) {
                self.end(token, &IncomingError::Closed, now, registry);
                continue;
            }
            runs_twice = true;
            let copy = copy_of(origins, |origin| self.peers.fits(member, origin));
            let mut hosts = origins.map(|(host, _)| host);
            // They take turns, and the message should stay the same.
            sort(&mut hosts);
            self.copied_stores.prove(member, hosts, now);
            let error = match copy {
                Some(_) => IncomingError::Copy(member.node),
                None => IncomingError::TwoProcesses(member.node, hosts),
            };
            let ended = if copy == Some(1) { newest } else { token };
            self.end(ended, &error, now, registry);
        }
        runs_twice
    }

    /// Returns where the dialer runs: its IP address, if the connection is still open, and the port on which it listens.
    fn origin_of(&mut self, token: Token) -> Origin {
        let Some(incoming) = self.incoming.get_mut(&token) else {
            return (None, 0);
        };
        let host = incoming.stream().peer_addr().ok();
        (host.map(|host| host.ip()), incoming.situation.port)
    }

    fn end(&mut self, token: Token, error: &IncomingError, now: Time, registry: &Registry) {
        let Some(mut incoming) = self.incoming.remove(&token) else {
            return;
        };
        let address = incoming.stream().peer_addr().ok();
        if let Some((_, mut next)) = refusal(error) {
            let is_identity = matches!(
                error,
                IncomingError::Hello(HelloError::Cluster { .. } | HelloError::Misaddressed { .. })
                    | IncomingError::Copy(_)
                    | IncomingError::TwoProcesses(..)
            );
            if is_identity && self.is_host() {
                next = "compare the ids that both hosts got from `init_host` with their lists of hosts".into();
            }
            let from = address.map(|address| address.ip());
            if let Some(machine) = from {
                self.rejected.note(machine, error.to_string(), now);
            }
            // One line is enough for both processes.
            let from = from.filter(|_| !matches!(error, IncomingError::TwoProcesses(..)));
            if self.refusals.allows(from, error.to_string(), now) {
                let address = address.map(display);
                if matches!(error, IncomingError::Refused(_)) {
                    warn!(address, %error, next, "a peer rejected a connection");
                } else {
                    warn!(address, %error, next, "rejected a connection");
                }
            }
        } else if let Some(member) = incoming.from {
            let node = member.node.0;
            // Over a bad link, this would be logged every few seconds.
            if self.refusals.allows(None, format!("{node}: {error}"), now) {
                info!(node, %error, "a peer's connection ended");
            } else {
                debug!(node, %error, "a peer's connection ended");
            }
        }
        if let (IncomingError::Told, Some(report)) = (error, &self.report) {
            incoming.add_to_answer(report);
        }
        incoming.refuse(error);
        let _ = registry.deregister(incoming.stream());
    }
}

#[cfg(test)]
mod busy_link_tests;
#[cfg(test)]
mod slow_link_tests;
#[cfg(test)]
mod tests;
