//! Recordings of a node: the limit of their memory, and the checks of their files and replays.

use raft_core::codec::DecodeError;
use raft_core::record::{Occasion, RecordedNode, Recording, RecordingError};
use raft_core::replica::{Serde, Setting, SnapshotDone};
use raft_core::{
    Body, Bytes, ClusterId, Configuration, Event, GroupId, Identity, Input, Member, Node, NodeId,
    Options, RequestId, Restored, Session, Span, StorageId, Time,
};

use super::comparisons;
use super::journal::Journal;
use super::subject::{LEADS, Subject, append, command, id, sent};

/// The memory of a recording.
const MEMORY_BYTES: usize = 64 << 10;
/// The pieces of a file with one part: the version, and then the frame and the content of the header and of the part.
const PIECES_OF_ONE_PART: usize = 5;

fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(node.into()),
    }
}

/// Returns a node that is recorded with its commands.
fn recorded(options: Options, configuration: Configuration) -> RecordedNode {
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(0xc1),
        member: member(1),
    };
    let restored = Restored::new(identity, configuration);
    let mut node = RecordedNode::new(Node::new(Time(0), options, restored, 0).unwrap());
    node.drain(&mut Vec::new());
    node.record(MEMORY_BYTES);
    node.record_commands();
    node
}

fn three_voters() -> Configuration {
    Configuration::of_voters([1, 2, 3].map(member))
}

/// Returns the proposal of a command of 1,000 bytes.
fn proposal(request: u64) -> Event {
    Event {
        at: Time(0),
        input: Input::Propose {
            request: RequestId(request),
            command: Bytes::from(vec![7; 1_000]),
        },
    }
}

fn pieces_of(node: &RecordedNode) -> Option<Vec<Bytes>> {
    node.recording(&Occasion::new("a test", Time(0), 0))
}

fn read(pieces: &[Bytes]) -> Result<Recording, RecordingError> {
    Recording::read(&pieces.concat().into())
}

/// A replay relies on this check, and would panic.
#[test]
fn a_recording_with_a_cut_command_is_refused_despite_a_valid_checksum() {
    let mut node = recorded(Options::default(), three_voters());
    node.handle(proposal(1));
    let mut pieces = pieces_of(&node).unwrap();
    read(&pieces).unwrap();

    let mut part = pieces.pop().unwrap();
    part.truncate(part.len() - 10);
    let frame = [u32::try_from(part.len()).unwrap(), crc32fast::hash(&part)];
    *pieces.last_mut().unwrap() = frame.map(u32::to_le_bytes).concat().into();
    pieces.push(part);

    let expected = RecordingError::Content {
        what: "part 1 of 1".to_string(),
        cause: DecodeError::Truncated {
            what: "the commands of a call",
            needed: 1_000,
            found: 990,
        },
    };
    assert_eq!(read(&pieces).unwrap_err(), expected);
}

/// Returns the pieces of a recording with two parts, of a node with this limit for requests.
fn two_parts(requests_max: u32) -> Vec<Bytes> {
    let options = Options {
        requests_max,
        ..Options::default()
    };
    let mut node = recorded(options, three_voters());
    for request in 1..=20 {
        node.step(proposal(request));
    }
    let pieces = pieces_of(&node).unwrap();
    assert_eq!(pieces.len(), PIECES_OF_ONE_PART + 2);
    pieces
}

#[test]
fn a_replay_notices_a_checkpoint_that_differs_in_one_option() {
    let differences = |pieces: &[Bytes]| {
        let recording = read(pieces).unwrap();
        recording.replay().filter(|step| !step.is_same).count()
    };
    let mut pieces = two_parts(100);
    assert_eq!(differences(&pieces), 0);

    let other = two_parts(101);
    pieces[PIECES_OF_ONE_PART..].clone_from_slice(&other[PIECES_OF_ONE_PART..]);
    assert_eq!(differences(&pieces), 1);
}

#[test]
fn a_node_whose_state_takes_more_than_an_eighth_of_the_memory_is_not_recorded() {
    let members = || (1..=10).map(member);
    let mut configuration = Configuration::of_voters(members());
    let addresses = members().map(|member| (member, "a".repeat(1_000)));
    configuration.addresses = addresses.collect();
    let mut node = recorded(Options::default(), configuration);
    assert!(pieces_of(&node).is_none());

    node.record(2 * MEMORY_BYTES);
    assert!(pieces_of(&node).is_some());
}

/// Checks that a run gives the same recording with each secret, and that this recording replays.
fn check_hides(run: impl Fn(u64) -> Subject<Journal>) {
    let [first, second] = [4_711, 4_712].map(|secret| {
        let occasion = Occasion::new("a test", Time(0), 0);
        run(secret).replica.recording(&occasion, Time(0)).unwrap().1
    });
    assert_eq!(first, second);
    assert!(read(&first).unwrap().replay().all(|step| step.is_same));
}

/// Regression: the checksum of a command singled out a secret of four digits.
#[test]
fn a_recording_does_not_depend_on_the_content_of_commands() {
    check_hides(|secret| {
        let mut subject = Subject::leader(Options::default(), Journal::default());
        // The first command is in the checkpoint of the second recording.
        for request in [1, 2].map(RequestId) {
            subject.set(Setting::RecordingBytes(MEMORY_BYTES));
            subject.act(|replica, at| replica.propose(at, request, &Serde(secret)));
        }
        subject
    });
}

#[test]
fn a_recording_does_not_depend_on_the_hashes_of_states() {
    check_hides(|secret| {
        let mut subject = comparisons::follower();
        subject.set(Setting::RecordingBytes(MEMORY_BYTES));
        let mut entry = command(secret);
        let previous = subject.replica.status().last;
        entry.id = id(1, previous.index.0 + 1);
        let index = entry.id.index;
        subject.receive(2, LEADS, append(previous, index.0, vec![entry]));
        subject.receive(2, Session::default(), Body::CompareStates { index });
        let own = subject.frozen.take().unwrap().hash();
        let (.., body) =
            sent(&subject.act(|replica, at| replica.complete(at, SnapshotDone::Hashed(own))))
                .remove(0);
        assert!(matches!(body, Body::StateHash { .. }), "{body:?}");
        subject.receive(3, Session::default(), body);
        subject
    });
}

#[test]
fn a_recording_does_not_depend_on_the_hashes_of_initial_states() {
    check_hides(|secret| {
        let mut subject = Subject::follower(Options::default(), Journal(vec![secret]));
        subject.set(Setting::RecordingBytes(MEMORY_BYTES));
        // The replica asks for the leader's initial state before it answers.
        let mut messages = sent(&subject.follow_for(Span::from_millis(1_000)));
        messages.retain(|(.., body)| matches!(body, Body::AskInitialState { .. }));
        let (_, session, question) = messages.remove(0);
        subject.receive(3, session, question);
        subject
    });
}
