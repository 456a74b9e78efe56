//! When snapshots are taken, and which are kept.

use raft_core::replica::{
    HealthIssue, Output, ReadChunk, ReplicaInput, Setting, SnapshotDone, SnapshotJob,
    SnapshotRefusal,
};
use raft_core::wal::{Chunk, SnapshotError};
use raft_core::{
    AppendOutcome, Body, Bytes, EntryId, Index, Input, Options, RequestId, Session, SnapshotMeta,
    Span, Time,
};

use super::journal::Journal;
use super::subject::{FETCHES, LEADS, Subject, id, member, missing, sent, snapshot_results, taken};

fn leader(options: Options) -> Subject<Journal> {
    Subject::leader(options, Journal::default())
}

fn wants(subject: &mut Subject<Journal>, request: u64) -> Vec<Output<Journal>> {
    subject.act(|replica, at| replica.snapshot(at, RequestId(request)))
}

/// Requests a snapshot and writes it immediately.
fn take(subject: &mut Subject<Journal>) -> (EntryId, Vec<Output<Journal>>) {
    let snapshot = taken(&wants(subject, 1)).remove(0);
    let id = snapshot.id;
    let outputs = subject.tell(Input::SnapshotTaken { snapshot });
    assert_eq!(snapshot_results(&outputs), [(1, Ok(id))]);
    (id, outputs)
}

#[test]
fn a_snapshot_is_taken_when_a_peer_needs_one() {
    let mut subject = leader(Options::default());
    let blank = Body::AppendReply(AppendOutcome::Blank);
    let outputs = subject.receive(2, LEADS, blank);
    let taken: Vec<EntryId> = taken(&outputs).iter().map(|meta| meta.id).collect();
    assert_eq!(taken, [id(1, 1)]);
}

#[test]
fn a_failed_snapshot_is_reported_and_can_be_taken_again() {
    let mut subject = leader(Options::default());
    let first = taken(&wants(&mut subject, 1)).remove(0).id;
    let other =
        subject.act(|replica, at| replica.report(at, ReplicaInput::SnapshotAborted(id(1, 9))));
    assert_eq!(snapshot_results(&other), []);
    let outputs =
        subject.act(|replica, at| replica.report(at, ReplicaInput::SnapshotAborted(first)));
    assert_eq!(
        snapshot_results(&outputs),
        [(1, Err(SnapshotRefusal::Failed))]
    );
    assert_eq!(take(&mut subject).0, first);
}

#[test]
fn a_failed_snapshot_is_a_trouble_until_one_is_taken() {
    let snapshots_fail = |subject: &Subject<Journal>| {
        let troubles = subject.replica.troubles(Time(0), Span(0));
        troubles.contains(&HealthIssue::SnapshotsFail)
    };
    let mut subject = leader(Options::default());
    let first = taken(&wants(&mut subject, 1)).remove(0).id;
    assert!(!snapshots_fail(&subject));
    subject.act(|replica, at| replica.report(at, ReplicaInput::SnapshotAborted(first)));
    assert!(snapshots_fail(&subject));
    take(&mut subject);
    assert!(!snapshots_fail(&subject));
}

/// Writes until a snapshot is due; returns the number of commands and the snapshot.
fn write_until_due(subject: &mut Subject<Journal>) -> (u64, SnapshotMeta) {
    let due = (1..10_000).find_map(|count| {
        let snapshot = taken(&subject.write(count)).pop()?;
        Some((count, snapshot))
    });
    due.unwrap()
}

#[test]
fn entries_applied_during_a_snapshot_count_towards_the_next() {
    let options = Options {
        snapshot_log_bytes: 10_000,
        ..Options::default()
    };
    let mut subject = leader(options);
    let (all, snapshot) = write_until_due(&mut subject);
    for value in 0..all / 2 {
        assert!(taken(&subject.write(value)).is_empty(), "one at a time");
    }
    subject.tell(Input::SnapshotTaken { snapshot });
    let (rest, _) = write_until_due(&mut subject);
    assert!(rest.abs_diff(all - all / 2) <= 1, "{rest} after {all}");
}

/// Lets node 2 request a part of the latest snapshot.
fn fetch(subject: &mut Subject<Journal>) -> ReadChunk {
    fetch_part(subject, None)
}

fn fetch_part(subject: &mut Subject<Journal>, id: Option<EntryId>) -> ReadChunk {
    let question = Body::FetchSnapshot {
        id,
        at_least: Index(1),
        offset: 0,
    };
    let outputs = subject.receive(2, FETCHES, question);
    let read = outputs.iter().find_map(|output| match output {
        Output::Job(SnapshotJob::Read(read)) => Some(*read),
        _ => None,
    });
    read.unwrap()
}

fn retained(outputs: &[Output<Journal>]) -> Vec<Vec<EntryId>> {
    let retained = outputs.iter().filter_map(|output| match output {
        Output::Job(SnapshotJob::Retain(keep)) => Some(keep.clone()),
        _ => None,
    });
    retained.collect()
}

#[test]
fn no_part_is_longer_than_its_request() {
    let mut subject = leader(Options::default());
    take(&mut subject);
    let read = fetch(&mut subject);
    let chunk = Ok(Chunk {
        total: 5_000,
        bytes: vec![0; 5_000].into(),
    });
    let outputs = subject.act(|replica, at| replica.complete(at, SnapshotDone::Read(read, chunk)));
    let [(2, _, Body::SnapshotChunk { bytes, .. })] = &sent(&outputs)[..] else {
        panic!("expected one part for node 2");
    };
    assert_eq!(bytes.len() as u64, FETCHES.added.0);
}

/// Releases before the last one name no length.
#[test]
fn a_request_of_an_outdated_peer_is_refused() {
    let mut subject = leader(Options::default());
    take(&mut subject);
    let question = Body::FetchSnapshot {
        id: None,
        at_least: Index(1),
        offset: 0,
    };
    let without_length = Session {
        added: Index(0),
        ..FETCHES
    };
    let outputs = subject.receive(2, without_length, question);
    let is_read = |output: &Output<Journal>| matches!(output, Output::Job(SnapshotJob::Read(_)));
    assert!(!outputs.iter().any(is_read));
    assert_eq!(subject.replica.status().refused.outdated, 1);
}

#[test]
fn an_old_snapshot_is_kept_while_a_peer_fetches_it() {
    let mut subject = leader(Options::default());
    let (old, _) = take(&mut subject);
    let read = fetch(&mut subject);
    assert_eq!(read.id, old);
    subject.write(1);
    let (new, outputs) = take(&mut subject);
    assert!(retained(&outputs).is_empty());
    let (total, bytes) = (10, Bytes::from_static(b"part"));
    let chunk = Ok(Chunk { total, bytes });
    let outputs = subject.act(|replica, at| replica.complete(at, SnapshotDone::Read(read, chunk)));
    assert!(retained(&outputs).is_empty());

    // The peer sends no further messages.
    let end = subject.now + Options::default().request_timeout;
    let mut dropped = Vec::new();
    while let Some(due) = subject.replica.next_deadline()
        && due <= end + Span::from_millis(1_000)
    {
        subject.now = due;
        let outputs = subject.tell(Input::Tick);
        dropped.extend(retained(&outputs).into_iter().map(|keep| (due, keep)));
    }
    assert_eq!(dropped, [(end, vec![new])]);
}

#[test]
fn a_peer_that_asks_for_a_removed_snapshot_learns_that_it_is_gone() {
    let mut subject = leader(Options {
        check_invariants: true,
        ..Options::default()
    });
    let (old, _) = take(&mut subject);
    subject.write(1);
    let (new, outputs) = take(&mut subject);
    assert_eq!(retained(&outputs), [[new]]);

    let read = fetch_part(&mut subject, Some(old));
    // The request has a deadline until the disk answers. The invariants check that this drain does not skip it.
    assert_eq!(sent(&subject.tell(Input::Tick)), []);
    let outputs =
        subject.act(|replica, at| replica.complete(at, SnapshotDone::Read(read, Err(missing()))));
    assert_eq!(sent(&outputs), [(2, FETCHES, Body::NoSnapshot)]);
    assert!(taken(&outputs).is_empty(), "the latest one is intact");
}

/// Regression: a leader offered its damaged snapshot for ever. Here, nothing was written since it was taken.
#[test]
fn a_damaged_snapshot_is_replaced() {
    let mut subject = leader(Options::default());
    let (damaged, _) = take(&mut subject);
    let read = fetch(&mut subject);
    let outputs =
        subject.act(|replica, at| replica.complete(at, SnapshotDone::Read(read, Err(missing()))));
    assert_eq!(sent(&outputs), [(2, FETCHES, Body::NoSnapshot)]);
    let snapshot = taken(&outputs).remove(0);
    assert!(snapshot.id > damaged);

    let question = Body::FetchSnapshot {
        id: None,
        at_least: Index(1),
        offset: 0,
    };
    let outputs = subject.receive(2, FETCHES, question);
    assert_eq!(sent(&outputs), [(2, FETCHES, Body::NoSnapshot)]);
    assert!(taken(&outputs).is_empty(), "one at a time");

    let id = snapshot.id;
    subject.tell(Input::SnapshotTaken { snapshot });
    let read = fetch(&mut subject);
    assert_eq!(read.id, id);

    // The disk damages every file.
    let outputs = subject.act(|replica, at| replica.report(at, ReplicaInput::SnapshotDamaged(id)));
    assert!(taken(&outputs).is_empty());
    subject.now = subject.now + Span(2 * Options::default().request_timeout.0);
    assert_eq!(taken(&subject.tell(Input::Tick)).len(), 1);
}

/// Regression: the caller got the id of the lost file, and could believe that the node is able to restart.
#[test]
fn a_damaged_snapshot_is_not_returned_to_a_caller() {
    let mut subject = leader(Options::default());
    let (damaged, _) = take(&mut subject);
    // The next snapshot needs another entry, which waits for the disk.
    subject.stalls = true;
    subject.act(|replica, at| replica.report(at, ReplicaInput::SnapshotDamaged(damaged)));
    let refused = (2, Err(SnapshotRefusal::Failed));
    assert_eq!(snapshot_results(&wants(&mut subject, 2)), [refused]);

    let snapshot = taken(&subject.resume()).remove(0);
    let replacement = snapshot.id;
    assert_eq!(snapshot_results(&wants(&mut subject, 3)), []);
    let outputs = subject.tell(Input::SnapshotTaken { snapshot });
    assert_eq!(snapshot_results(&outputs), [(3, Ok(replacement))]);
}

#[test]
fn empty_parts_are_not_sent_and_missing_snapshots_are_reported() {
    let mut subject = leader(Options::default());
    take(&mut subject);
    let read = fetch(&mut subject);
    let (total, bytes) = (10, Bytes::new());
    let behind = Ok(Chunk { total, bytes });
    let outputs = subject.act(|replica, at| replica.complete(at, SnapshotDone::Read(read, behind)));
    assert_eq!(sent(&outputs), []);
    let read = fetch(&mut subject);
    let outputs =
        subject.act(|replica, at| replica.complete(at, SnapshotDone::Read(read, Err(missing()))));
    assert_eq!(sent(&outputs), [(2, FETCHES, Body::NoSnapshot)]);
}

/// Otherwise, a slow or dead peer would keep the disk full.
#[test]
fn an_old_snapshot_is_deleted_despite_its_reader_if_a_new_one_lacks_space() {
    let mut subject = leader(Options::default());
    take(&mut subject);
    fetch(&mut subject);
    subject.write(1);
    let (latest, outputs) = take(&mut subject);
    assert!(retained(&outputs).is_empty());

    subject.write(2);
    let snapshot = taken(&wants(&mut subject, 2)).remove(0);
    let name = "next".to_string();
    let done = SnapshotDone::Taken(snapshot, Err(SnapshotError::Full { name }));
    let outputs = subject.act(|replica, at| replica.complete(at, done));
    assert_eq!(retained(&outputs), [vec![latest]]);
}

/// The node keeps as many bytes of log for followers, even if no peer has fetched the snapshot from it.
#[test]
fn a_replica_reads_one_byte_of_a_new_snapshot_to_learn_its_size() {
    let mut subject = leader(Options::default());
    let (id, mut outputs) = take(&mut subject);
    outputs.extend(subject.tell(Input::Tick));
    let reads = outputs.iter().filter_map(|output| match output {
        Output::Job(SnapshotJob::Read(read)) => Some(*read),
        _ => None,
    });
    let expected = ReadChunk {
        to: member(1),
        session: Session::default(),
        id,
        offset: 0,
        bytes_max: 1,
    };
    assert_eq!(reads.collect::<Vec<_>>(), [expected]);
}

/// Writes until a snapshot is due, and reports that it has this size. Returns the number of
/// commands.
fn write_until_taken(subject: &mut Subject<Journal>, total: u64) -> u64 {
    let (count, snapshot) = write_until_due(subject);
    let mut outputs = subject.tell(Input::SnapshotTaken { snapshot });
    outputs.extend(subject.tell(Input::Tick));
    for output in outputs {
        if let Output::Job(SnapshotJob::Read(read)) = output {
            let bytes = Bytes::from_static(b"x");
            subject.act(|replica, at| {
                replica.complete(at, SnapshotDone::Read(read, Ok(Chunk { total, bytes })))
            });
        }
    }
    count
}

#[test]
fn the_distance_grows_with_the_snapshot_while_the_disk_has_room() {
    const LEAST: u64 = 4_000;
    let mut subject = leader(Options {
        snapshot_log_bytes: LEAST,
        ..Options::default()
    });
    write_until_taken(&mut subject, 5 * LEAST);
    let fixed = write_until_taken(&mut subject, 5 * LEAST);
    let distance = |subject: &mut Subject<Journal>| {
        (write_until_taken(subject, 5 * LEAST) + fixed / 2) / fixed
    };

    subject.set(Setting::SnapshotDistanceFactor(2));
    assert_eq!(distance(&mut subject), 10);
    subject
        .replica
        .report(subject.now, ReplicaInput::FreeDiskBytes(30 * LEAST));
    assert_eq!(distance(&mut subject), 4);
    subject
        .replica
        .report(subject.now, ReplicaInput::FreeDiskBytes(0));
    assert_eq!(distance(&mut subject), 1);
}
