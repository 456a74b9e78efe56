//! `Replica::poll_notification` returns each result of the optional features once.

use core::sync::atomic::{AtomicU64, Ordering};

use raft_core::groups::{Groups, GroupsOptions};
use raft_core::replica::Notification::{self, *};
use raft_core::replica::{Serde, StateMachine};
use raft_core::wal::SharedTask::CanCompact;
use raft_core::{Body, Index, Options, RequestId, Session, Span, Time};

use super::comparisons::{follower, receive};
use super::journal::Journal;
use super::reports::Faulty;
use super::subject::{LEADS, Subject, append, command, id, member, replies};

/// Returns all notifications. The limit makes a test fail instead of hang if one is repeated.
fn poll<S: StateMachine>(subject: &mut Subject<S>) -> Vec<Notification<S>> {
    core::iter::from_fn(|| subject.replica.poll_notification())
        .take(20)
        .collect()
}

/// Checks all pending notifications against a pattern.
macro_rules! expect {
    ($subject:ident, $($pattern:tt)*) => {
        let found = poll(&mut $subject);
        assert!(matches!(&found[..], $($pattern)*), "{found:?}");
    };
}

fn leader<S: StateMachine + Default>() -> Subject<S> {
    Subject::leader(Options::default(), S::default())
}

#[test]
fn a_write_without_optional_features_causes_no_notification() {
    let mut subject = leader();
    subject.write(7);
    expect!(subject, []);
}

#[test]
fn a_task_is_returned_only_if_calls_are_due() {
    let mut subject = leader();
    subject.replica.defer_calls();
    expect!(subject, []);
    subject.write(7);
    let Some(RunTask(task)) = subject.replica.poll_notification() else {
        panic!("expected a task");
    };
    expect!(subject, []);
    let outputs = subject.act(|replica, at| replica.put_back(at, task.run()));
    assert_eq!(replies(&outputs), [(7, Ok(1))]);
}

/// Otherwise a replica that always has calls would never return the other results.
#[test]
fn a_task_comes_after_the_results_that_it_would_take_away() {
    let mut subject = follower();
    receive(&mut subject, 5);
    subject.receive(
        2,
        Session::default(),
        Body::CompareStates { index: Index(5) },
    );
    subject.replica.export();
    subject.replica.defer_calls();
    subject.receive(2, LEADS, append(id(1, 5), 6, vec![command(6)]));
    expect!(subject, [Exported(Ok(_)), HashState(_), RunTask(_)]);
}

#[test]
fn a_verdict_is_reported_when_it_begins_and_when_it_ends() {
    let mut subject = follower();
    receive(&mut subject, 5);
    subject.receive(2, Session::default(), Body::StateWrong { index: Index(5) });
    expect!(
        subject,
        [VerdictChanged(Some(Index(5))), LogNotice(CanCompact(false))]
    );
    subject.replica.compare_states(Span(0));
    expect!(subject, [VerdictChanged(None), LogNotice(CanCompact(true))]);
}

#[test]
fn a_stored_verdict_is_reported_only_if_it_no_longer_holds() {
    let mut subject = follower();
    subject.replica.recall_verdict(Index(1));
    expect!(subject, [LogNotice(_)]);

    let mut only_voter = leader::<Journal>();
    only_voter.replica.recall_verdict(Index(1));
    expect!(only_voter, [VerdictChanged(None)]);
}

#[test]
fn an_advertised_address_is_reported() {
    let mut subject = follower();
    subject.act(|replica, at| replica.advertise(at, "one".into()));
    let own = (member(1), Some("one".to_string()));
    expect!(subject, [DirectoryChanged(members)] if members.contains(&own));
}

#[test]
fn each_panic_is_reported_with_its_request_even_while_a_task_runs() {
    for runs_task in [false, true] {
        let mut subject = leader::<Faulty>();
        subject.replica.contain_panics();
        for request in [1, 2] {
            subject.act(|replica, at| replica.query(at, RequestId(request), ()));
        }
        let _task = runs_task.then(|| subject.replica.take_task());
        expect!(
            subject,
            [
                RequestPanicked(RequestId(1), _),
                RequestPanicked(RequestId(2), _)
            ]
        );
    }
}

#[test]
fn a_panic_of_an_image_is_reported_before_its_consequence() {
    let mut machine = Faulty::default();
    machine.panics_in_image = true;
    let mut subject = Subject::leader(Options::default(), machine);
    subject.replica.contain_panics();
    subject.replica.export();
    expect!(subject, [ImagePanicked(_), Exported(Err(_))]);
}

#[test]
fn a_deadline_that_stays_due_is_reported() {
    let mut subject = leader::<Faulty>();
    subject.act(|replica, at| replica.propose(at, RequestId(1), &Serde(0)));
    for _ in 0..200 {
        subject.act(|_, _| {});
    }
    expect!(subject, [OverdueCalls(128)]);
}

#[test]
fn a_measured_call_is_reported_and_a_further_drain_adds_none() {
    static NOW: AtomicU64 = AtomicU64::new(0);
    let mut subject = leader();
    subject
        .replica
        .time_calls(|| Time(NOW.fetch_add(1, Ordering::Relaxed)));
    subject.write(7);
    expect!(subject, [LongestCall(_)]);
    subject.act(|_, _| {});
    expect!(subject, []);
}

/// Regression: a host takes the next task before it reports `Drained`, and the task took these
/// results along. A group that always had calls never returned its backup.
#[test]
fn a_host_returns_the_results_of_a_replica_whose_next_task_has_begun() {
    let mut machine = Faulty::default();
    machine.panics_in_image = true;
    let mut subject = Subject::leader(Options::default(), machine);
    subject.replica.contain_panics();
    subject.replica.time_calls(|| Time(0));
    subject.act(|replica, at| replica.propose(at, RequestId(1), &Serde(0)));
    for _ in 0..200 {
        subject.act(|_, _| {});
    }
    subject.replica.export();
    subject.replica.defer_calls();
    subject.act(|replica, at| replica.propose(at, RequestId(2), &Serde(0)));

    let mut host = Groups::new(subject.now, member(1).node, GroupsOptions::default(), 0).unwrap();
    let id = host.insert(subject.now, subject.replica).unwrap();
    host.drain(&mut Vec::new());
    assert!(host.replica(id).unwrap().is_calling());
    let found = Vec::from_iter(core::iter::from_fn(|| host.poll_notification(id)).take(20));
    assert!(
        matches!(
            found[..],
            [
                ImagePanicked(_),
                Exported(_),
                OverdueCalls(_),
                LongestCall(_)
            ]
        ),
        "{found:?}"
    );
}
