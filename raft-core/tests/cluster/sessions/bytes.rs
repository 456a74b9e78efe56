//! Encodings of requests and of the sessions in snapshots.

use raft_core::replica::{
    Command, Image, ReplicatedRequest, SESSION_WINDOW, Sequence, Serde, Serial, SessionId,
    Sessions, command_of,
};
use raft_core::{Bytes, EntryId, Index, Options, Payload, Span, Term};

use super::alone::{Alone, serial};

const SESSION: SessionId = SessionId(EntryId {
    term: Term(2),
    index: Index(3),
});

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn replicated_requests_keep_their_bytes() {
    let command = Bytes::from_static(b"x");
    let serial = Serial {
        session: SESSION,
        sequence: Sequence(9),
        lowest: Sequence(7),
    };
    let requests = [
        (ReplicatedRequest::Plain(command.clone()), "0078"),
        (
            ReplicatedRequest::InSession { serial, command },
            "0102000000000000000300000000000000090000000000000002\
             78",
        ),
        (
            ReplicatedRequest::Register {
                sessions_max: 5,
                reply_bytes_max: 6,
            },
            "020500000006000000",
        ),
        (
            ReplicatedRequest::Elapsed {
                span: Span(7),
                session_timeout: Some(Span(8)),
            },
            "0307000000000000000800000000000000",
        ),
        (
            ReplicatedRequest::Elapsed {
                span: Span(7),
                session_timeout: None,
            },
            "030700000000000000",
        ),
    ];
    for (request, expected) in requests {
        let bytes = request.encode();
        assert_eq!(hex(&bytes), expected);
        assert_eq!(ReplicatedRequest::decode(&bytes).as_ref(), Ok(&request));
        assert_eq!(command_of(&bytes), request.command().cloned());
    }
}

#[test]
fn a_sequence_outside_the_window_is_refused() {
    for (sequence, behind) in [(20, 16), (20, 255), (3, 4)] {
        let mut bytes = vec![1; 17];
        bytes.extend_from_slice(&u64::to_le_bytes(sequence));
        bytes.push(behind);
        assert!(ReplicatedRequest::decode(&Bytes::from(bytes)).is_err());
    }
}

#[test]
#[should_panic(expected = "a serial is checked before it is sent")]
fn encoding_an_invalid_serial_panics() {
    let serial = serial(SESSION, SESSION_WINDOW, 0);
    let command = Bytes::new();
    let _ = ReplicatedRequest::InSession { serial, command }.encode();
}

#[test]
fn a_command_of_a_session_may_be_empty() {
    let serial = serial(SESSION, SESSION_WINDOW - 1, 0);
    let command = Bytes::new();
    let request = ReplicatedRequest::InSession { serial, command };
    assert_eq!(ReplicatedRequest::decode(&request.encode()), Ok(request));
}

/// The request encodes the command unchanged, with one additional byte.
#[test]
fn a_request_adds_one_byte_to_its_command() {
    let mut alone = Alone::new(Options::default());
    alone.propose(300);
    let Payload::Command(request) = &alone.log.last().unwrap().payload else {
        panic!("it is a command");
    };
    let command = Serde(300_u64).encode();
    assert_eq!(request.len(), 1 + command.len());
    assert_eq!(command_of(request), Some(command));
}

#[test]
fn sessions_in_a_snapshot_keep_their_bytes() {
    let mut alone = Alone::new(Options {
        session_reply_bytes_max: 256,
        ..Options::default()
    });
    let session = alone.register();
    alone.propose_in(serial(session, 4, 3), 0);
    alone.elapse(9, 100);
    let mut image = Vec::new();
    alone.replica.sessions().write(&mut image).unwrap();
    let expected = [
        // The clock; then one mark, with its entry and the clock's value.
        "0900000000000000",
        "01000000",
        "04000000000000000900000000000000",
        // One session: its ID with the mark of the cluster, its last entry, the lowest sequence
        // number, and the space for replies.
        "01000000",
        "7e3a360f090eb4fa0200000000000000",
        "0300000000000000",
        "0300000000000000",
        "00100000",
        // One reply: its sequence number, its entry and the stored bytes.
        "01000000",
        "0400000000000000",
        "01000000000000000300000000000000",
        "01",
        "02000000",
        "0101",
    ];
    assert_eq!(hex(&image), expected.concat());
}

properties! {
    fn each_request_has_only_one_encoding(tag: u8, rest: Vec<u8>) -> bool {
        let mut bytes = vec![tag % 5];
        bytes.extend(rest);
        let bytes = Bytes::from(bytes);
        ReplicatedRequest::decode(&bytes).is_ok_and(|request| request.encode() == bytes)
            || ReplicatedRequest::decode(&bytes).is_err()
    }

    /// A changed byte is either detected, or gives other sessions that encode to exactly these bytes.
    fn a_damaged_image_is_refused_or_read_as_other_sessions(place: usize, by: u8) -> bool {
        let mut alone = Alone::new(Options::default());
        let (one, other) = (alone.register(), alone.register());
        for sequence in 1..5 {
            alone.propose_in(serial(one, sequence, 2.min(sequence)), sequence);
            alone.elapse(sequence, 100);
            alone.propose_in(serial(other, sequence, sequence), sequence);
        }
        let mut image = Vec::new();
        alone.replica.sessions().write(&mut image).unwrap();
        let place = place % image.len();
        image[place] = image[place].wrapping_add(by);
        let mut source = image.as_slice();
        let Ok(sessions) = Sessions::read(&mut source) else {
            return true;
        };
        let used = image.len() - source.len();
        let mut again = Vec::new();
        sessions.write(&mut again).unwrap();
        again == image[..used]
    }
}
