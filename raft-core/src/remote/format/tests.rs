//! Tests of the encoding of messages, and of streams that are not in this format.

use alloc::string::{String, ToString};
use alloc::{vec, vec::Vec};

use bytes::{BufMut, Bytes, BytesMut};
use quickcheck::{Arbitrary, Gen};

use super::calls::{self, AdminRequest, Call, Joiner, MemberList, decode_events, encode_events};
use super::check::{check_client_frames, read};
use super::frame::{FRAME_HEADER_BYTES, frame, take_frame};
use super::intake::Received;
use super::messages::*;
use crate::remote::retry::Failure;
use crate::replica::{Sequence, Serial, SessionId};
use crate::{ClusterId, Consistency, EntryId, GroupId, Index, NodeId, Span};

const SEEDS: u64 = 500;

fn entry(choices: &mut Gen) -> EntryId {
    EntryId::of(u64::arbitrary(choices), u64::arbitrary(choices))
}

fn request(choices: &mut Gen) -> Request {
    let bytes = Bytes::from(Vec::<u8>::arbitrary(choices));
    match u8::arbitrary(choices) % 5 {
        0 => Request::Register,
        1 => {
            let serial = Serial {
                session: SessionId(entry(choices)),
                sequence: Sequence(u64::arbitrary(choices)),
                lowest: Sequence(u64::arbitrary(choices)),
            };
            Request::Command(serial, bytes)
        }
        2 => Request::Query(Consistency::Lease, bytes),
        3 => Request::Call(bytes),
        _ => Request::Query(Consistency::Linearizable, bytes),
    }
}

fn answer(choices: &mut Gen) -> Answer {
    match u8::arbitrary(choices) % 3 {
        0 => Answer::Reply(Bytes::from(Vec::<u8>::arbitrary(choices))),
        1 => Answer::Registered(SessionId(entry(choices))),
        _ => {
            let failure = failure(2 + u8::arbitrary(choices) % 6).unwrap();
            Answer::Failed(failure, String::arbitrary(choices))
        }
    }
}

fn hello() -> Hello {
    Hello {
        password: Bytes::from("sesame"),
        group: None,
        asks_cluster: false,
    }
}

fn question() -> Hello {
    Hello {
        password: Bytes::new(),
        group: None,
        asks_cluster: true,
    }
}

#[test]
fn a_stranger_may_ask_for_the_cluster_only_once() {
    for (second, refusal) in [(hello(), None), (question(), Some(Refusal::Malformed))] {
        let mut stream = frame(|out| question().put(out));
        stream.unsplit(frame(|out| second.put(out)));
        assert_eq!(read(&stream, stream.len()).1, refusal);
    }
}

#[test]
fn messages_decode_to_themselves_from_any_split_of_the_stream() {
    for seed in 0..SEEDS {
        let choices = &mut Gen::from_size_and_seed(20, seed);
        let mut stream = frame(|out| hello().put(out));
        let mut expected = vec![Received::Hello(hello())];
        for id in 0..4 {
            let request = request(choices);
            stream.unsplit(frame(|out| request.put(id, out)));
            expected.push(Received::Request(id, request));
        }
        for piece in [1, 7, stream.len()] {
            assert_eq!(read(&stream, piece), (expected.clone(), None), "{seed}");
        }
        let answer = answer(choices);
        let mut sent = frame(|out| answer.put(seed, out));
        let body = take_frame(&mut sent, ANSWER_BYTES_MAX).unwrap().unwrap();
        assert_eq!(Answer::decode(body), Ok((seed, answer)));
    }
}

/// Regression: the reason to refuse a first frame without room for the magic depended on how the network split it.
#[test]
fn a_first_frame_that_is_too_short_is_of_another_protocol() {
    let stream = b"\0\0\0\0\0\0\x02\0GET a";
    for piece in [1, stream.len()] {
        assert_eq!(
            read(stream, piece).1,
            Some(Refusal::Foreign(Protocol::Other))
        );
    }
}

/// Regression: with a password of 776 bytes, the first bytes looked like a TLS handshake.
#[test]
fn a_password_may_have_any_length() {
    for length in [0, 6, 776, 40_000, u16::MAX.into()] {
        let hello = Hello {
            password: vec![7; length].into(),
            ..hello()
        };
        let stream = frame(|out| hello.put(out));
        let expected = (vec![Received::Hello(hello)], None);
        assert_eq!(read(&stream, stream.len()), expected, "{length} bytes");
    }
}

/// A program on the wrong port learns it from the first answer, in its own protocol.
#[test]
fn clients_of_other_protocols_get_an_error_in_theirs() {
    let peer = frame(|out| out.put_slice(b"raft-tcp\x01\0"));
    for (stream, found, answer) in [
        (
            &b"GET / HTTP/1.1\r\n\r\n"[..],
            Protocol::Http,
            &b"HTTP/1.1 400 "[..],
        ),
        (
            b"*1\r\n$4\r\nPING\r\n",
            Protocol::Other,
            b"-ERR this port is for",
        ),
        (b"PING\r\n", Protocol::Other, b"-ERR "),
        (&peer, Protocol::Peer, b""),
    ] {
        let refusal = read(stream, stream.len()).1.unwrap();
        assert_eq!(refusal, Refusal::Foreign(found));
        assert!(refusal.answer().starts_with(answer), "{refusal}");
    }
    let tls = [22, 3, 1, 2, 0, 1, 0, 1];
    assert_eq!(read(&tls, 8).1, Some(Refusal::Encrypted));
}

#[test]
fn later_minor_versions_are_accepted_and_outdated_or_major_ones_refused() {
    let later = |major: u16, minor: u16| {
        let mut body = BytesMut::new();
        hello().put(&mut body);
        body[8..10].copy_from_slice(&major.to_le_bytes());
        body[10..12].copy_from_slice(&minor.to_le_bytes());
        body.put_slice(b"a field that this version does not know");
        let mut stream = frame(|out| out.put_slice(&body));
        stream.unsplit(frame(|out| Request::Other(99).put(7, out)));
        read(&stream, stream.len())
    };
    let minor = MINOR + 1;
    let expected = vec![
        Received::Hello(hello()),
        Received::Request(7, Request::Other(99)),
    ];
    assert_eq!(later(MAJOR, minor), (expected, None));
    let major = MAJOR + 1;
    let refusal = Refusal::Version { major, minor: 0 };
    assert_eq!(later(major, 0), (vec![], Some(refusal)));
    for minor in 0..5 {
        let refusal = Refusal::Outdated {
            sender: "client",
            minor,
        };
        assert!(refusal.to_string().ends_with("to 0.1.2 first"));
        assert_eq!(later(MAJOR, minor), (vec![], Some(refusal)));
    }
}

/// Clients and servers of different releases talk to each other.
#[test]
fn the_encoding_of_commands_and_failures_is_stable() {
    let serial = Serial {
        session: SessionId(EntryId::of(2, 5)),
        sequence: Sequence(3),
        lowest: Sequence(1),
    };
    let command = Request::Command(serial, Bytes::from("x"));
    let refused = Answer::Failed(Failure::Refused, "no".to_string());
    let check = |put: &dyn Fn(&mut BytesMut), expected: &[u8]| assert_eq!(frame(put), expected);
    check(
        &|out| command.put(7, out),
        b"*\0\0\0\x1f\xa6O8\x07\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\
          \x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0x",
    );
    check(
        &|out| refused.put(7, out),
        b"\x0b\0\0\0\x0a\x88\x80a\x07\0\0\0\0\0\0\0\x07no",
    );
}

/// Variants of calls are only appended, and the fields of their types never change.
#[test]
fn the_encoding_of_calls_is_stable() {
    use crate::replica::{Batch, Emitted, Position, WatchRefusal};

    let cluster = ClusterId(9);
    let wait = Span(5);
    let node = NodeId(4);
    let after = Position {
        cluster,
        group: GroupId(8),
        index: Index(7),
        events: 6,
    };
    let joiner = Joiner {
        node,
        address: "a".into(),
        is_learner: true,
    };
    let check = |call, expected: &[u8]| assert_eq!(calls::encode(&call, &[]), expected, "{call:?}");
    check(Call::Stale, b"\0");
    check(Call::Position, b"\x02");
    let events = Call::Events {
        after,
        is_prefix: true,
        wait,
    };
    check(events, b"\x03\x09\x08\x07\x06\x01\x05");
    check(Call::Roster { known: 3, wait }, b"\x04\x03\x05");
    let attach = Call::Order(None, AdminRequest::Attach(vec![joiner]));
    check(attach, b"\x05\0\x03\x01\x04\x01a\x01");
    let record = Call::Order(Some(node), AdminRequest::Record(None));
    check(record, b"\x05\x01\x04\x09\0");
    let roster = MemberList {
        cluster,
        is_current: true,
        members: vec![(node, Some("a".into()))],
    };
    let expected: &[u8] = b"\x09\x01\x01\x04\x01\x01a";
    assert_eq!(calls::encode(&roster, &[]), expected);
    let events = vec![Emitted {
        position: after,
        key: "k".into(),
        value: "va".into(),
    }];
    let check = |reply, expected: &'static [u8]| {
        assert_eq!(encode_events(&reply), expected);
        assert_eq!(decode_events(expected.into()), Some(reply));
        assert_eq!(decode_events(expected[..expected.len() - 1].into()), None);
    };
    let batch = Batch {
        events,
        end: after,
        has_more: false,
    };
    let expected = b"\0\x09\x08\x07\x06\x07\0\0\0\0\0\0\0\x06\0\0\0\x01\0\0\0\x02\0\0\0kva";
    check(Ok(batch), expected);
    let start = after;
    let refusal = WatchRefusal::OtherCluster { after, start };
    check(Err(refusal), b"\x01\x01\x09\x08\x07\x06\x09\x08\x07\x06");
}

#[test]
fn the_encoding_of_groups_and_withdrawals_is_stable() {
    let body = |put: &dyn Fn(&mut BytesMut)| frame(put).split_off(FRAME_HEADER_BYTES).freeze();
    let in_group = Request::InGroup(GroupId(2), ClusterId(3), Request::Register.into());
    for (request, expected) in [
        (Request::Withdraw(Span(9)), &b"\x05\x09\0\0\0\0\0\0\0"[..]),
        (
            in_group,
            b"\x06\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
        ),
    ] {
        let bytes = body(&|out| request.put(7, out));
        assert_eq!(bytes[8..], *expected);
        assert_eq!(Request::decode(bytes), Ok((7, request)));
    }
    for (answer, expected) in [
        (Answer::OtherCluster, &b"\x08"[..]),
        (Answer::Withdrawn(Withdrawal::Released), b"\x09\0"),
        (Answer::Withdrawn(Withdrawal::Executing), b"\x09\x01"),
        (Answer::Withdrawn(Withdrawal::Delayed), b"\x09\x02"),
    ] {
        let bytes = body(&|out| answer.put(7, out));
        assert_eq!(bytes[8..], *expected);
        assert_eq!(Answer::decode(bytes), Ok((7, answer)));
    }
}

#[test]
fn the_encoding_of_hellos_and_welcomes_is_stable() {
    let body = |put: &dyn Fn(&mut BytesMut)| frame(put).split_off(FRAME_HEADER_BYTES).freeze();
    let start = b"raft-cli\x01\0\x06\0";
    for (group, end) in [(None, &b""[..]), (Some(GroupId(2)), b"\x01\x02")] {
        let hello = Hello { group, ..hello() };
        let expected = [start, &b"\x06\0sesame"[..], end].concat();
        assert_eq!(body(&|out| hello.put(out)), expected);
    }

    let expected = [start, &b"\0\0\0\x01"[..]].concat();
    assert_eq!(body(&|out| question().put(out)), expected);
    let answer = Welcome::Cluster(ClusterId(9));
    let expected = [start, &[1, 9][..], &[0; 15]].concat();
    assert_eq!(body(&|out| answer.put(out)), expected);

    let of_server = Terms {
        request_bytes_max: 5,
        requests_max: 6,
        waiting_bytes_max: 7,
        node: NodeId(1),
        roster: MemberList::default(),
        group: None,
        host_cluster: None,
    };
    let of_host = Terms {
        group: Some(GroupId(2)),
        host_cluster: Some(ClusterId(9)),
        ..of_server.clone()
    };
    let shared = b"\0\x05\0\0\0\0\0\0\0\x06\0\0\0\x01\0\0\0";
    for (terms, end) in [(of_server, &b"\0\x07"[..]), (of_host, b"\x01\x02\x07\x09")] {
        let welcome = Welcome::Accepted(terms);
        let bytes = body(&|out| welcome.put(out));
        assert_eq!(bytes, [start, &shared[..], end].concat());
        assert_eq!(Welcome::decode(bytes), Ok(welcome));
    }
}

/// Otherwise one frame could overflow the stack of a port.
#[test]
fn requests_to_groups_do_not_nest() {
    let (_, request) = Request::decode(vec![6; 1 << 20].into()).unwrap();
    assert!(matches!(request, Request::InGroup(.., inner) if *inner == Request::Other(6)));
}

#[test]
fn arbitrary_bytes_are_read_or_refused_within_the_limit() {
    for seed in 0..500 {
        let choices = &mut Gen::from_size_and_seed(1_500, seed);
        check_client_frames(&Vec::<u8>::arbitrary(choices), 5);
    }
}
