//! A follower whose restore fails.

use raft_core::replica::{
    HealthIssue, ImageError, Output, RequestError, SnapshotDone, SnapshotJob, StateMachine,
};
use raft_core::wal::SnapshotError;
use raft_core::{
    Action, Body, Bytes, Configuration, EntryId, HaltReason, Index, Lag, Options, Rejection,
    RequestId, SnapshotMeta, Span,
};

use super::journal::Journal;
use super::subject::{LEADS, Subject, append, asked, command, id, member, replies};

const FIRST: EntryId = id(1, 3);
const LATER: EntryId = id(1, 9);

/// Lets a follower fetch a snapshot of one part from its leader, and install it.
pub(super) fn install<S: StateMachine>(subject: &mut Subject<S>, id: EntryId) -> Vec<Output<S>> {
    let source = member(2);
    let outputs = subject.receive(2, LEADS, Body::InstallSnapshot { id, source });
    deliver(subject, &outputs, id)
}

/// Answers the request for a snapshot in these outputs, and lets the store receive it.
fn deliver<S: StateMachine>(
    subject: &mut Subject<S>,
    outputs: &[Output<S>],
    id: EntryId,
) -> Vec<Output<S>> {
    let session = asked(outputs, |body| matches!(body, Body::FetchSnapshot { .. }));
    let part = Body::SnapshotChunk {
        id,
        offset: 0,
        total: 4,
        bytes: Bytes::from_static(b"part"),
    };
    subject.receive(2, session, part);
    subject.act(|replica, at| replica.complete(at, SnapshotDone::ReceiveBegun(id, 4, Ok(0))));
    subject.act(|replica, at| replica.complete(at, SnapshotDone::Received(id, Ok(4))));
    let snapshot = SnapshotMeta {
        id,
        term: id.term,
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([1, 2, 3].map(member)).into(),
    };
    subject.act(|replica, at| {
        replica.complete(at, SnapshotDone::ReceivedAll(snapshot.id, Ok(snapshot)))
    })
}

fn restoring() -> Subject<Journal> {
    let mut subject = Subject::follower(Options::default(), Journal::default());
    assert_eq!(restores(&install(&mut subject, FIRST)), [FIRST]);
    subject
}

fn restores(outputs: &[Output<Journal>]) -> Vec<EntryId> {
    let restores = outputs.iter().filter_map(|output| match output {
        Output::Job(SnapshotJob::Restore(id)) => Some(*id),
        _ => None,
    });
    restores.collect()
}

fn fail(subject: &mut Subject<Journal>, error: ImageError) -> Vec<Output<Journal>> {
    let done = SnapshotDone::Restored(FIRST, Err(SnapshotError::Image(error)));
    subject.act(|replica, at| replica.complete(at, done))
}

fn no_space() -> ImageError {
    ImageError::Disk("no space".into())
}

fn other_types() -> ImageError {
    ImageError::Malformed("other types".into())
}

fn troubles(subject: &Subject<Journal>) -> Vec<HealthIssue> {
    subject.replica.troubles(subject.now, Span(0))
}

/// Regression: one such error halted the node, with the advice to start another program.
#[test]
fn a_restore_is_repeated_after_growing_pauses_if_a_disk_has_failed() {
    let mut subject = restoring();
    assert_eq!(troubles(&subject), [HealthIssue::Loading]);

    let beat = Options::default().heartbeat_interval;
    let mut pauses = Vec::new();
    for _ in 0..8 {
        assert_eq!(restores(&fail(&mut subject, no_space())), []);
        let repeats = |_: &u64| restores(&subject.follow_for(beat)) == [FIRST];
        pauses.push((1..1_000).find(repeats).unwrap());
        assert_eq!(troubles(&subject), [HealthIssue::RestoreFails]);
    }
    assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 100, 100]);
}

#[test]
fn a_later_snapshot_takes_the_place_of_one_that_has_failed() {
    let mut subject = restoring();
    fail(&mut subject, no_space());
    assert_eq!(restores(&install(&mut subject, LATER)), [LATER]);
    assert_eq!(troubles(&subject), [HealthIssue::Loading]);
}

/// The leader offers none, because the follower stores all entries.
#[test]
fn a_follower_whose_restore_keeps_failing_fetches_a_later_snapshot_and_keeps_its_log() {
    let mut subject = restoring();
    fail(&mut subject, no_space());
    subject.receive(2, LEADS, append(FIRST, 12, (4..=12).map(command).collect()));
    subject.follow_for(Options::default().catch_up_timeout);

    let outputs = fail(&mut subject, no_space());
    assert_eq!(restores(&deliver(&mut subject, &outputs, LATER)), [LATER]);
    assert_eq!(subject.replica.status().last, id(1, 12));
}

#[test]
fn a_later_snapshot_that_has_arrived_during_the_attempt_prevents_a_halt() {
    for error in [no_space(), other_types()] {
        let mut subject = restoring();
        assert_eq!(restores(&install(&mut subject, LATER)), []);
        assert_eq!(restores(&fail(&mut subject, error)), [LATER]);
        assert_eq!(subject.replica.status().halted, None);
    }
}

#[test]
fn the_only_snapshot_halts_the_node_if_it_is_of_other_types() {
    let outputs = fail(&mut restoring(), other_types());
    let unknown = HaltReason::SnapshotUnknown { id: FIRST };
    let halts = |output| matches!(output, &Output::Action(Action::Halt(why)) if why == unknown);
    assert!(outputs.iter().any(halts));
}

/// Checks the cause with which a query and a barrier fail, although the leader has answered.
#[track_caller]
fn check_reads_fail(mut subject: Subject<Journal>, expected: Lag) {
    let outputs = subject.act(|replica, at| {
        replica.query(at, RequestId(1), ());
        replica.read_barrier(at, RequestId(2));
    });
    let session = asked(&outputs, |body| matches!(body, Body::ForwardRead { .. }));
    let index = Some(Index(3));
    subject.receive(2, session, Body::ForwardReadReply { index });
    let mut outputs = Vec::new();
    for _ in 0..10 {
        // The leader repeats its offer, if a transfer is what the node needs.
        if expected == Lag::ReceivingSnapshot {
            let source = member(2);
            subject.receive(2, LEADS, Body::InstallSnapshot { id: FIRST, source });
        }
        outputs.extend(subject.follow_for(Span(Options::default().request_timeout.0 / 10)));
    }
    let behind = Err(RequestError::Rejected(Rejection::Behind(expected)));
    assert_eq!(replies(&outputs), [(2, behind), (1, behind)]);
}

/// Regression: the error blamed the majority or the disk, which had both answered.
#[test]
fn a_read_at_a_follower_that_is_behind_fails_with_the_cause() {
    let follower = || Subject::follower(Options::default(), Journal::default());
    check_reads_fail(follower(), Lag::MissingEntries);
    check_reads_fail(follower(), Lag::ReceivingSnapshot);
    check_reads_fail(restoring(), Lag::LoadingSnapshot);

    let mut failing = restoring();
    fail(&mut failing, no_space());
    check_reads_fail(failing, Lag::RestoreFails);

    let mut stalled = follower();
    stalled.stalls = true;
    stalled.receive(
        2,
        LEADS,
        append(EntryId::ZERO, 3, (1..=3).map(command).collect()),
    );
    check_reads_fail(stalled, Lag::Storing);
}
