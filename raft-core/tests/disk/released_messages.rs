//! The messages that release 0.1.2 expects in the fields of others keep their bytes, through the
//! codec and through serde.

#![expect(clippy::unwrap_used, reason = "a failure in a helper fails its test")]

use raft_core::{
    Body, Boot, Bytes, DiskHealth, EntryId, Envelope, Extension, Index, Readiness, Session,
    StateFingerprint, Term, Time, Versions, codec,
};
use serde_json::value::{Serializer, Value};

use crate::golden::{identity, member};

const PINNED: &str = include_str!("released_messages.txt");

/// The JSON of each message, up to its term.
const JSON_START: &str = concat!(
    r#"{"from":{"group":3,"cluster":12,"member":{"node":1,"store":161}},"#,
    r#""boot":5,"to":{"node":2,"store":162},"#
);

const ID: EntryId = EntryId {
    term: Term(3),
    index: Index(9),
};

/// The boot of the receiver.
const BOOT: Boot = Boot(7);

/// Epoch 9, pass 2, and the distances 1 and 3.
const SEQUENCE: u64 = 3 << 48 | 1 << 37 | 2 << 33 | 1 << 32 | 9 << 2;

const fn session(term: u64, added: u64, counter: u64) -> Session {
    Session {
        term: Term(term),
        added: Index(added),
        counter,
    }
}

fn envelope(session: Session, body: Body) -> Envelope {
    Envelope {
        from: identity(),
        boot: Boot(5),
        to: member(2),
        term: Term(4),
        session,
        body,
    }
}

/// Returns the pinned frame and JSON of a message.
fn pinned(name: &str) -> (Vec<u8>, String) {
    let mut lines = PINNED.lines().skip_while(|line| *line != name).skip(1);
    let hex = lines.next().expect("the message is pinned");
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let frame = (0..hex.len()).step_by(2).map(byte).collect();
    (frame, format!("{JSON_START}{}", lines.next().unwrap()))
}

fn frame_of(envelope: &Envelope) -> Vec<u8> {
    let mut frame = Vec::new();
    codec::encode_control(envelope, &mut frame);
    codec::encode_bulk(&envelope.body, &mut frame);
    frame
}

/// Sends a message as a driver written for 0.1.2 may: through serde, and beside that the fields
/// that serde skips. They have the layout of the codec here, so that the pinned frames show them.
fn send_by_hand(envelope: &Envelope) -> (String, Vec<u8>) {
    let mut skipped = Vec::new();
    if let Body::SnapshotChunk { bytes, .. } = &envelope.body {
        skipped.extend(bytes);
    } else if let Body::ForwardProposals { commands, .. } = &envelope.body {
        let lengths = std::iter::once(commands.len()).chain(commands.iter().map(Bytes::len));
        skipped.extend(lengths.flat_map(|length| u32::try_from(length).unwrap().to_le_bytes()));
        skipped.extend(commands.concat());
    }
    (serde_json::to_string(envelope).unwrap(), skipped)
}

/// Receives what [`send_by_hand`] has sent.
fn receive_by_hand(json: &str, skipped: &[u8]) -> Envelope {
    let mut envelope: Envelope = serde_json::from_str(json).unwrap();
    let mut skipped = Bytes::copy_from_slice(skipped);
    if let Body::SnapshotChunk { bytes, .. } = &mut envelope.body {
        *bytes = skipped;
    } else if let Body::ForwardProposals { commands, .. } = &mut envelope.body {
        let count = take_length(&mut skipped);
        let lengths: Vec<_> = (0..count).map(|_| take_length(&mut skipped)).collect();
        commands.extend(lengths.iter().map(|length| skipped.split_to(*length)));
    }
    envelope
}

fn take_length(bytes: &mut Bytes) -> usize {
    u32::from_le_bytes(bytes.split_to(4)[..].try_into().unwrap()) as usize
}

/// Checks a driver that encodes the session and the body separately.
fn check_by_fields(envelope: &Envelope, json: &str) {
    let pinned: Value = serde_json::from_str(json).unwrap();
    let (session, body) = codec::to_wire_form(envelope.session, &envelope.body)
        .unwrap_or_else(|| (envelope.session, envelope.body.clone()));
    assert_eq!(serde_json::to_value(session).unwrap(), pinned["session"]);
    assert_eq!(Body::serialize(&body, Serializer).unwrap(), pinned["body"]);

    let mut session = serde_json::from_value(pinned["session"].clone()).unwrap();
    let mut body = Body::deserialize(&pinned["body"]).unwrap();
    codec::from_wire_form(&mut session, &mut body);
    assert_eq!(session, envelope.session);
    assert!(body == envelope.body || codec::has_bulk(&body), "{body:?}");
}

/// Checks a message in both directions: through the codec, and through a driver that uses serde.
fn check(name: &str, envelope: &Envelope) {
    let (frame, json) = pinned(name);
    assert_eq!(frame_of(envelope), frame, "{name}");
    let mut rest = Bytes::from(frame.clone());
    assert_eq!(codec::decode_envelope(&rest).as_ref(), Ok(envelope));

    let control_bytes = take_length(&mut rest);
    let (control, bulk) = rest.split_at(control_bytes);
    assert_eq!(
        send_by_hand(envelope),
        (json.clone(), bulk.into()),
        "{name}"
    );
    assert_eq!(receive_by_hand(&json, bulk), *envelope, "{name}");
    let compact = bincode::serde::encode_to_vec(envelope, bincode::config::standard());
    assert_eq!(compact.unwrap(), control, "{name}");
    check_by_fields(envelope, &json);

    // A message that differs in one byte may be another one, but keeps its own bytes.
    for position in 0..frame.len() {
        for byte in [0, 1, 2, 4, 20, 22, 29, 250, 255] {
            let mut changed = frame.clone();
            changed[position] = byte;
            if let Ok(decoded) = codec::decode_envelope(&changed.clone().into()) {
                assert_eq!(frame_of(&decoded), changed, "{name}: {decoded:?}");
            }
        }
    }
}

#[test]
fn a_disk_report_keeps_its_bytes() {
    let disk = DiskHealth::Full;
    let mut report = envelope(Session::default(), Body::DiskReport { disk });
    report.term = Term(0);
    check("disk report", &report);
}

#[test]
fn the_messages_of_a_snapshot_transfer_keep_their_bytes() {
    let fetch = Body::FetchSnapshot {
        id: Some(ID),
        at_least: Index(8),
        offset: 300,
    };
    let progress = Body::SnapshotProgress {
        id: ID,
        at_least: Index(8),
        received_bytes: 300,
    };
    check("snapshot progress", &envelope(Session::default(), progress));
    let exchange = session(0, 200, 6);
    check("part request", &envelope(exchange, fetch));
    let part = Body::SnapshotChunk {
        id: ID,
        offset: 300,
        total: 304,
        bytes: Bytes::from_static(b"part"),
    };
    check("part", &envelope(exchange, part));
    check("no part", &envelope(exchange, Body::NoSnapshot));
}

#[test]
fn the_messages_about_states_keep_their_bytes() {
    let state = |has_snapshot: bool| StateFingerprint {
        hash: 12,
        program: 11,
        is_replaced: !has_snapshot,
        has_snapshot,
    };
    let question = Body::AskInitialState { state: state(true) };
    check("initial question", &envelope(session(0, 0, 5), question));
    let answer = |state| envelope(session(0, 0, 7), Body::InitialState { state });
    check("initial answer", &answer(Some(state(false))));
    check("initial unknown", &answer(None));
    let early = Body::CompareStates { index: Index(9) };
    check("early comparison", &envelope(Session::default(), early));
}

#[test]
fn client_addresses_keep_their_bytes() {
    let address = |is_reply, asker| {
        let address = "a:1".into();
        envelope(
            Session::default(),
            Body::ClientAddress {
                address,
                is_reply,
                asker,
            },
        )
    };
    check("address question", &address(false, Boot(5)));
    check("address answer", &address(true, BOOT));
}

#[test]
fn the_votes_of_founders_keep_their_bytes() {
    let ask = u64::from_le_bytes(*b"raft-ver");
    let question = Body::RequestPreVote { last: ID };
    check("founder question", &envelope(session(5, ask, 6), question));
    let answer = Body::PreVoteReply {
        granted: true,
        versions: Some(Versions {
            commands: 2,
            records: 4,
        }),
    };
    check("founder answer", &envelope(session(5, ask, 6), answer));
    let echo = Body::VoteReply {
        granted: true,
        versions: None,
    };
    check("founder of 0.1.2", &envelope(session(4, ask, 6), echo));
}

#[test]
fn forwarded_requests_keep_their_bytes() {
    let marked = |mark: u64| session(4, SEQUENCE | mark, 6);
    let commands = vec![Bytes::from_static(b"set")];
    let repeated = Body::ForwardProposals { commands };
    check("repeated proposals", &envelope(marked(1), repeated));
    let probe = Body::ForwardProposals { commands: vec![] };
    check("probe", &envelope(marked(0), probe));
    check("receipt", &envelope(marked(0), Body::ProposalsReceipt));
    let under_way = Body::ControlUnderWay;
    check("under way", &envelope(session(4, 9 << 2, 6), under_way));
}

#[test]
fn extension_messages_keep_their_bytes() {
    let check_extension = |name, message: Extension| {
        let (session, body) = message.encode(BOOT);
        check(name, &envelope(session, body));
    };
    let stamp = Time(8);
    let question = Extension::AskReadiness {
        stamp,
        commit: Index(9),
        is_newcomer: true,
    };
    check_extension("readiness question", question);
    let readiness = Readiness::Ready;
    check_extension(
        "readiness answer",
        Extension::Readiness { stamp, readiness },
    );
    check_extension("variants question", Extension::AskVariants);
    let (json, skipped) = (pinned("variants answer").1, [3, 1, 0, 0, 0, 0, 1, 0, 0, 0]);
    let answer = Extension::of(&receive_by_hand(&json, &skipped).body).unwrap();
    assert!(matches!(&answer, Extension::KnownVariants(variants) if variants.len() == 2));
    check_extension("variants answer", answer);
}
