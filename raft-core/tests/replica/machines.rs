//! Optional methods of state machines.

use std::cell::RefCell;

use raft_core::replica::{
    Applied, Command, Output, RequestError, Sequence, Serde, Serial, SessionId, StateMachine,
};
use raft_core::{Bytes, EntryId, Options, RequestId};
use serde::{Deserialize, Serialize};

use super::journal::Journal;
use super::subject::{Subject, replies};

/// Applies one-byte commands without decoding them, and lets the replica decode the others.
#[derive(Debug, Default)]
struct Quick {
    encoded: Vec<Vec<u8>>,
    decoded: Vec<u64>,
    prepared: RefCell<Vec<Vec<u8>>>,
}

impl StateMachine for Quick {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = ();

    fn apply(&mut self, entry: Applied<Serde<u64>>) {
        self.decoded.push(entry.command.0);
    }

    fn apply_encoded(&mut self, _id: EntryId, command: &[u8]) -> Option<()> {
        let quick = command.len() == 1;
        quick.then(|| self.encoded.push(command.to_vec()))
    }

    fn prepare<'a>(&self, commands: impl Iterator<Item = &'a [u8]>) {
        let commands = commands.map(<[u8]>::to_vec);
        self.prepared.borrow_mut().extend(commands);
    }

    fn query(&self, (): &()) {}

    type Image = Serde<()>;

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _image: Serde<()>) {}

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

fn bytes(command: u64) -> Vec<u8> {
    Serde(command).encode().to_vec()
}

#[test]
fn a_machine_may_apply_encoded_commands_and_decode_the_rest() {
    let mut subject = Subject::leader(Options::default(), Quick::default());
    for command in [7, 1_000, 8] {
        subject.act(|replica, at| replica.propose(at, RequestId(command), &Serde(command)));
    }
    let machine = subject.replica.unchecked_machine();
    assert_eq!(machine.encoded, [bytes(7), bytes(8)]);
    assert_eq!(machine.decoded, [1_000]);
}

#[test]
fn a_machine_prepares_every_command_before_applying_it() {
    let mut subject = Subject::leader(Options::default(), Quick::default());
    let registered = subject.act(|replica, at| replica.register(at, RequestId(1)));
    let session = registered.iter().find_map(|output| match output {
        Output::Registered { session, .. } => Some(*session),
        _ => None,
    });
    let session: SessionId = session.unwrap();
    let (sequence, lowest) = (Sequence(1), Sequence(1));
    let serial = Serial {
        session,
        sequence,
        lowest,
    };
    subject.act(|replica, at| replica.propose_in(at, RequestId(2), serial, &Serde(1_000)));
    subject.act(|replica, at| replica.propose(at, RequestId(3), &Serde(7)));
    let prepared = subject.replica.unchecked_machine().prepared.borrow();
    assert_eq!(*prepared, [bytes(1_000), bytes(7)]);
}

#[test]
fn a_machine_has_no_stored_replies_or_durable_state_by_default() {
    assert_eq!(Journal::encode_reply(&1), None);
    assert_eq!(Journal::default().durable(), None);
}

/// In formats that are not self-describing, a field that serde skips cannot be decoded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Note {
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    urgent: bool,
    at: u64,
    text: Vec<u64>,
}

/// Counts notes.
#[derive(Default)]
struct Notes(usize);

impl StateMachine for Notes {
    type Command = Serde<Note>;
    type Query = ();
    type Reply = usize;

    fn apply(&mut self, _entry: Applied<Serde<Note>>) -> usize {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): &()) -> usize {
        self.0
    }

    type Image = Serde<usize>;

    fn image(&self) -> Serde<usize> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<usize>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}

/// Regression: one such command in the log stopped every node, after each restart again.
#[test]
fn a_command_that_cannot_be_decoded_is_refused_before_replication() {
    let mut subject = Subject::leader(Options::default(), Notes::default());
    let mut propose = |number, to: Option<&str>, text| {
        let note = Serde(Note {
            to: to.map(str::to_string),
            urgent: true,
            // Interpreted as a length, this exceeds any memory.
            at: u64::MAX / 2,
            text,
        });
        let outputs = subject.act(|replica, at| replica.propose(at, RequestId(number), &note));
        replies(&outputs)
    };
    // A million numbers take eight times as much memory as their encoding.
    let large = vec![1; 1_000_000];
    assert_eq!(propose(1, Some("a"), large), [(1, Ok(1))]);
    let refused = Err(RequestError::Unreadable);
    assert_eq!(propose(2, None, vec![]), [(2, refused)]);
    assert_eq!(propose(3, Some("a"), vec![]), [(3, Ok(2))]);
}

/// The limit on declared lengths is above the largest command that can be replicated.
#[test]
fn a_large_command_can_be_decoded() {
    let text = "x".repeat(65 << 20);
    let command = Serde(text.clone()).encode();
    let Serde(found) = Serde::<String>::decode(&command).unwrap();
    assert!(found == text);
}
