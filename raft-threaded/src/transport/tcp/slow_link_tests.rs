//! Tests of a server's transport while commands fill a slow link.

use std::io::Write;
use std::net::TcpStream;
use std::slice::from_ref;

use bytes::Bytes;
use raft_core::{DiskHealth, Index, Options, Round, Session, Term};

use super::tests::{HOME, Subject};
use super::*;
use crate::fixtures::entry_id;
use crate::transport::fixtures::{envelope, frame, identity};

const INTERVAL_MILLIS: u64 = 50;
const TIMEOUT_MILLIS: u64 = 250;
const PIECE_BYTES: usize = 100;
const NOTHING: [Envelope; 0] = [];

/// A connection from node 2, on which the test decides when bytes arrive.
struct SlowLink {
    subject: Subject,
    peer: TcpStream,
}

impl SlowLink {
    /// Returns a link on which these messages have arrived.
    fn after(messages: &[Envelope]) -> Self {
        let mut subject = Subject::new();
        let options = Options {
            heartbeat_interval: Span::from_millis(INTERVAL_MILLIS),
            election_timeout: Span::from_millis(TIMEOUT_MILLIS),
            ..Options::default()
        };
        subject.tcp.repeat_heartbeats(Timing::of(&options));
        let peer = subject.connect(HOME, 1);
        peer.set_nodelay(true).unwrap();
        let mut link = Self { subject, peer };
        for message in messages {
            assert_eq!(link.deliver(1, &frame(message)), from_ref(message));
        }
        link
    }

    /// Lets some time pass, then lets bytes arrive. Returns the messages that the transport passes on.
    fn deliver(&mut self, millis: u64, bytes: &[u8]) -> Vec<Envelope> {
        self.subject.now = self.subject.now + Span::from_millis(millis);
        self.peer.write_all(bytes).unwrap();
        for _ in 0..1_000 {
            let events = self.subject.turn();
            let mut connections = self.subject.tcp.incoming.values();
            if connections.any(|incoming| incoming.heard == self.subject.now) {
                return events.into_iter().map(received).collect();
            }
        }
        panic!("the bytes did not arrive");
    }
}

fn received(event: TransportEvent) -> Envelope {
    let TransportEvent::Received(envelope) = event else {
        panic!("expected a message, found {event:?}");
    };
    *envelope
}

fn message(body: Body) -> Envelope {
    envelope(identity(2), identity(1).member, body)
}

fn heartbeat(round: u64) -> Envelope {
    message(Body::Heartbeat {
        commit: Index(0),
        read_index: Index(0),
        round: Round(round),
        promise: Span(0),
        priority: 0,
    })
}

fn reply() -> Envelope {
    message(Body::HeartbeatReply {
        round: Round(2),
        received: Index(0),
        matched: Index(0),
        promised: Span(0),
        disk: DiskHealth::Healthy,
    })
}

fn append(commit: u64) -> Envelope {
    message(Body::AppendEntries {
        previous: entry_id(1, 2),
        commit: Index(commit),
        entries: [].into(),
    })
}

fn long_message() -> Envelope {
    let commands = vec![Bytes::from(vec![0; 10 * PIECE_BYTES])];
    message(Body::ForwardProposals { commands })
}

#[test]
fn the_latest_heartbeat_or_reply_is_repeated_once_in_an_interval() {
    for latest in [heartbeat(2), reply()] {
        let mut link = SlowLink::after(&[heartbeat(1), latest.clone(), append(1)]);
        let long = frame(&long_message());
        let (first, rest) = long.split_at(4 * PIECE_BYTES);
        for pieces in first.chunks(2 * PIECE_BYTES) {
            let (early, due) = pieces.split_at(PIECE_BYTES);
            assert_eq!(link.deliver(INTERVAL_MILLIS - 1, early), NOTHING);
            assert_eq!(link.deliver(1, due), from_ref(&latest));
        }
        assert_eq!(link.deliver(1, rest), [long_message()]);
    }
}

#[test]
fn the_first_append_of_a_session_is_repeated_until_its_first_heartbeat() {
    let session = Session {
        counter: 7,
        ..Session::default()
    };
    let [first, second] = [1, 2].map(|commit| Envelope {
        session,
        ..append(commit)
    });
    let other = message(Body::AskVersions);
    let mut link = SlowLink::after(&[heartbeat(1), first.clone(), second, other]);
    let long = frame(&long_message());
    assert_eq!(link.deliver(INTERVAL_MILLIS, &long[..PIECE_BYTES]), [first]);
}

#[test]
fn nothing_is_repeated_if_no_bytes_arrive() {
    let mut link = SlowLink::after(&[heartbeat(1)]);
    let long = frame(&long_message());
    assert_eq!(link.deliver(1, &long[..PIECE_BYTES]), NOTHING);
    // The poller may report a socket without data.
    let tcp = &mut link.subject.tcp;
    tcp.ready.extend(tcp.incoming.keys());
    assert_eq!(link.deliver(INTERVAL_MILLIS, &[]), NOTHING);
}

#[test]
fn nothing_is_repeated_after_the_sender_has_changed_its_role() {
    let last = entry_id(1, 1);
    let later_term = Envelope {
        term: Term(2),
        ..message(Body::StaleTerm)
    };
    for change in [message(Body::RequestPreVote { last }), later_term] {
        let mut link = SlowLink::after(&[heartbeat(1), change]);
        let long = frame(&long_message());
        assert_eq!(link.deliver(INTERVAL_MILLIS, &long[..PIECE_BYTES]), NOTHING);
    }
}

#[test]
fn nothing_is_repeated_during_an_opaque_message() {
    let mut link = SlowLink::after(&[heartbeat(1)]);
    let opaque = small_frame(&[&OPAQUE[..], &[0; 2 * PIECE_BYTES]].concat());
    // The first piece does not show yet what kind of message it is.
    for piece in [&opaque[..12], &opaque[12..PIECE_BYTES]] {
        assert_eq!(link.deliver(INTERVAL_MILLIS, piece), NOTHING);
    }
}

#[test]
fn of_complete_messages_only_forwarded_commands_cause_a_repetition() {
    let mut link = SlowLink::after(&[reply()]);
    let other = message(Body::AskVersions);
    assert_eq!(link.deliver(INTERVAL_MILLIS, &frame(&other)), [other]);
    let forwarded = link.deliver(1, &frame(&long_message()));
    assert_eq!(forwarded, [long_message(), reply()]);
}

/// Regression: a follower took the repetition for a new heartbeat, and answered reads that were staler than their bound.
#[test]
fn a_heartbeat_is_not_repeated_after_an_election_timeout_without_contact() {
    let mut link = SlowLink::after(&[heartbeat(1)]);
    let long = frame(&long_message());
    let mut pieces = long.chunks(PIECE_BYTES);
    let mut after = |millis| link.deliver(millis, pieces.next().unwrap());
    assert_eq!(after(TIMEOUT_MILLIS - 1), [heartbeat(1)]);
    assert_eq!(after(TIMEOUT_MILLIS), NOTHING);
    assert_eq!(after(INTERVAL_MILLIS), NOTHING);

    // New contact does not bring the heartbeat back.
    let mut link = SlowLink::after(&[heartbeat(1)]);
    assert_eq!(
        link.deliver(TIMEOUT_MILLIS, &frame(&append(1))),
        [append(1)]
    );
    assert_eq!(
        link.deliver(INTERVAL_MILLIS, &long[..PIECE_BYTES]),
        [append(1)]
    );
}

/// The kernel would go on sending it, and followers would not miss their dead leader.
#[test]
#[cfg(target_os = "linux")]
fn little_data_is_left_in_the_socket_of_a_server_that_ends() {
    let mut subject = Subject::new();
    let (mut peer, _) = subject.home.accept().unwrap();
    let commands = vec![Bytes::from(vec![0; 1_000 << 10])];
    let body = Body::ForwardProposals { commands };
    let long = Box::new(envelope(identity(1), identity(2).member, body));
    let events = &mut Vec::new();
    subject.tcp.send(long, events);
    subject
        .tcp
        .flush(subject.now, subject.poll.registry(), events);
    drop(subject);
    // This includes the receive buffer of the peer.
    let left = std::io::copy(&mut peer, &mut std::io::sink()).unwrap();
    assert!((64 << 10..500 << 10).contains(&left), "{left}");
}
