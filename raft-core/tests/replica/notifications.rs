//! A drain returns each result of the optional features once.

use core::sync::atomic::{AtomicU64, Ordering};

use raft_core::groups::{Groups, GroupsOptions, GroupsOutput};
use raft_core::replica::Notice::{DirectoryChanged, ImagePanicked, RequestPanicked, SlowCall};
use raft_core::replica::Output::{self, Call, CanCompact, Exported, Job, Notice, Reply};
use raft_core::replica::SnapshotJob::{Hash, StoreVerdict, Take};
use raft_core::replica::{
    ReplicaInput, ReplicaOptions, Serde, Setting, SnapshotDone, StateMachine,
};
use raft_core::wal::DiskError;
use raft_core::{Body, Boot, Event, Index, Input, Options, RequestId, Session, Span, Time};

use super::comparisons::{follower, follower_with, receive};
use super::journal::Journal;
use super::reports::Faulty;
use super::subject::{LEADS, Subject, append, command, deferring, id, member, replies};

/// Drains the replica, and checks all reports since the last check against a pattern.
macro_rules! expect {
    ($subject:ident, $($pattern:tt)*) => {
        $subject.act(|_, _| {});
        let found = core::mem::take(&mut $subject.reports);
        assert!(matches!(&found[..], $($pattern)*), "{found:?}");
    };
}

fn leader<S: StateMachine + Default>() -> Subject<S> {
    Subject::leader(Options::default(), S::default())
}

/// Returns the outputs of one drain, without the actions of the node.
fn drained<S: StateMachine>(subject: &mut Subject<S>) -> Vec<Output<S>> {
    let mut outputs = Vec::new();
    subject.replica.drain(&mut outputs);
    outputs.retain(|output| !matches!(output, Output::Action(_)));
    outputs
}

#[test]
fn a_write_without_optional_features_causes_no_report() {
    let mut subject = leader();
    subject.write(7);
    expect!(subject, []);
}

#[test]
fn a_task_is_returned_only_if_calls_are_due() {
    let mut subject = Subject::leader(deferring(true, Options::default()), Journal::default());
    assert!(drained(&mut subject).is_empty());
    assert_eq!(replies(&subject.write(7)), []);
    assert!(drained(&mut subject).is_empty());
    assert_eq!(replies(&subject.run_tasks()), [(7, Ok(1))]);
}

/// Otherwise a replica that always has calls would never return the other results.
#[test]
fn a_task_comes_after_the_results_that_it_would_take_away() {
    let mut subject = follower_with(deferring(true, Options::default()));
    receive(&mut subject, 5);
    subject.replica.export();
    subject.receive(
        2,
        Session::default(),
        Body::CompareStates { index: Index(5) },
    );
    subject.receive(2, LEADS, append(id(1, 5), 6, vec![command(6)]));
    let done = subject.task.take().unwrap().run();
    subject.replica.complete(subject.now, done);
    let found = drained(&mut subject);
    assert!(
        matches!(found[..], [Job(Hash(_)), Exported(Ok(_)), Call(_)]),
        "{found:?}"
    );
}

fn wrong_follower() -> Subject<Journal> {
    let mut subject = follower();
    receive(&mut subject, 5);
    subject.receive(2, Session::default(), Body::StateWrong { index: Index(5) });
    expect!(
        subject,
        [Job(StoreVerdict(_, Some(Index(5)))), CanCompact(false)]
    );
    subject
}

#[test]
fn a_verdict_is_stored_when_it_begins_and_when_it_ends() {
    let mut subject = wrong_follower();
    subject.set(Setting::CompareInterval(Span(0)));
    expect!(subject, [Job(StoreVerdict(_, None)), CanCompact(true)]);
}

#[test]
fn a_verdict_is_written_again_after_a_pause_until_the_disk_takes_it() {
    let mut subject = wrong_follower();
    for _ in 0..2 {
        let failed = SnapshotDone::VerdictStored(Err(DiskError::Full {
            name: "verdict".into(),
        }));
        subject.act(|replica, at| replica.complete(at, failed));
        subject.follow_for(Span::from_millis(999));
        expect!(subject, []);
        subject.now = subject.now + Span::from_millis(1);
        assert!(subject.replica.next_deadline() <= Some(subject.now));
        subject.tell(Input::Tick);
        expect!(subject, [Job(StoreVerdict(_, Some(Index(5))))]);
    }
    subject.act(|replica, at| replica.complete(at, SnapshotDone::VerdictStored(Ok(()))));
    subject.follow_for(Span::from_secs(5));
    expect!(subject, []);
}

/// Regression: the repetition was skipped if the verdict changed in the same turn.
#[test]
fn a_failed_write_of_a_verdict_is_repeated_with_the_latest_one() {
    let mut subject = wrong_follower();
    subject.set(Setting::CompareInterval(Span(0)));
    expect!(subject, [Job(StoreVerdict(_, None)), CanCompact(true)]);
    let name = "verdict".into();
    let failed = SnapshotDone::VerdictStored(Err(DiskError::Full { name }));
    subject.act(|replica, at| replica.complete(at, failed));
    subject.set(Setting::CompareInterval(Span::from_secs(600)));
    subject.follow_for(Span::from_millis(999));

    subject.now = subject.now + Span::from_millis(1);
    let (at, input) = (subject.now, Input::Tick);
    subject.replica.handle(Event { at, input });
    subject.receive(2, Session::default(), Body::StateWrong { index: Index(5) });
    expect!(subject, [Job(StoreVerdict(_, Some(_))), CanCompact(false)]);
}

/// Regression: it waited until the image was written, so that a crash meanwhile lost it.
#[test]
fn a_verdict_precedes_the_other_jobs_of_its_drain() {
    let mut subject = follower_with(deferring(true, Options::default()));
    receive(&mut subject, 5);
    subject.act(|replica, at| replica.snapshot(at, RequestId(9)));
    let (at, done) = (subject.now, subject.task.take().unwrap().run());
    subject.replica.complete(at, done);
    let wrong = Body::StateWrong { index: Index(5) };
    let input = Subject::<Journal>::message(Boot(1), 2, Session::default(), wrong);
    subject.replica.handle(Event { at, input });
    let found = drained(&mut subject);
    assert!(
        matches!(found[..], [Job(StoreVerdict(..)), Job(Take(..)), ..]),
        "{found:?}"
    );
}

#[test]
fn a_stored_verdict_is_replaced_only_if_it_no_longer_holds() {
    let options = ReplicaOptions {
        stored_verdict: Some(Index(1)),
        ..ReplicaOptions::default()
    };
    let mut subject = follower_with(options.clone());
    expect!(subject, [CanCompact(false)]);

    let mut only_voter = Subject::leader(options, Journal::default());
    expect!(only_voter, [Job(StoreVerdict(_, None))]);
}

#[test]
fn an_advertised_address_is_reported() {
    let mut subject = follower();
    subject.act(|replica, at| replica.report(at, ReplicaInput::ClientAddress("one".into())));
    let own = (member(1), Some("one".to_string()));
    expect!(subject, [Notice(DirectoryChanged(members))] if members.contains(&own));
}

#[test]
fn the_cause_of_each_panic_precedes_its_reply() {
    let mut subject = leader::<Faulty>();
    for request in [1, 2] {
        subject.replica.query(subject.now, RequestId(request), ());
    }
    let found = drained(&mut subject);
    assert!(
        matches!(
            found[..],
            [
                Notice(RequestPanicked(RequestId(1), _)),
                Notice(RequestPanicked(RequestId(2), _)),
                Reply { .. },
                Reply { .. }
            ]
        ),
        "{found:?}"
    );
}

fn without_image(options: ReplicaOptions) -> Subject<Faulty> {
    let mut machine = Faulty::default();
    machine.panics_in_image = true;
    Subject::leader(options, machine)
}

#[test]
fn a_panic_of_an_image_is_reported_before_its_consequence() {
    let mut subject = without_image(ReplicaOptions::default());
    subject.replica.export();
    expect!(subject, [Notice(ImagePanicked(_)), Exported(Err(_))]);

    subject.replica.snapshot(subject.now, RequestId(1));
    let found = drained(&mut subject);
    assert!(
        matches!(
            found[..],
            [
                Notice(ImagePanicked(_)),
                Output::Snapshot { result: Err(_), .. },
                ..
            ]
        ),
        "{found:?}"
    );
}

#[test]
fn only_a_slow_call_is_reported_and_only_once() {
    static NOW: AtomicU64 = AtomicU64::new(0);
    static STEP: AtomicU64 = AtomicU64::new(1);
    let options = ReplicaOptions {
        clock: Some(|| Time(NOW.fetch_add(STEP.load(Ordering::Relaxed), Ordering::Relaxed))),
        ..ReplicaOptions::default()
    };
    let mut subject = Subject::leader(options, Journal::default());
    subject.write(7);
    expect!(subject, []);
    STEP.store(Options::default().election_timeout.0, Ordering::Relaxed);
    subject.replica.query(subject.now, RequestId(8), ());
    expect!(subject, [Notice(SlowCall(_))]);
    expect!(subject, []);
}

/// Regression: a host took the next task before it reported `Drained`, and the task took these
/// results along. A group that always had calls never returned its backup.
#[test]
fn a_host_returns_the_results_of_a_replica_whose_next_task_has_begun() {
    let mut subject = without_image(deferring(true, Options::default()));
    subject.act(|replica, _| replica.export());
    subject.act(|replica, at| replica.query(at, RequestId(1), ()));
    subject.act(|replica, at| replica.propose(at, RequestId(2), &Serde(0)));
    let done = subject.task.take().unwrap().run();
    subject.replica.complete(subject.now, done);

    let mut host = Groups::new(subject.now, member(1).node, GroupsOptions::default(), 0).unwrap();
    let id = host.insert(subject.now, subject.replica).unwrap();
    let mut outputs = Vec::new();
    host.drain(&mut outputs);
    assert!(host.replica(id).unwrap().is_calling());
    outputs.retain(|output| matches!(output, GroupsOutput::Replica(_, Notice(_) | Exported(_))));
    assert!(
        matches!(
            outputs[..],
            [
                GroupsOutput::Replica(_, Notice(ImagePanicked(_))),
                GroupsOutput::Replica(_, Exported(Err(_)))
            ]
        ),
        "{outputs:?}"
    );
}
