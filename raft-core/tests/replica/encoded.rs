//! Commands that a client has encoded: the log gets their bytes, after the checks of all commands.

use raft_core::replica::{
    Applied, Command, CommandError, Output, Replica, ReplicatedRequest, RequestError,
    SESSION_WINDOW, Sequence, Serde, Serial, StateMachine, command_of,
};
use raft_core::{
    Action, Body, Boot, Bytes, Event, ForwardOutcome, Input, Options, Payload, RequestId, Term,
    Time,
};

use super::subject::{Subject, deferring, id, proposals_session, replies, sent};

/// A command of one byte. It ignores what follows, so its encoding can differ from the bytes that it came from.
struct First(u8);

const ORDINARY: u8 = 1;
const UNKNOWN: u8 = 2;
const OF_VERSION_1: u8 = 3;
const PANICS_IN_DECODE: u8 = 4;
const PANICS_IN_DROP: u8 = 5;

impl Command for First {
    fn encode(&self) -> Bytes {
        vec![self.0].into()
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        let first = *bytes.first().ok_or_else(|| CommandError("empty".into()))?;
        assert_ne!(first, PANICS_IN_DECODE, "planned panic");
        Ok(Self(first))
    }
}

impl Drop for First {
    fn drop(&mut self) {
        assert_ne!(self.0, PANICS_IN_DROP, "planned panic");
    }
}

struct Machine;

impl StateMachine for Machine {
    type Command = First;
    type Query = ();
    type Reply = usize;
    type Image = Serde<()>;

    fn apply(&mut self, entry: Applied<First>) -> usize {
        entry.command.0.into()
    }
    fn query(&self, (): &()) -> usize {
        0
    }
    fn image(&self) -> Serde<()> {
        Serde(())
    }
    fn restore(&mut self, _: Serde<()>) {}
    fn knows(&self, command: &First) -> bool {
        command.0 != UNKNOWN
    }
    fn commands_version(&self) -> u32 {
        1
    }
    fn version_of(&self, command: &First) -> u32 {
        (command.0 == OF_VERSION_1).into()
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}

/// Returns the options with which a new cluster does not enable version 1.
fn holding() -> Options {
    Options {
        holds_versions: true,
        ..Options::default()
    }
}

/// Returns a serial in the session that the first request to a leader begins.
fn serial(sequence: u64, lowest: u64) -> Serial {
    let mut subject = Subject::leader(holding(), Machine);
    let outputs = subject.act(|replica, at| replica.register(at, RequestId(1)));
    let session = outputs.into_iter().find_map(|output| match output {
        Output::Registered { session, .. } => Some(session),
        _ => None,
    });
    Serial {
        session: session.unwrap(),
        sequence: Sequence(sequence),
        lowest: Sequence(lowest),
    }
}

/// Proposes bytes to a leader, and returns its outputs. If `is_held`, they arrive during a call of the state machine.
fn propose(
    is_held: bool,
    submit: impl FnOnce(&mut Replica<Machine>, Time),
) -> Vec<Output<Machine>> {
    let mut subject = Subject::leader(deferring(is_held, holding()), Machine);
    subject.act(|replica, at| replica.register(at, RequestId(1)));
    assert_eq!(subject.task.is_some(), is_held);
    let mut outputs = subject.act(submit);
    outputs.extend(subject.run_tasks());
    outputs
}

/// Returns the commands that are written to the log.
fn logged(outputs: &[Output<Machine>]) -> Vec<Bytes> {
    let mut commands = Vec::new();
    for output in outputs {
        let Output::Action(Action::Persist(persist)) = output else {
            continue;
        };
        for entry in persist.entries.iter() {
            if let Payload::Command(request) = &entry.payload {
                commands.extend(command_of(request));
            }
        }
    }
    commands
}

/// Checks the reply to a command, and that the log has its bytes unless it is refused.
#[track_caller]
fn check(serial: Serial, bytes: &'static [u8], expected: Result<usize, RequestError>) {
    let bytes = Bytes::from_static(bytes);
    for is_held in [false, true] {
        let outputs = propose(is_held, |replica, at| {
            replica.propose_bytes_in(at, RequestId(2), serial, &bytes);
        });
        assert_eq!(replies(&outputs), [(2, expected)], "held: {is_held}");
        let in_log = Vec::from_iter(expected.ok().map(|_| bytes.clone()));
        assert_eq!(logged(&outputs), in_log, "held: {is_held}");
    }
}

#[test]
fn a_leader_logs_the_bytes_of_a_client() {
    check(serial(1, 1), &[ORDINARY, 8, 9], Ok(1));
}

#[test]
fn a_follower_forwards_the_bytes_of_a_client() {
    let mut subject = Subject::follower(Options::default(), Machine);
    let (serial, bytes) = (serial(1, 1), Bytes::from_static(&[ORDINARY, 8, 9]));
    let outputs =
        subject.act(|replica, at| replica.propose_bytes_in(at, RequestId(2), serial, &bytes));
    let forwarded = sent(&outputs).into_iter().find_map(|sent| match sent.2 {
        Body::ForwardProposals { commands } => command_of(&commands[0]),
        _ => None,
    });
    assert_eq!(forwarded, Some(bytes));
}

#[test]
fn bytes_that_a_member_could_not_apply_are_refused() {
    check(serial(1, 1), &[], Err(RequestError::Unreadable));
    check(serial(1, 1), &[UNKNOWN], Err(RequestError::Unreadable));
    let (needed, agreed) = (1, 0);
    let too_early = RequestError::VersionNotAgreed { needed, agreed };
    check(serial(1, 1), &[OF_VERSION_1], Err(too_early));
}

#[test]
fn bytes_with_a_serial_outside_of_the_window_are_refused() {
    let lowest = Sequence(2);
    let (passed, full) = (serial(1, 2), serial(2 + SESSION_WINDOW, 2));
    check(
        passed,
        &[ORDINARY],
        Err(RequestError::SequencePassed { lowest }),
    );
    check(full, &[ORDINARY], Err(RequestError::WindowFull { lowest }));
}

#[test]
fn a_panic_in_the_check_of_bytes_fails_only_their_request() {
    check(
        serial(1, 1),
        &[PANICS_IN_DECODE],
        Err(RequestError::Panicked),
    );
    check(serial(1, 1), &[PANICS_IN_DROP], Err(RequestError::Panicked));
}

fn plain(command: u8) -> Bytes {
    ReplicatedRequest::Plain(vec![command].into()).encode()
}

/// Returns the contents of entries at which some member would halt, each with its error.
fn harmful_requests() -> Vec<(Bytes, RequestError)> {
    let in_session = ReplicatedRequest::InSession {
        serial: serial(1, 1),
        command: vec![UNKNOWN].into(),
    };
    let agreement = Bytes::from_static(&[4, 9, 0, 0, 0, 9, 0, 0, 0]);
    let too_early = RequestError::VersionNotAgreed {
        needed: 1,
        agreed: 0,
    };
    vec![
        ("x = 1".into(), RequestError::Unreadable),
        (Bytes::new(), RequestError::Unreadable),
        (plain(ORDINARY).slice(..1), RequestError::Unreadable),
        (plain(UNKNOWN), RequestError::Unreadable),
        (in_session.encode(), RequestError::Unreadable),
        (in_session.encode().slice(..9), RequestError::Unreadable),
        (agreement, RequestError::Unreadable),
        (plain(OF_VERSION_1), too_early),
        (plain(PANICS_IN_DECODE), RequestError::Panicked),
    ]
}

/// Checks the reply to both kinds of inputs with these bytes, and that a refusal writes nothing.
#[track_caller]
fn check_inputs(command: &Bytes, expected: Result<usize, RequestError>) {
    let request = RequestId(2);
    let inputs = [
        Input::Propose {
            request,
            command: command.clone(),
        },
        Input::ProposeInTerm {
            request,
            term: Term(1),
            command: command.clone(),
        },
    ];
    for is_held in [false, true] {
        for input in inputs.clone() {
            let outputs = propose(is_held, |replica, at| replica.handle(Event { at, input }));
            assert_eq!(replies(&outputs), [(2, expected)], "{command:?}");
            let writes = outputs
                .iter()
                .any(|output| matches!(output, Output::Action(Action::Persist(_))));
            assert_eq!(writes, expected.is_ok(), "{command:?}");
        }
    }
}

/// Regression: a driver passed the `Input::Propose` of a node to a replica. All replicas halted at
/// its entry, also after a restart.
#[test]
fn a_proposal_as_an_input_gets_the_checks_of_all_commands() {
    check_inputs(&plain(ORDINARY), Ok(1));
    for (command, error) in harmful_requests() {
        check_inputs(&command, Err(error));
    }
}

/// Passes a message with proposals of node 2 to a leader, and returns the outcomes in its answer.
fn forward(
    subject: &mut Subject<Machine>,
    counter: u64,
    commands: &[Bytes],
) -> Vec<ForwardOutcome> {
    let commands = commands.to_vec();
    let outputs = subject.receive(
        2,
        proposals_session(counter),
        Body::ForwardProposals { commands },
    );
    let answer = sent(&outputs)
        .into_iter()
        .find_map(|(_, _, body)| match body {
            // The others are receipts.
            Body::ForwardProposalsReply { outcomes } if !outcomes.is_empty() => Some(outcomes),
            _ => None,
        });
    answer.unwrap_or_default()
}

/// A follower that drives a bare node forwards the bytes of an input without a check.
#[test]
fn a_leader_appends_no_forwarded_request_at_which_a_member_would_halt() {
    let mut subject = Subject::leader(holding(), Machine);
    for (counter, (command, _)) in (1..).zip(harmful_requests()) {
        let outcomes = forward(&mut subject, counter, &[plain(ORDINARY), command]);
        assert_eq!(
            outcomes,
            [ForwardOutcome::Busy, ForwardOutcome::CommandUnknown]
        );
        assert_eq!(subject.replica.status().last, id(1, 1));
    }
}

#[test]
fn a_committed_agreement_admits_forwarded_commands_but_no_copy_of_a_refused_one() {
    let mut subject = Subject::leader_without_agreement(Machine);
    let commands = [plain(OF_VERSION_1)];
    assert_eq!(
        forward(&mut subject, 1, &commands),
        [ForwardOutcome::CommandUnknown]
    );

    subject.stalls = true;
    let outputs = subject.act(|replica, at| replica.agree_version(at, RequestId(1), 1));
    let versions = subject.replica.known_versions();
    for (node, session, body) in sent(&outputs) {
        if matches!(body, Body::AskVersions) {
            subject.receive(node, session, Body::KnownVersions { versions });
        }
    }

    // The agreement commits, and both messages arrive before the drain that applies it.
    let copy = Body::ForwardProposals {
        commands: commands.to_vec(),
    };
    let copy = Subject::<Machine>::message(Boot(1), 2, proposals_session(1), copy);
    for input in [subject.written.take().unwrap(), copy] {
        let at = subject.now;
        subject.replica.handle(Event { at, input });
    }
    assert_eq!(
        subject.replica.agreed_versions().commands,
        0,
        "it is not applied yet"
    );
    assert_eq!(subject.replica.status().last, id(1, 3));
    assert_eq!(
        forward(&mut subject, 2, &commands),
        [ForwardOutcome::Appended(id(1, 4).index)]
    );
}
