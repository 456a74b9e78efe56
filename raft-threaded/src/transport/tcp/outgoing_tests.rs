//! Tests of the addresses at which a peer is tried after its connections have ended.

use std::net::TcpListener;

use mio::Poll;

use super::*;
use crate::fixtures::{self, assert_matches};
use crate::net::resolver::LookupError;

const SECOND: u64 = 1_000_000_000;

/// Returns a listener and its address.
fn listener() -> (TcpListener, String) {
    let (listener, address) = fixtures::listener();
    (listener, address.to_string())
}

fn connect(peer: &mut Outgoing, now: Time, poll: &mut Poll) {
    connect_slowly(peer, now, Span(0), poll);
}

/// Starts to connect at `start`, and establishes the connection after `duration`.
fn connect_slowly(peer: &mut Outgoing, start: Time, duration: Span, poll: &mut Poll) {
    assert_eq!(peer.dial(start, poll.registry()), Need::Nothing);
    let now = start + duration;
    let mut events = mio::Events::with_capacity(8);
    while !peer.is_established() {
        poll.poll(&mut events, None).unwrap();
        let is_accepted = peer.flush(now, poll.registry());
        assert!(is_accepted, "the connection is accepted");
    }
}

fn peer_at(address: &str) -> Outgoing {
    let mut peer = Outgoing::new(address.to_string(), Token(1), Default::default());
    peer.set_hello(b"hello");
    peer
}

/// Returns a peer that is connected to the first of two listeners.
fn connected_peer() -> (Outgoing, Poll, [(TcpListener, String); 2]) {
    let mut poll = Poll::new().unwrap();
    let listeners = [listener(), listener()];
    let mut peer = peer_at(&listeners[0].1);
    connect(&mut peer, Time(0), &mut poll);
    (peer, poll, listeners)
}

/// Regression: followers do not send messages to each other, so their connection was written to only once.
#[test]
fn an_idle_connection_confirms_the_address_of_a_peer() {
    let (mut peer, mut poll, [(_before, before), (_after, after)]) = connected_peer();
    peer.move_to(&after, None, Time(10 * SECOND));
    connect(&mut peer, Time(10 * SECOND), &mut poll);
    peer.move_to("mistaken:1", None, Time(20 * SECOND));
    assert_eq!(peer.endpoints(), ["mistaken:1", &before, &after]);
}

/// Regression: the configured address was changed to that of a silent service and then to another wrong one, after
/// which the right address was lost.
#[test]
fn an_address_that_answered_is_kept_beside_a_silent_one() {
    let (mut peer, mut poll, [(_there, there), (_silent, silent)]) = connected_peer();
    peer.answered(Time(5 * SECOND));
    peer.move_to(&silent, None, Time(10 * SECOND));
    connect(&mut peer, Time(10 * SECOND), &mut poll);
    // This may be a late reply to a message that was sent to the other address.
    peer.answered(Time(10 * SECOND));
    peer.move_to("mistaken:1", None, Time(20 * SECOND));
    assert_eq!(peer.endpoints(), ["mistaken:1", &there, &silent]);
}

#[test]
fn an_answer_at_a_new_address_replaces_the_former_one() {
    let (mut peer, mut poll, [_before, (_after, after)]) = connected_peer();
    peer.move_to(&after, None, Time(10 * SECOND));
    connect(&mut peer, Time(10 * SECOND), &mut poll);
    peer.answered(Time(12 * SECOND));
    peer.move_to("mistaken:1", None, Time(20 * SECOND));
    assert_eq!(peer.endpoints(), ["mistaken:1", &after]);
}

/// Regression: after a node had moved, the other followers dialed its former address forever.
#[test]
fn a_former_address_is_dropped_once_the_peer_is_identified() {
    let (mut peer, mut poll, [(_before, before), (_after, after)]) = connected_peer();
    peer.answered(Time(5 * SECOND));
    assert_eq!(peer.retry_at(), None);
    peer.move_to(&after, None, Time(10 * SECOND));
    connect(&mut peer, Time(10 * SECOND), &mut poll);
    let settled = Time(11 * SECOND);
    assert_eq!(peer.retry_at(), Some(settled));
    let need = peer.dial(settled, poll.registry());
    assert_eq!(need, Need::Identify(after.clone()));
    assert_eq!(peer.retry_at(), None, "once for each connection");
    assert_eq!(peer.endpoints(), [&after, &before]);
    peer.found(&after, settled);
    assert_eq!(peer.endpoints(), [&after]);
}

/// Regression: a node was refused at its new address because it ran twice. Its peers reported that its former address
/// refused connections.
#[test]
fn an_error_at_a_former_address_does_not_hide_the_cause() {
    let (mut peer, mut poll, [(_before, before), (_after, after)]) = connected_peer();
    peer.move_to(&after, None, Time(10 * SECOND));
    let now = Time(10 * SECOND);
    connect(&mut peer, now, &mut poll);
    let cause = io::Error::new(ErrorKind::ConnectionRefused, "it runs twice");
    peer.fail(&cause, now, poll.registry());
    assert_eq!(peer.endpoints(), [&before, &after]);
    let refused = rustix::io::Errno::CONNREFUSED.into();
    peer.fail(&refused, now, poll.registry());
    assert_eq!(peer.reached_since(now), Err(Some(cause.to_string())));
}

/// Regression: on a link that was cut twice a second, no connection became stable. The pauses grew
/// beyond the election timeout, and the leader lost its office.
#[test]
fn the_pause_grows_only_between_connections_that_are_brief_or_rejected() {
    const ROUND_TRIP_MS: u64 = 60;
    let pause_after_ten = |lifetime_ms, error: &io::Error| {
        let mut poll = Poll::new().unwrap();
        let (_listener, address) = listener();
        let mut peer = peer_at(&address);
        let mut now = Time(0);
        let mut pause = Span(0);
        for _ in 0..10 {
            // The time of connecting is no part of the lifetime.
            let round_trip = Span::from_millis(ROUND_TRIP_MS);
            connect_slowly(&mut peer, now, round_trip, &mut poll);
            let end = now + round_trip + Span::from_millis(lifetime_ms);
            peer.fail(error, end, poll.registry());
            let State::Idle(next_attempt) = peer.state else {
                panic!("the connection has ended");
            };
            now = next_attempt;
            pause = Span(now.0 - end.0);
        }
        pause
    };
    let cut = ErrorKind::ConnectionReset.into();
    let rejection = io::Error::new(ErrorKind::ConnectionRefused, "another cluster");
    assert_eq!(pause_after_ten(500, &cut), Span::from_millis(2));
    // A proxy that closes at once is seen to do so after one round trip.
    assert_eq!(pause_after_ten(ROUND_TRIP_MS, &cut), Span(SECOND));
    assert_eq!(pause_after_ten(500, &rejection), Span(SECOND));
}

/// Regression: each early cut led to the peer's next address, where an attempt can take seconds.
#[test]
fn an_address_stays_after_a_cut_while_the_peer_answers() {
    let (mut peer, mut poll, [(_first, first), (_second, second)]) = connected_peer();
    peer.set_endpoints(&first, Some(&second), Time(0));
    let cut = ErrorKind::ConnectionReset.into();
    peer.answered(Time(SECOND / 4));
    peer.fail(&cut, Time(SECOND / 2), poll.registry());
    assert_eq!(peer.endpoints()[0], first);

    connect(&mut peer, Time(SECOND), &mut poll);
    peer.fail(&cut, Time(3 * SECOND / 2), poll.registry());
    assert_eq!(peer.endpoints()[0], second);
}

/// Regression: a leader stayed at an address that dropped large packets, because its heartbeats
/// were answered there.
#[test]
fn a_lossy_address_is_left_although_small_messages_are_answered() {
    let (mut peer, mut poll, [(_first, first), (_second, second)]) = connected_peer();
    peer.set_endpoints(&first, Some(&second), Time(0));
    let mut now = Time(0);
    for _ in 0..5 {
        // A heartbeat is answered. The large append after it is lost, and blocks the stream.
        peer.answered(now + Span::from_millis(10));
        now = now + Span::from_millis(3_020);
        peer.fail(&ErrorKind::TimedOut.into(), now, poll.registry());
        if peer.endpoints()[0] == second {
            return;
        }
        now = peer.retry_at().unwrap();
        connect(&mut peer, now, &mut poll);
    }
    panic!("still at the first address: {:?}", peer.reached_since(now));
}

/// Regression: the name server failed and then a connection, and the members had no majority until the name server
/// was back.
#[test]
fn a_failed_lookup_keeps_the_last_known_address() {
    let poll = Poll::new().unwrap();
    let (_there, address) = listener();
    let mut peer = peer_at("db1:7101");
    let found = Ok(vec![address.parse().unwrap()]);
    let lost = Err(LookupError::Failed("no answer".into()));
    for (second, addresses, is_open) in [(0, &lost, false), (10, &found, true), (20, &lost, true)] {
        let now = Time(second * SECOND);
        let name = "db1:7101".to_string();
        assert_eq!(peer.dial(now, poll.registry()), Need::Resolve(name.clone()));
        peer.resolved(&name, addresses, now, poll.registry());
        assert_eq!(peer.is_open(), is_open);
        peer.fail(&ErrorKind::ConnectionReset.into(), now, poll.registry());
    }
}

/// Regression: a node sent its messages to the new owner of the address of a removed name.
#[test]
fn the_address_of_a_removed_name_is_not_dialed() {
    let poll = Poll::new().unwrap();
    let (_stranger, address) = listener();
    let removed = Err(LookupError::NoSuchName("no such name".into()));
    let failed = Err(LookupError::Failed("no answer".into()));
    let mut peer = peer_with_name(&[&address], &poll);
    assert_eq!(peer.guard.1.peers().len(), 1);
    reset(&mut peer, Time(0), &poll);
    for found in [&removed, &failed] {
        let now = peer.retry_at().unwrap();
        assert_matches!(peer.dial(now, poll.registry()), Need::Resolve(_));
        assert!(!peer.is_open());
        peer.resolved("db1:7101", found, now, poll.registry());
        assert!(!peer.is_open());
        assert_eq!(
            peer.guard.1.peers(),
            [],
            "the probe of TLS files uses these"
        );
    }

    let now = peer.retry_at().unwrap();
    peer.dial(now, poll.registry());
    let found = Ok(vec![address.parse().unwrap()]);
    peer.resolved("db1:7101", &found, now, poll.registry());
    assert!(peer.is_open(), "the name is back");
}

/// The process of the peer has ended, but its machine is running and refuses connections.
#[test]
fn a_peer_is_down_once_all_its_addresses_refuse() {
    let mut poll = Poll::new().unwrap();
    let (there, first) = listener();
    let (other, second) = listener();
    let mut peer = peer_at(&first);
    peer.set_endpoints(&first, Some(&second), Time(0));
    connect(&mut peer, Time(0), &mut poll);
    drop((there, other));
    let mut said = Vec::new();
    let mut events = mio::Events::with_capacity(8);
    for attempt in 1..=5 {
        let now = Time(attempt * 10 * SECOND);
        peer.dial(now, poll.registry());
        while peer.is_open() {
            poll.poll(&mut events, None).unwrap();
            let _ = peer.read(now, poll.registry()) && peer.flush(now, poll.registry());
        }
        said.push(peer.is_down_now());
    }
    // The first attempt only detects that the connection was closed.
    assert_eq!(said, [false, false, true, false, false]);
}

/// Regression: a restarted node received no messages for up to a second, and so could not be elected.
#[test]
fn a_peer_that_sends_again_is_dialed_at_once() {
    let poll = Poll::new().unwrap();
    let mut peer = peer_at("127.0.0.1:1");
    for attempt in 0..5 {
        let now = Time(attempt * SECOND);
        peer.dial(now, poll.registry());
        peer.fail(&ErrorKind::TimedOut.into(), now, poll.registry());
    }
    let now = Time(4 * SECOND);
    assert!(peer.retry_at().unwrap() > now);
    peer.hurry(now);
    assert_eq!(peer.retry_at(), Some(now));
}

/// Tries to connect until a connection is established or no attempt is due. Returns whether the peer was reported to be
/// down. Each lookup fails at once.
fn keep_dialing(peer: &mut Outgoing, now: Time, poll: &mut Poll) -> bool {
    let mut events = mio::Events::with_capacity(8);
    let mut is_down = false;
    loop {
        if let Need::Resolve(name) = peer.dial(now, poll.registry()) {
            let failed = Err(LookupError::Failed("no answer".into()));
            peer.resolved(&name, &failed, now, poll.registry());
        }
        while peer.is_open() && !peer.is_established() {
            poll.poll(&mut events, None).unwrap();
            let _ = peer.read(now, poll.registry()) && peer.flush(now, poll.registry());
        }
        is_down |= peer.is_down_now();
        if peer.retry_at().is_none_or(|at| now < at) {
            return is_down;
        }
    }
}

/// Returns a peer with a name that was looked up.
fn peer_with_name(addresses: &[&str], poll: &Poll) -> Outgoing {
    let mut peer = peer_at("db1:7101");
    assert_matches!(peer.dial(Time(0), poll.registry()), Need::Resolve(_));
    let found = Ok(addresses
        .iter()
        .map(|address| address.parse().unwrap())
        .collect());
    peer.resolved("db1:7101", &found, Time(0), poll.registry());
    peer
}

/// Resets the connection; returns the time of the next attempt.
fn reset(peer: &mut Outgoing, now: Time, poll: &Poll) -> Time {
    peer.fail(&ErrorKind::ConnectionReset.into(), now, poll.registry());
    peer.retry_at().unwrap()
}

/// Regression: connections were reset while the name server did not answer, and no write succeeded for 10 s, although
/// all nodes were running where they had been.
#[test]
fn a_silent_name_server_does_not_keep_a_peer_disconnected() {
    let mut poll = Poll::new().unwrap();
    let (_there, address) = listener();
    let mut peer = peer_with_name(&[&address], &poll);
    keep_dialing(&mut peer, Time(0), &mut poll);
    // The first lookup after a reset is never answered, and so the last one.
    for (second, asks) in [(10, true), (20, false)] {
        let now = reset(&mut peer, Time(second * SECOND), &poll);
        let need = peer.dial(now, poll.registry());
        assert_eq!(need != Need::Nothing, asks);
        let now = if asks { now + LOOKUP_PATIENCE } else { now };
        peer.dial(now, poll.registry());
        assert!(peer.is_open());
        keep_dialing(&mut peer, now, &mut poll);
        assert!(peer.is_established());
    }
}

/// A peer may be known by a name and by an address.
#[test]
fn an_unanswered_lookup_leaves_time_for_other_addresses() {
    let mut poll = Poll::new().unwrap();
    let (_there, address) = listener();
    let mut peer = peer_at("db1:7101");
    peer.set_endpoints("db1:7101", Some(&address), Time(0));
    peer.dial(Time(0), poll.registry());
    let mut now = Time(0);
    for _ in 0..2 {
        now = peer.retry_at().unwrap();
        peer.dial(now, poll.registry());
    }
    assert!(now <= Time(3 * SECOND) && peer.is_open());
    keep_dialing(&mut peer, now, &mut poll);
    assert!(peer.is_established());
}

/// Regression: a name had an IPv4 and an IPv6 address, and the node listened on one of them. Each lost connection started
/// an election, because the other address refused.
#[test]
fn a_peer_is_up_while_any_address_accepts_connections() {
    let mut poll = Poll::new().unwrap();
    let (refusing, closed) = listener();
    let (there, address) = listener();
    drop(refusing);
    let mut peer = peer_with_name(&[&closed, &address], &poll);
    assert!(!keep_dialing(&mut peer, Time(0), &mut poll));
    assert!(peer.is_established(), "the other address is tried at once");
    for second in 1..5 {
        let now = reset(&mut peer, Time(second * SECOND), &poll);
        assert!(!keep_dialing(&mut peer, now, &mut poll));
        assert!(peer.is_established());
    }
    drop(there);
    let now = reset(&mut peer, Time(9 * SECOND), &poll);
    assert!(keep_dialing(&mut peer, now, &mut poll), "now both refuse");
}

/// The machine at the old address may not answer at all.
#[test]
fn a_new_address_of_a_name_is_dialed_at_once() {
    let mut poll = Poll::new().unwrap();
    let (_before, before) = listener();
    let (after, new) = listener();
    let mut peer = peer_with_name(&[&before], &poll);
    assert!(peer.is_open());
    let found = Ok(vec![new.parse().unwrap()]);
    peer.resolved("db1:7101", &found, Time(1), poll.registry());
    keep_dialing(&mut peer, Time(1), &mut poll);
    assert!(peer.is_established());
    after.set_nonblocking(true).unwrap();
    assert!(after.accept().is_ok());
}

#[test]
fn a_silent_address_leaves_time_for_the_next_one() {
    let mut poll = Poll::new().unwrap();
    let (_silent, silent) = listener();
    let (_there, there) = listener();
    let mut peer = peer_with_name(&[&silent, &there], &poll);
    // Its answer is not read.
    let now = peer.retry_at().unwrap();
    assert!(now <= Time(SECOND));
    peer.dial(now, poll.registry());
    keep_dialing(&mut peer, now, &mut poll);
    assert_eq!(peer.address, Some(there.parse().unwrap()));
    assert!(peer.is_established());
}

/// Regression: a network dropped large packets. The log had two lines for each connection, and none named the cause.
#[test]
fn connections_that_open_and_lose_everything_show_a_lossy_link() {
    let mut poll = Poll::new().unwrap();
    let (_there, address) = listener();
    let mut peer = peer_at(&address);
    let fail_after = |peer: &mut Outgoing, began: u64, seconds: u64, poll: &mut Poll| {
        connect(peer, Time(began * SECOND), poll);
        let ended = Time((began + seconds) * SECOND);
        peer.fail(&ErrorKind::TimedOut.into(), ended, poll.registry());
        peer.reached_since(ended).unwrap_err().unwrap()
    };
    // The link was cut.
    let why = fail_after(&mut peer, 0, 60, &mut poll);
    assert!(!why.contains("MTU"), "{why}");
    for began in [100, 110] {
        let why = fail_after(&mut peer, began, 3, &mut poll);
        assert!(why.contains("MTU"), "{why}");
    }
    let [told] = &peer.told[..] else {
        panic!("each cause is logged once: {:?}", peer.told);
    };
    assert!(told.contains("MTU"), "{told}");
    // The next connection counts only once it has lasted for longer.
    connect(&mut peer, Time(120 * SECOND), &mut poll);
    peer.flush(Time(123 * SECOND), poll.registry());
    peer.reached_since(Time(123 * SECOND)).unwrap_err();
    peer.flush(Time(125 * SECOND), poll.registry());
    peer.reached_since(Time(125 * SECOND)).unwrap();
}
