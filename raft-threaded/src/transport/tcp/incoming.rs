//! An accepted connection: authenticates the dialer and receives its messages.

use std::io::{self, ErrorKind, Write};
use std::net::IpAddr;

use bytes::{Bytes, BytesMut};
use mio::net::TcpStream;
use raft_core::codec::greeting::{self, is_of_later_version};
use raft_core::remote::internal::{is_http, is_tls, refuse_http};
use raft_core::{Body, Envelope, Member, NodeId, Time, codec};
use tracing::warn;

use super::bundles::{BUNDLE, SpareEnvelopes, take_bundle, take_message};
use super::fragments::{FRAGMENT, FragmentError, Reassembly};
use super::heartbeat_repeater::{HeartbeatRepeater, Timing};
use crate::net::certificate_expiry::NO_CERTIFICATE;
use crate::net::frame::{FRAME_HEADER_BYTES, FrameError, first_length, small_frame, take_frame};
use crate::net::security::Security;
use crate::net::stream::{Stream, non_blocking};
use crate::transport::TransportEvent;
use crate::transport::handshake::{
    Hello, HelloError, Introduction, NOT_A_PEER, OPAQUE, Opening, Situation, check_hello, peer_of,
};

/// Maximum length of a frame before the dialer has sent its hello.
const HELLO_BYTES_MAX: u64 = 4 << 10;
/// Maximum number of bytes read from one connection before others get their turn.
const TURN_BYTES: usize = 1 << 20;

/// An accepted connection.
#[derive(Debug)]
pub(super) struct Incoming {
    stream: Stream<TcpStream>,
    /// Present until the first bytes have shown which session the stream needs.
    security: Option<Security>,
    buffer: BytesMut,
    /// Whether the latest call of [`Self::read`] got any bytes.
    has_read: bool,
    reassembly: Reassembly,
    repeater: HeartbeatRepeater,
    /// The time at which it was accepted.
    pub(super) since: Time,
    /// The time at which data last arrived.
    pub(super) heard: Time,
    /// The dialer, once it has sent its hello.
    pub(super) from: Option<Member>,
    /// The latest hello, until it was processed.
    pub(super) hello: Option<Hello>,
    /// The situation of the dialer according to it.
    pub(super) situation: Situation,
    /// The number of messages that were skipped because this version does not know them. `None` unless the dialer
    /// runs a later version.
    unknown: Option<u64>,
    /// Whether the dialer has closed its side. The remaining data is still read.
    pub(super) ending: bool,
}

/// Reasons why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IncomingError {
    #[error("the connection was closed")]
    Closed,
    #[error("the request for the node's identity was answered")]
    Told,
    #[error("no hello arrived in time")]
    Silent,
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The first frame is invalid.
    #[error(transparent)]
    Frame(FrameError),
    #[error("a message of the peer exceeds the limit of this node, {0} bytes")]
    TooLong(u64),
    #[error("a message of the peer was damaged on the way")]
    Damaged,
    #[error(transparent)]
    Fragment(#[from] FragmentError),
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Decode(#[from] codec::DecodeError),
    /// The dialer does not use TLS, but this node does.
    #[error("{0}")]
    Unsafe(String),
    /// The dialer did not prove the secret.
    #[error("{0}")]
    Secret(String),
    /// The TLS handshake failed, usually because of a certificate.
    #[error("{0}")]
    Distrusted(String),
    /// The dialer showed no certificate.
    #[error("{NO_CERTIFICATE}")]
    Nameless,
    /// The dialer ended the TLS handshake, usually because of the certificate of this node.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Certificate(String),
    /// Two processes with the data of one node, at these addresses, take turns in connecting.
    #[error("two processes act as node {0}, {hosts}", hosts = hosts(.1))]
    TwoProcesses(NodeId, [Option<IpAddr>; 2]),
    /// A second process with the data of a node connects, which does not run at the configured address.
    #[error(
        "node {0} also runs at its address in the cluster, and the connecting process uses a copy of its data"
    )]
    Copy(NodeId),
    #[error("received a message from node {} on the connection of node {}", found.node, expected.node)]
    Impostor { expected: Member, found: Member },
}

/// Says where two processes run.
pub(super) fn hosts(hosts: &[Option<IpAddr>; 2]) -> String {
    match hosts {
        [Some(one), Some(other)] if one == other => format!("both on {one}"),
        [Some(one), Some(other)] => format!("on {one} and {other}"),
        [Some(one), None] | [None, Some(one)] => format!("one of them on {one}"),
        [None, None] => "on unknown machines".to_string(),
    }
}

/// Whether more data may be waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// All available data was read.
    Done,
    /// The limit for one turn was reached; there may be more.
    More,
}

impl Incoming {
    pub(super) fn new(socket: TcpStream, security: Security, since: Time) -> Self {
        Self {
            stream: Stream::new(socket, None),
            security: Some(security),
            buffer: BytesMut::new(),
            has_read: false,
            reassembly: Reassembly::default(),
            repeater: HeartbeatRepeater::default(),
            since,
            heard: since,
            from: None,
            hello: None,
            situation: Situation::default(),
            unknown: None,
            ending: false,
        }
    }

    pub(super) fn stream(&mut self) -> &mut TcpStream {
        self.stream.socket_mut()
    }

    /// Reads available data up to the limit for one turn, and passes on each message.
    pub(super) fn read(
        &mut self,
        scratch: &mut [u8],
        spares: &mut SpareEnvelopes,
        own: &Introduction,
        frame_bytes_max: u64,
        mut receive: impl FnMut(TransportEvent),
    ) -> Result<Turn, IncomingError> {
        self.has_read = false;
        if !self.begin_session(scratch)? {
            return Ok(Turn::Done);
        }
        let mut taken = 0;
        while taken < TURN_BYTES {
            let read = match self.stream.try_read(scratch) {
                Ok(None) => return Ok(Turn::Done),
                Ok(Some(0)) => return Err(IncomingError::Closed),
                Ok(Some(count)) => count,
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    return Err(self.explain_tls(error.to_string()));
                }
                Err(error) => return Err(error.into()),
            };
            self.has_read = true;
            taken += read;
            let mut data = &scratch[..read];
            // Nothing keeps a bundle, so those at the start need no copy.
            while let Some(from) = self.from
                && self.buffer.is_empty()
                && let Some(messages) = take_bundle(&mut data)
            {
                self.unbundle(own, from, messages, spares, &mut receive)?;
            }
            self.buffer.extend_from_slice(data);
            self.check_magic()?;
            loop {
                let limit = self.limit(frame_bytes_max);
                let taken = take_frame(&mut self.buffer, limit);
                let Some(body) = taken.map_err(|error| self.explain(error))? else {
                    break;
                };
                if self.from.is_none() || !body.starts_with(&FRAGMENT) {
                    self.take(own, &body, spares, &mut receive)?;
                } else if let Some(whole) = self.reassembly.add(&body, limit)? {
                    self.take(own, &whole, spares, &mut receive)?;
                }
            }
            if read < scratch.len() && !self.ending && !self.stream.is_encrypted() {
                // A short read means that the socket is drained, which saves another system call.
                return Ok(Turn::Done);
            }
        }
        Ok(Turn::More)
    }

    /// Chooses the session by the first bytes, which stay in the socket. Returns false while there are too few.
    fn begin_session(&mut self, scratch: &mut [u8]) -> Result<bool, IncomingError> {
        let Some(security) = &self.security else {
            return Ok(true);
        };
        let first = match non_blocking(|| self.stream.socket().peek(scratch))? {
            None => return Ok(false),
            Some(0) => return Err(IncomingError::Closed),
            Some(count) => &scratch[..count],
        };
        let Some(protection) = security.protection_for(first) else {
            return Ok(false);
        };
        self.stream.begin(protection.accept()?);
        self.security = None;
        Ok(true)
    }

    /// Takes the events of the latest read. Returns a heartbeat or a reply to pass on again, if commands hold up later ones.
    pub(super) fn heartbeat_to_repeat(
        &mut self,
        events: &[TransportEvent],
        now: Time,
        timing: Timing,
    ) -> Option<Box<Envelope>> {
        self.repeater.expire(now, timing);
        // Other complete messages do not count, and opaque ones never do. A node that no longer leads could keep a follower for
        // ever by answering its requests.
        let mut is_held_up = self.has_read && self.has_incomplete_envelope();
        for event in events {
            if let TransportEvent::Received(envelope) = event {
                self.repeater.note(envelope, now);
                is_held_up |= matches!(envelope.body, Body::ForwardProposals { .. });
            }
        }
        if !is_held_up {
            return None;
        }
        self.repeater.repeat(now, timing)
    }

    fn has_incomplete_envelope(&self) -> bool {
        let body = self.buffer.get(FRAME_HEADER_BYTES..).unwrap_or_default();
        body.first_chunk().is_some_and(|start| *start != OPAQUE)
    }

    /// Returns the length limit of a frame, which is low before the hello.
    const fn limit(&self, frame_bytes_max: u64) -> u64 {
        match self.from {
            Some(_) => frame_bytes_max,
            None => HELLO_BYTES_MAX,
        }
    }

    fn explain(&self, error: FrameError) -> IncomingError {
        match error {
            _ if self.from.is_none() => IncomingError::Frame(error),
            FrameError::TooLong { limit, .. } => IncomingError::TooLong(limit),
            FrameError::Checksum { .. } => IncomingError::Damaged,
        }
    }

    fn explain_tls(&self, error: String) -> IncomingError {
        if self.stream.needs_secret() {
            IncomingError::Secret(error)
        } else if self.stream.found_plain_data() {
            IncomingError::Unsafe(error)
        } else if self.stream.was_refused() {
            IncomingError::Refused(error)
        } else if error == NO_CERTIFICATE {
            IncomingError::Nameless
        } else {
            IncomingError::Distrusted(error)
        }
    }

    /// Detects clients that are not peers before their first bytes are interpreted as a length.
    fn check_magic(&self) -> Result<(), IncomingError> {
        if self.from.is_some() {
            return Ok(());
        }
        if is_tls(&self.buffer) {
            return Err(HelloError::Encrypted.into());
        }
        let length = first_length(&self.buffer).unwrap_or(0);
        let magic = self.buffer.get(FRAME_HEADER_BYTES..).unwrap_or_default();
        let expected = &b"raft-tcp"[..magic.len().min(8)];
        if u64::from(length) > HELLO_BYTES_MAX || !magic.starts_with(expected) {
            return Err(NOT_A_PEER.into());
        }
        Ok(())
    }

    fn take(
        &mut self,
        own: &Introduction,
        body: &Bytes,
        spares: &mut SpareEnvelopes,
        receive: &mut impl FnMut(TransportEvent),
    ) -> Result<(), IncomingError> {
        let from = match self.from {
            Some(from) if !Opening::is_one(body) => from,
            Some(_) | None => {
                let opening = Opening::decode(body)?;
                self.unknown = is_of_later_version(body).then_some(0);
                return self.open(own, opening);
            }
        };
        if body.starts_with(&OPAQUE) {
            receive(TransportEvent::Opaque(from, body.slice(OPAQUE.len()..)));
            return Ok(());
        }
        match body.strip_prefix(&BUNDLE) {
            Some(messages) => self.unbundle(own, from, messages, spares, receive),
            None => self.pass_on(
                own,
                from,
                codec::decode_envelope(body).map(Box::new),
                receive,
            ),
        }
    }

    fn unbundle(
        &mut self,
        own: &Introduction,
        from: Member,
        mut bundled: &[u8],
        spares: &mut SpareEnvelopes,
        receive: &mut impl FnMut(TransportEvent),
    ) -> Result<(), IncomingError> {
        while !bundled.is_empty() {
            let decoded = codec::decode_envelope_copied(take_message(&mut bundled)?, spares.take());
            self.pass_on(own, from, decoded, receive)?;
        }
        Ok(())
    }

    /// Passes on a message of the dialer, unless only its later version knows it.
    #[inline(always)]
    fn pass_on(
        &mut self,
        own: &Introduction,
        from: Member,
        decoded: Result<Box<Envelope>, codec::DecodeError>,
        receive: &mut impl FnMut(TransportEvent),
    ) -> Result<(), IncomingError> {
        let envelope = match (decoded, &mut self.unknown) {
            (Err(error), Some(unknown)) => {
                if *unknown == 0 {
                    let node = from.node.0;
                    warn!(node, %error, "received an unknown message from a node with a later version: upgrade this \
                     node, too");
                }
                *unknown += 1;
                return Ok(());
            }
            (decoded, _) => decoded?,
        };
        if peer_of(&own.identity, envelope.from.member) != from {
            return Err(IncomingError::Impostor {
                expected: from,
                found: envelope.from.member,
            });
        }
        receive(TransportEvent::Received(envelope));
        Ok(())
    }

    /// Handles the first frame, or another hello from a dialer whose address has changed or that is stopping.
    fn open(
        &mut self,
        own: &Introduction,
        (opening, situation): (Opening, Situation),
    ) -> Result<(), IncomingError> {
        match opening {
            Opening::Peer(hello) => {
                check_hello(&hello, own.identity)?;
                let found = hello.from.member;
                (self.stream)
                    .check_node(found.node)
                    .map_err(|error| IncomingError::Certificate(error.to_string()))?;
                let expected = *self.from.get_or_insert(found);
                if found != expected {
                    return Err(IncomingError::Impostor { expected, found });
                }
                self.hello = Some(hello);
                self.situation = situation;
                Ok(())
            }
            Opening::WhoAreYou => {
                // This is short enough for the buffer of any socket.
                let _ = self.stream.write(&small_frame(&greeting::encode(&own)));
                Err(IncomingError::Told)
            }
        }
    }

    /// Sends a further frame to a dialer that has asked for the identity. If the socket does not
    /// take all of it, the dialer gets none.
    pub(super) fn add_to_answer(&mut self, frame: &[u8]) {
        let _ = self.stream.write(frame);
    }

    /// Sends the reason to the dialer before the connection is closed.
    pub(super) fn refuse(&mut self, error: &IncomingError) {
        let sentence = error.to_string();
        let answer = match error {
            // The dialer is not a peer and does not understand frames, so answer in its protocol.
            IncomingError::Hello(NOT_A_PEER) if is_http(&self.buffer) => {
                Bytes::from(refuse_http(&sentence))
            }
            IncomingError::Hello(NOT_A_PEER) => {
                Bytes::from(format!("-ERR {sentence}\r\n"))
            }
            IncomingError::Frame(_) if self.from.is_none() => {
                Bytes::from(format!("-ERR {}\r\n", NOT_A_PEER))
            }
            // Send it without TLS: a dialer without TLS can read it, and others ignore it.
            IncomingError::Unsafe(_) | IncomingError::Secret(_) if self.stream.found_plain_data() => {
                let _ = self.stream().write(&small_frame(sentence.as_bytes()));
                return;
            }
            IncomingError::Closed
            | IncomingError::Told
            | IncomingError::Silent
            // The dialer has received a TLS alert.
            | IncomingError::Unsafe(_)
            | IncomingError::Secret(_)
            | IncomingError::Distrusted(_)
            | IncomingError::Nameless
            | IncomingError::Refused(_)
            | IncomingError::Io(_) => return,
            IncomingError::Hello(_)
            | IncomingError::Frame(_)
            | IncomingError::TooLong(_)
            | IncomingError::Damaged
            | IncomingError::Fragment(_)
            | IncomingError::Decode(_)
            | IncomingError::Certificate(_)
            | IncomingError::TwoProcesses(..)
            | IncomingError::Copy(_)
            | IncomingError::Impostor { .. } => small_frame(sentence.as_bytes()),
        };
        let _ = self.stream.write(&answer);
    }
}

#[cfg(test)]
mod tests {

    use raft_core::Body;

    use super::*;
    use crate::fixtures::assert_matches;
    use crate::transport::fixtures::{
        envelope, frame, hello, identity, introduction, listener, member,
    };
    use crate::transport::tcp::bundles::Bundle;

    fn opening() -> Vec<u8> {
        Opening::Peer(hello(identity(1), member(2), "")).encode()
    }

    fn message() -> Bytes {
        frame(&envelope(identity(1), member(2), Body::StaleTerm)).into()
    }

    /// Returns how many messages are received from a peer that sends these frames, and the error that ends the
    /// connection.
    fn hear(said: &[Bytes]) -> (usize, IncomingError) {
        let (listener, address) = listener();
        let mut peer = std::net::TcpStream::connect(address).unwrap();
        peer.write_all(&said.concat()).unwrap();
        peer.shutdown(std::net::Shutdown::Write).unwrap();
        // Blocks until data arrives.
        let stream = TcpStream::from_std(listener.accept().unwrap().0);
        let mut incoming = Incoming::new(stream, Security::default(), Time(0));
        incoming.ending = true;
        let own = introduction(identity(2));
        let mut count = 0;
        let mut scratch = vec![0; 1 << 10];
        let ended = incoming.read(
            &mut scratch,
            &mut SpareEnvelopes::default(),
            &own,
            1 << 20,
            |_| count += 1,
        );
        (count, ended.expect_err("the connection ends"))
    }

    /// A short request got no answer for five seconds.
    #[test]
    fn clients_of_other_protocols_are_recognized_by_four_bytes() {
        for said in [
            &b"PING\r\n"[..],
            b"GET / HTTP/1.1\r\n\r\n",
            b"*1\r\n$4\r\nPING\r\n",
        ] {
            let heard = hear(&[Bytes::copy_from_slice(said)]);
            assert_matches!(heard, (0, IncomingError::Hello(NOT_A_PEER)));
        }
        let heard = hear(&[Bytes::from_static(&[22, 3, 1, 2, 0, 1])]);
        assert_matches!(heard, (0, IncomingError::Hello(HelloError::Encrypted)));
    }

    #[test]
    fn invalid_messages_of_a_peer_are_explained_without_changing_numbers() {
        let hello = small_frame(&opening());
        let long = Bytes::from_static(&[0, 0, 0, 1, 0, 0, 0, 0]);
        let mut damaged = message().to_vec();
        damaged[4] ^= 1;
        let heard = hear(&[hello.clone(), long]);
        assert!(matches!(heard, (0, IncomingError::TooLong(_))), "{heard:?}");
        let heard = hear(&[hello, damaged.into()]);
        assert!(matches!(heard, (0, IncomingError::Damaged)), "{heard:?}");
    }

    #[test]
    fn an_invalid_fragment_or_one_before_the_hello_ends_the_connection() {
        let fragment = small_frame(&FRAGMENT);
        let heard = hear(&[small_frame(&opening()), fragment.clone(), message()]);
        assert_matches!(heard, (0, IncomingError::Fragment(_)));
        let heard = hear(&[fragment]);
        assert_matches!(heard, (0, IncomingError::Hello(NOT_A_PEER)));
    }

    /// Returns the body of a bundle with a message from each of these nodes.
    fn bundle(senders: &[u64]) -> Vec<u8> {
        let mut bundle = Bundle::default();
        for sender in senders {
            bundle.push(&envelope(identity(*sender), member(2), Body::StaleTerm));
        }
        bundle.body().to_vec()
    }

    #[test]
    fn the_messages_of_a_bundle_get_the_checks_of_single_ones() {
        let hello = small_frame(&opening());
        // With this, the bundle is at the start of the second read, where it is not copied.
        let filler = vec![0; (1 << 10) - hello.len() - FRAME_HEADER_BYTES - OPAQUE.len()];
        for filler in [Vec::new(), filler] {
            let filler = small_frame(&[&OPAQUE, &filler[..]].concat());
            let hear_bundle = |frame| hear(&[hello.clone(), filler.clone(), frame]);
            assert_matches!(
                hear_bundle(small_frame(&bundle(&[1; 3]))),
                (4, IncomingError::Closed)
            );
            assert_matches!(
                hear_bundle(small_frame(&bundle(&[1; 300]))),
                (301, IncomingError::Closed)
            );
            assert_matches!(
                hear_bundle(small_frame(&bundle(&[1, 3]))),
                (2, IncomingError::Impostor { .. })
            );
            let body = bundle(&[1]);
            for end in BUNDLE.len() + 1..body.len() {
                assert_matches!(
                    hear_bundle(small_frame(&body[..end])),
                    (1, IncomingError::Decode(_))
                );
            }
            let mut damaged = small_frame(&body).to_vec();
            damaged[30] ^= 1;
            assert_matches!(hear_bundle(damaged.into()), (1, IncomingError::Damaged));
        }
        assert_matches!(
            hear(&[small_frame(&bundle(&[1]))]),
            (0, IncomingError::Hello(NOT_A_PEER))
        );
    }

    /// During a rolling upgrade, newer nodes may send messages that older ones do not know. This must not end the
    /// connection.
    #[test]
    fn unknown_messages_of_a_later_version_are_skipped() {
        let unknown = small_frame(&[0xff; 9]);
        let message = message();
        let mut later = opening();
        later[10] += 1;
        let [now, later] = [opening(), later].map(|words| small_frame(&words));
        let heard = hear(&[later, unknown.clone(), message.clone()]);
        assert!(matches!(heard, (1, IncomingError::Closed)), "{heard:?}");
        let heard = hear(&[now, unknown, message]);
        assert!(matches!(heard, (0, IncomingError::Decode(_))), "{heard:?}");
    }
}
