//! Calls of the state machine that the driver makes while the replica keeps running.

use raft_core::replica::{
    Done, Output, ReplicaInput, RequestError, SnapshotDone, SnapshotJob, Task,
};
use raft_core::wal::{LaneEvent, SnapshotError};
use raft_core::{
    Body, Bytes, EntryId, ForwardOutcome, Input, Options, Quota, Rejection, RequestId, Session,
    Span,
};

use super::journal::Journal;
use super::subject::{
    LEADS, Subject, append, command, deferring, id, proposals_session, replies, sent, taken,
};

type Replies = Vec<(u64, Result<usize, RequestError>)>;

/// Returns a leader whose driver calls the state machine.
fn leader() -> Subject<Journal> {
    Subject::leader(deferring(true, Options::default()), Journal::default())
}

/// Begins the calls that are due. The replica gets the result later.
fn call(subject: &mut Subject<Journal>) -> Done<Journal> {
    let task = subject.task.take().unwrap();
    assert!(subject.replica.is_calling());
    assert!(subject.replica.take_task().is_none());
    task.run()
}

/// Ends calls, and makes all that follow.
fn end(subject: &mut Subject<Journal>, done: Done<Journal>) -> Vec<Output<Journal>> {
    let mut outputs = subject.act(|replica, at| replica.complete(at, done));
    outputs.extend(subject.run_tasks());
    outputs
}

#[test]
fn a_leader_sends_heartbeats_while_its_state_machine_is_called() {
    let mut subject = leader();
    assert_eq!(replies(&subject.write(3)), []);
    let done = call(&mut subject);
    for _ in 0..10 {
        subject.now = subject.replica.next_deadline().unwrap();
        let sent = sent(&subject.tell(Input::Tick));
        let beats = |(_, _, body): &(u64, Session, Body)| matches!(body, Body::Heartbeat { .. });
        assert!(sent.iter().any(beats), "{sent:?}");
    }
    assert_eq!(replies(&end(&mut subject, done)), [(3, Ok(1))]);
}

/// Returns what the replica has to tell a shared log: whether it can compact.
fn notice(subject: &mut Subject<Journal>) -> Option<bool> {
    match core::mem::take(&mut subject.reports)[..] {
        [] => None,
        [Output::CanCompact(can)] => Some(can),
        ref other => panic!("expected at most one change, found {other:?}"),
    }
}

fn pass(subject: &mut Subject<Journal>, span: Span) {
    subject.now = subject.now + span;
    subject.tell(Input::Tick);
}

#[test]
fn a_shared_log_is_told_of_a_call_that_lasts_for_an_election_timeout() {
    let mut subject = leader();
    subject.write(3);
    let done = call(&mut subject);
    assert_eq!(notice(&mut subject), None);
    pass(&mut subject, Options::default().election_timeout);
    assert_eq!(notice(&mut subject), Some(false));
    pass(&mut subject, Options::default().request_timeout);
    assert_eq!(notice(&mut subject), None);
    end(&mut subject, done);
    assert_eq!(notice(&mut subject), Some(true));
}

#[test]
fn a_slow_image_counts_for_a_shared_log_only_if_it_hangs_or_fails() {
    let mut subject = leader();
    subject.write(3);
    let done = call(&mut subject);
    end(&mut subject, done);
    subject.act(|replica, at| replica.complete(at, LaneEvent::RunningOut));
    let done = call(&mut subject);
    pass(&mut subject, Options::default().election_timeout);
    assert_eq!(notice(&mut subject), None);
    pass(&mut subject, Options::default().request_timeout);
    assert_eq!(notice(&mut subject), Some(false));
    let snapshot = taken(&end(&mut subject, done)).remove(0);
    assert_eq!(notice(&mut subject), None, "it has not made room yet");
    subject.act(|replica, at| replica.report(at, ReplicaInput::SnapshotAborted(snapshot.id)));
    subject.act(|replica, at| replica.snapshot(at, RequestId(9)));
    let done = call(&mut subject);
    let snapshot = taken(&end(&mut subject, done)).remove(0);
    assert_eq!(notice(&mut subject), None);
    subject.tell(Input::SnapshotTaken { snapshot });
    assert_eq!(notice(&mut subject), Some(true));
}

#[test]
fn a_failed_snapshot_counts_for_a_shared_log_unless_the_disk_was_full() {
    let full = SnapshotError::Full {
        name: "snapshot".into(),
    };
    let missing = SnapshotError::Missing {
        name: "snapshot".into(),
    };
    for (error, expected) in [(full, None), (missing, Some(false))] {
        let mut subject = leader();
        subject.act(|replica, at| replica.snapshot(at, RequestId(9)));
        let done = call(&mut subject);
        let snapshot = taken(&end(&mut subject, done)).remove(0);
        subject.act(|replica, at| replica.complete(at, SnapshotDone::Taken(snapshot, Err(error))));
        assert_eq!(notice(&mut subject), expected);
    }
}

/// Regression: only the first failure asked for a compaction, by reporting a full disk. Entries that were applied after that stayed
/// in the log, and the snapshot of another node never fitted beside them.
#[test]
fn a_snapshot_that_cannot_be_received_for_lack_of_space_makes_room() {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    subject.stalls = true;
    subject.write(3);
    let id = subject.replica.status().last;
    let fail = |subject: &mut Subject<Journal>| {
        let full = SnapshotError::Full {
            name: "snapshot".into(),
        };
        let done = SnapshotDone::ReceiveBegun(id, 1_000, Err(full));
        taken(&subject.act(|replica, at| replica.complete(at, done)))
    };

    let snapshot = fail(&mut subject).remove(0);
    subject.tell(Input::SnapshotTaken { snapshot });
    assert!(taken(&subject.resume()).is_empty());
    assert_eq!(subject.replica.status().last_applied, id.index);
    assert_eq!(fail(&mut subject).len(), 1);
}

#[test]
fn a_replica_refuses_commands_for_as_long_as_a_received_snapshot_does_not_fit() {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    let full = SnapshotError::Full {
        name: "snapshot".into(),
    };
    let done = SnapshotDone::ReceiveBegun(id(1, 9), 1_000, Err(full));
    subject.act(|replica, at| replica.complete(at, done));
    let refusal = RequestError::Rejected(Rejection::StorageFull);
    assert_eq!(replies(&subject.write(3)), [(3, Err(refusal))]);

    pass(&mut subject, Options::default().election_timeout.times(39));
    assert_eq!(replies(&subject.write(5)), [(5, Err(refusal))]);
    pass(&mut subject, Options::default().election_timeout);
    assert_eq!(replies(&subject.write(4)), [(4, Ok(1))]);
}

#[test]
fn requests_wait_for_the_state_machine() {
    let mut subject = leader();
    subject.write(3);
    let done = call(&mut subject);
    let last = subject.replica.status().last;
    assert_eq!(replies(&subject.write(4)), []);
    let asked = subject.act(|replica, at| replica.query(at, RequestId(5), ()));
    assert_eq!(replies(&asked), []);
    assert_eq!(subject.replica.status().last, last);
    let mut answers = replies(&end(&mut subject, done));
    answers.sort_by_key(|(request, _)| *request);
    // The query may be answered before the other command is applied.
    assert_eq!(answers[..2], [(3, Ok(1)), (4, Ok(2))]);
    assert!(matches!(answers[2], (5, Ok(1 | 2))));
    assert_eq!(subject.replica.unchecked_machine().0, [3, 4]);
}

/// A client may send a refused command again.
#[test]
fn a_command_that_waited_too_long_is_refused_and_never_replicated() {
    let mut subject = leader();
    subject.write(3);
    let done = call(&mut subject);
    subject.write(4);
    subject.act(|replica, at| replica.query(at, RequestId(5), ()));
    subject.now = subject.now + Options::default().request_timeout;
    let busy = Err(RequestError::Rejected(Rejection::Busy(Quota::StateMachine)));
    let outputs = subject.tell(Input::Tick);
    assert_eq!(replies(&outputs), [(4, busy), (5, busy)]);
    assert_eq!(replies(&end(&mut subject, done)), [(3, Ok(1))]);
    assert_eq!(subject.replica.unchecked_machine().0, [3]);
}

#[test]
fn the_number_of_commands_waiting_for_the_state_machine_is_limited() {
    let options = Options {
        requests_max: 2,
        ..Options::default()
    };
    let mut subject = Subject::leader(deferring(true, options), Journal::default());
    subject.write(3);
    let done = call(&mut subject);
    let answers: Replies = (4..7).flat_map(|n| replies(&subject.write(n))).collect();
    let busy = Err(RequestError::Rejected(Rejection::Busy(Quota::StateMachine)));
    assert_eq!(answers, [(6, busy)]);
    end(&mut subject, done);
    assert_eq!(subject.replica.unchecked_machine().0, [3, 4, 5]);
}

#[test]
fn forwarded_proposals_wait_for_a_call_of_the_state_machine() {
    let mut subject = leader();
    subject.write(3);
    let done = call(&mut subject);
    let exchange = proposals_session(1);
    let commands = vec![Bytes::from_static(&[0, 7]), Bytes::from_static(&[0, 8])];
    let outputs = subject.receive(2, exchange, Body::ForwardProposals { commands });
    assert_eq!(sent(&outputs), []);
    let sent = sent(&end(&mut subject, done));
    let told = sent.iter().find_map(|(to, session, body)| match body {
        Body::ForwardProposalsReply { outcomes } => Some((*to, *session, outcomes.len())),
        _ => None,
    });
    assert_eq!(told, Some((2, exchange, 2)));
    assert_eq!(subject.replica.unchecked_machine().0, [3, 7, 8]);
}

#[test]
fn an_unknown_command_is_refused_even_after_waiting() {
    let mut subject = leader();
    subject.write(3);
    let done = call(&mut subject);
    let exchange = proposals_session(1);
    let commands = vec![Bytes::from_static(&[0, 251])];
    subject.receive(2, exchange, Body::ForwardProposals { commands });
    let outcomes = vec![ForwardOutcome::CommandUnknown];
    let answer = (2, exchange, Body::ForwardProposalsReply { outcomes });
    assert!(sent(&end(&mut subject, done)).contains(&answer));
}

/// A snapshot has the state of its last entry, although later entries were due at the same time.
#[test]
fn a_snapshot_is_taken_before_later_entries_are_applied() {
    let mut subject = leader();
    subject.write(3);
    let done = call(&mut subject);
    end(&mut subject, done);
    subject.act(|replica, at| replica.snapshot(at, RequestId(9)));
    subject.write(4);
    let done = call(&mut subject);
    let outputs = end(&mut subject, done);
    let taken = outputs.iter().find_map(|output| match output {
        Output::Job(SnapshotJob::Take(snapshot, image)) => {
            Some((snapshot.id.index.0, image.machine()))
        }
        _ => None,
    });
    let (index, image) = taken.unwrap();
    assert_eq!((index, &image.0), (2, &vec![3]));
    assert_eq!(subject.replica.unchecked_machine().0, [3, 4]);
}

properties! {
    /// However long calls take, every command takes effect once, in the order of the requests, and every request has one
    /// reply.
    fn every_command_takes_effect_once_despite_slow_calls(steps: Vec<u8>) -> bool {
        let mut subject = leader();
        let (mut under_way, mut answers, mut expected) = (None, Replies::new(), Vec::new());
        for (request, step) in (1..).zip(&steps) {
            let outputs = match step % 8 {
                0 | 1 => {
                    expected.push(request);
                    subject.write(request)
                }
                2 => subject.act(|replica, at| replica.query(at, RequestId(request), ())),
                3 => {
                    subject.now = subject.now + Span::from_millis(1);
                    subject.tell(Input::Tick)
                }
                4 => subject.act(|replica, at| replica.snapshot(at, RequestId(request))),
                _ => match under_way.take() {
                    Some(done) => subject.act(|replica, at| replica.complete(at, done)),
                    None => {
                        under_way = subject.task.take().map(Task::run);
                        continue;
                    }
                }
            };
            answers.extend(replies(&outputs));
        }
        let outputs = match under_way {
            Some(done) => end(&mut subject, done),
            None => subject.run_tasks(),
        };
        answers.extend(replies(&outputs));
        let mut asked: Vec<u64> = (1..).zip(&steps).filter(|(_, step)| *step % 8 < 3).map(|(request, _)| request).collect();
        answers.sort_by_key(|(request, _)| *request);
        asked.sort_unstable();
        subject.replica.unchecked_machine().0 == expected
            && answers.iter().all(|(_, answer)| answer.is_ok())
            && answers.into_iter().map(|(request, _)| request).collect::<Vec<_>>() == asked
    }
}

/// Otherwise a slow state machine would fall behind without limit.
#[test]
fn held_commands_go_on_waiting_while_much_is_left_to_apply() {
    let options = Options {
        uncommitted_bytes_max: 1_000,
        ..Options::default()
    };
    let mut subject = Subject::follower(deferring(true, options), Journal::default());
    subject.receive(2, LEADS, append(EntryId::ZERO, 1, vec![command(1)]));
    let done = call(&mut subject);
    for index in 2..=100 {
        let entries = vec![command(index)];
        subject.receive(2, LEADS, append(id(1, index - 1), index, entries));
    }
    subject.write(7);
    let forwards = |outputs: &[Output<Journal>]| {
        let mut sent = sent(outputs).into_iter();
        sent.any(|(_, _, body)| matches!(body, Body::ForwardProposals { .. }))
    };
    let behind = subject.act(|replica, at| replica.complete(at, done));
    assert!(!forwards(&behind));
    let done = call(&mut subject);
    assert!(forwards(&end(&mut subject, done)));
}
