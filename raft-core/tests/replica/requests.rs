//! Commands and queries that wait for the leader or the state machine.

use raft_core::record::{Occasion, Recording};
use raft_core::replica::{Output, Replica, RequestError, Serde, Setting, SnapshotRefusal};
use raft_core::{
    Body, Bytes, EntryId, Event, ForwardOutcome, Index, Input, Lag, Options, Quota, Rejection,
    RequestId, Session, Time,
};

use super::journal::Journal;
use super::subject::{
    LEADS, Subject, append, asked, command, id, proposals_session, replies, sent, snapshot_results,
};

/// Returns a follower that accepts this many requests and has applied the entries 1 and 2.
fn follower(requests_max: u32) -> Subject<Journal> {
    let options = Options {
        requests_max,
        ..Options::default()
    };
    let mut subject = Subject::follower(options, Journal::default());
    let entries = vec![command(1), command(2)];
    subject.receive(2, LEADS, append(EntryId::ZERO, 2, entries));
    assert_eq!(subject.replica.unchecked_machine().0, [1, 2]);
    subject
}

fn is_read(body: &Body) -> bool {
    matches!(body, Body::ForwardRead { .. })
}

/// Sends several queries together; returns the session of the request to the leader.
fn ask(subject: &mut Subject<Journal>, requests: &[u64]) -> Session {
    let outputs = subject.act(|replica, at| {
        for request in requests {
            replica.query(at, RequestId(*request), ());
        }
    });
    assert_eq!(replies(&outputs), []);
    asked(&outputs, is_read)
}

/// Receives the leader's reply: the index that the state machine must have applied.
fn tell(subject: &mut Subject<Journal>, exchange: Session, index: u64) -> Vec<Output<Journal>> {
    let index = Some(Index(index));
    subject.receive(2, exchange, Body::ForwardReadReply { index })
}

fn all(result: Result<usize, RequestError>) -> [(u64, Result<usize, RequestError>); 3] {
    [1, 2, 3].map(|request| (request, result))
}

#[test]
fn every_finished_query_frees_its_place() {
    let mut subject = follower(3);
    for _ in 0..3 {
        let exchange = ask(&mut subject, &[1, 2, 3]);
        assert_eq!(replies(&tell(&mut subject, exchange, 2)), all(Ok(2)));

        // The disk is full, so the entries they wait for cannot arrive.
        subject.tell(Input::StorageFull);
        let exchange = ask(&mut subject, &[1, 2, 3]);
        let full = Err(RequestError::Rejected(Rejection::OwnStorageFull));
        assert_eq!(replies(&tell(&mut subject, exchange, 9)), all(full));
        subject.tell(Input::StorageAvailable);

        // The entries they wait for never arrive.
        let exchange = ask(&mut subject, &[1, 2, 3]);
        assert_eq!(replies(&tell(&mut subject, exchange, 9)), []);
        let late = Err(RequestError::Rejected(Rejection::Behind(
            Lag::MissingEntries,
        )));
        let outputs = subject.follow_for(Options::default().request_timeout);
        assert_eq!(replies(&outputs), all(late));
    }
}

#[test]
fn a_full_disk_does_not_refuse_queries_for_earlier_entries() {
    let mut subject = follower(3);
    subject.stalls = true;
    subject.receive(2, LEADS, append(id(1, 2), 3, vec![command(3)]));
    subject.tell(Input::StorageFull);
    let exchange = ask(&mut subject, &[1]);
    assert_eq!(replies(&tell(&mut subject, exchange, 3)), []);
    subject.tell(Input::StorageAvailable);
    assert_eq!(replies(&subject.resume()), [(1, Ok(3))]);
}

/// Proposes a command in its own message; returns the session.
fn propose(subject: &mut Subject<Journal>, value: u64) -> Session {
    let outputs = subject.write(value);
    asked(&outputs, |body| {
        matches!(body, Body::ForwardProposals { .. })
    })
}

fn appended(subject: &mut Subject<Journal>, exchange: Session, index: u64) -> Vec<Output<Journal>> {
    let outcomes = vec![ForwardOutcome::Appended(Index(index))];
    subject.receive(2, exchange, Body::ForwardProposalsReply { outcomes })
}

#[test]
fn each_command_gets_its_own_reply_in_any_order_of_acknowledgements() {
    let mut subject = follower(3);
    let exchanges = [3, 4, 5].map(|value| propose(&mut subject, value));
    subject.stalls = true;
    let entries = [3, 4, 5].map(command);
    subject.receive(2, LEADS, append(id(1, 2), 5, entries.into()));
    for place in [0, 2, 1] {
        let told = appended(&mut subject, exchanges[place], 3 + place as u64);
        assert_eq!(replies(&told), []);
    }
    let outputs = subject.resume();
    assert_eq!(replies(&outputs), [(3, Ok(3)), (4, Ok(4)), (5, Ok(5))]);
}

#[test]
fn a_command_applied_before_its_acknowledgement_keeps_its_reply() {
    let mut subject = follower(3);
    let exchange = propose(&mut subject, 3);
    let applied = subject.receive(2, LEADS, append(id(1, 2), 3, vec![command(3)]));
    assert_eq!(replies(&applied), []);
    assert_eq!(replies(&appended(&mut subject, exchange, 3)), [(3, Ok(3))]);
}

#[test]
fn waiting_and_later_requests_fail_when_a_node_halts() {
    let mut subject = follower(2);
    subject.act(|replica, at| replica.snapshot(at, RequestId(1)));
    let exchange = propose(&mut subject, 3);
    subject.stalls = true;
    subject.receive(2, LEADS, append(id(1, 2), 3, vec![command(3)]));
    appended(&mut subject, exchange, 3);
    let exchange = ask(&mut subject, &[4]);
    tell(&mut subject, exchange, 3);

    let outputs = subject.tell(Input::StorageFailed);
    let halted = Err(RequestError::Rejected(Rejection::Halted));
    let unknown = Err(RequestError::Unknown);
    assert_eq!(replies(&outputs), [(3, unknown), (4, halted)]);
    let refused = Err(SnapshotRefusal::Halted);
    assert_eq!(snapshot_results(&outputs), [(1, refused)]);
    for request in 5..10 {
        let outputs = subject.act(|replica, at| replica.query(at, RequestId(request), ()));
        assert_eq!(replies(&outputs), [(request, halted)]);
    }
}

/// Such a command would stop every node that does not know it, starting with the leader.
#[test]
fn a_leader_refuses_forwarded_commands_that_it_does_not_know() {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    let forward = |counter, command: &[u8]| {
        let exchange = proposals_session(counter);
        let commands = vec![Bytes::copy_from_slice(command)];
        (exchange, Body::ForwardProposals { commands })
    };
    let last = subject.replica.status().last.index;
    let (exchange, unknown) = forward(1, &[0, 251]);
    let outputs = subject.receive(2, exchange, unknown);
    let outcomes = vec![ForwardOutcome::CommandUnknown];
    let answer = (2, exchange, Body::ForwardProposalsReply { outcomes });
    assert_eq!(sent(&outputs).last(), Some(&answer));
    assert_eq!(subject.replica.status().last.index, last);
    let (exchange, known) = forward(2, &[0, 7]);
    subject.receive(2, exchange, known);
    assert_eq!(subject.replica.unchecked_machine().0, [7]);
}

/// The refusal of a follower's first message was not kept, so its loss left the outcome unknown.
#[test]
fn a_leader_repeats_its_refusal_of_the_first_forwarded_message() {
    let first = propose(&mut follower(2), 3);
    // The lowest bit marks a repetition.
    let added = Index(first.added.0 | 1);
    let mut subject = Subject::leader(Options::default(), Journal::default());
    for exchange in [first, Session { added, ..first }] {
        let commands = vec![Bytes::from_static(&[0, 251])];
        let outputs = subject.receive(2, exchange, Body::ForwardProposals { commands });
        let outcomes = vec![ForwardOutcome::CommandUnknown];
        let refusal = Body::ForwardProposalsReply { outcomes };
        assert!(
            sent(&outputs).iter().any(|(.., body)| *body == refusal),
            "{exchange:?}"
        );
    }
}

/// The command is in the checkpoint, and the replay needs it to wait for the next leader as the node did.
#[test]
fn a_recording_replays_the_return_of_a_command_that_was_forwarded_before_it_began() {
    let mut subject = follower(3);
    let exchange = propose(&mut subject, 3);
    subject.set(Setting::RecordingBytes(1 << 20));
    let outcomes = vec![ForwardOutcome::NotLeader];
    let outputs = subject.receive(2, exchange, Body::ForwardProposalsReply { outcomes });
    assert_eq!(replies(&outputs), []);

    let occasion = Occasion::new("the command was returned", subject.now, 0);
    let (_, parts) = subject.replica.recording(&occasion, Time(0)).unwrap();
    let recording = Recording::read(&parts.concat().into()).unwrap();
    let steps: Vec<_> = recording.replay().collect();
    assert!(!steps.is_empty());
    assert!(steps.iter().all(|step| step.is_same), "{steps:?}");
}

/// The second request was accepted, so one client got the reply to the other's request.
#[test]
fn a_request_of_any_kind_is_refused_while_its_id_is_in_use() {
    const ID: RequestId = RequestId(7);
    let kinds: [fn(&mut Replica<Journal>, Time); 7] = [
        |replica, at| replica.propose(at, ID, &Serde(2)),
        |replica, at| replica.query(at, ID, ()),
        |replica, at| replica.read_barrier(at, ID),
        |replica, at| replica.register(at, ID),
        |replica, at| replica.snapshot(at, ID),
        |replica, at| replica.agree_version(at, ID, 0),
        |replica, at| {
            let input = Input::StepDown { request: ID };
            replica.handle(Event { at, input });
        },
    ];
    let mut subject = Subject::leader(Options::default(), Journal::default());
    subject.stalls = true;
    subject.act(|replica, at| replica.propose(at, ID, &Serde(1)));
    let refused = Err(Rejection::Busy(Quota::RequestId).into());
    for repeat in kinds {
        assert_eq!(replies(&subject.act(repeat)), [(7, refused)]);
    }
    assert_eq!(replies(&subject.resume()), [(7, Ok(1))]);
    assert_eq!(replies(&subject.act(kinds[0])), [(7, Ok(2))]);
}
