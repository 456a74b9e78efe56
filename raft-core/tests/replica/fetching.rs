//! A follower that fetches a snapshot from the source that its leader names.

use raft_core::replica::{Output, Replica, SnapshotDone, SnapshotJob};
use raft_core::{
    Body, Boot, Bytes, ClusterId, Configuration, EntryId, Index, Input, Options, RequestId,
    Session, SnapshotMeta, StorageId, Time,
};

use super::journal::Journal;
use super::subject::{LEADS, Subject, append, command, id, member, missing, sent, taken};

/// The snapshot that the leader offers.
const OFFERED: EntryId = id(1, 3);

fn follower() -> Subject<Journal> {
    Subject::follower(Options::default(), Journal::default())
}

/// Offers a snapshot that this node has.
fn offer(subject: &mut Subject<Journal>, source: u64) -> Vec<Output<Journal>> {
    let source = member(source);
    let offer = Body::InstallSnapshot {
        id: OFFERED,
        source,
    };
    subject.receive(2, LEADS, offer)
}

/// Returns the requests for parts of a snapshot: the target, the session, the snapshot and the offset.
fn questions(outputs: &[Output<Journal>]) -> Vec<(u64, Session, Option<EntryId>, u64)> {
    let mut questions = fetches(outputs);
    questions.retain(|(_, session, ..)| *session != Session::default());
    questions
}

/// Returns the same, including the progress reports to the leader.
fn fetches(outputs: &[Output<Journal>]) -> Vec<(u64, Session, Option<EntryId>, u64)> {
    let sent = sent(outputs).into_iter();
    let asked = sent.filter_map(|(to, session, body)| match body {
        Body::FetchSnapshot {
            id,
            at_least,
            offset,
        } => {
            assert_eq!(at_least, OFFERED.index, "an older one would not help");
            Some((to, session, id, offset))
        }
        Body::SnapshotProgress {
            id,
            at_least,
            received_bytes,
        } => {
            assert_eq!(at_least, OFFERED.index);
            Some((to, session, Some(id), received_bytes))
        }
        _ => None,
    });
    asked.collect()
}

/// Makes the follower ask node 3; returns the session.
fn asking(subject: &mut Subject<Journal>) -> Session {
    let asked = questions(&offer(subject, 3));
    let [(3, session, None, 0)] = asked[..] else {
        panic!("{asked:?}");
    };
    session
}

fn part(offset: u64) -> Body {
    Body::SnapshotChunk {
        id: OFFERED,
        offset,
        total: 8,
        bytes: Bytes::from_static(b"half"),
    }
}

/// Returns the session in which the second half is requested. It has the wanted length.
fn for_half(exchange: Session) -> Session {
    Session {
        added: Index(4),
        ..exchange
    }
}

/// Returns the tasks for the snapshot store.
fn store(outputs: &[Output<Journal>]) -> Vec<String> {
    let jobs = outputs.iter().filter(|output| {
        matches!(
            output,
            Output::Job(SnapshotJob::BeginReceive(..))
                | Output::Job(SnapshotJob::Receive(..))
                | Output::Job(SnapshotJob::FinishReceive(_))
        )
    });
    jobs.map(|job| format!("{job:?}")).collect()
}

fn begins() -> String {
    format!("BeginReceive {OFFERED:?} of 8")
}

fn begun(replica: &mut Replica<Journal>, at: Time) {
    replica.complete(at, SnapshotDone::ReceiveBegun(OFFERED, 8, Ok(0)));
}

/// Returns a follower that has received the first half from node 3, and the session.
fn receiving() -> (Subject<Journal>, Session) {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    subject.receive(3, exchange, part(0));
    subject.act(begun);
    (subject, for_half(exchange))
}

/// Returns the metadata of a snapshot that the store has verified.
fn whole(id: EntryId) -> SnapshotMeta {
    SnapshotMeta {
        id,
        term: id.term,
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([1, 2, 3].map(member)).into(),
    }
}

#[test]
fn replies_count_only_from_the_source_and_in_its_session() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    assert_ne!(exchange, Session::default());
    for (from, session) in [(2, exchange), (3, Session::default())] {
        assert!(store(&subject.receive(from, session, part(0))).is_empty());
        subject.receive(from, session, Body::NoSnapshot);
    }
    // The session is still open.
    let outputs = subject.receive(3, exchange, part(0));
    assert_eq!(store(&outputs), [begins()]);
}

/// The answer to an earlier request arrives late.
#[test]
fn a_part_sent_before_a_restart_of_its_source_is_used() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    subject.receive_of(Boot(2), 3, Session::default(), Body::NoSnapshot);
    let outputs = subject.receive_of(Boot(1), 3, exchange, part(0));
    assert_eq!(store(&outputs), [begins()]);
}

/// The store was still verifying it when the leader offered a newer one.
#[test]
fn completing_an_older_snapshot_does_not_stop_the_current_transfer() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    subject.act(|replica, at| {
        replica.complete(at, SnapshotDone::ReceivedAll(id(1, 2), Ok(whole(id(1, 2)))))
    });
    let outputs = subject.receive(3, exchange, part(0));
    assert_eq!(store(&outputs), [begins()]);
}

/// The snapshot belongs to the former cluster.
#[test]
fn a_node_that_continues_alone_ends_its_transfers() {
    let (mut subject, _) = receiving();
    assert!(subject.replica.diagnostics().receiving.is_some());
    subject.tell(Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster: ClusterId(2),
        store: StorageId(9),
        term_min: raft_core::Term(0),
    });
    assert_eq!(subject.replica.diagnostics().receiving, None);
}

#[test]
fn a_silent_source_is_asked_again_after_an_election_timeout() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    let again = subject.now + Options::default().election_timeout;
    subject.now = subject.now + Options::default().heartbeat_interval;
    subject.beat();
    assert_eq!(subject.replica.next_deadline(), Some(again));
    subject.now = again;
    let outputs = subject.tell(Input::Tick);
    assert_eq!(questions(&outputs), [(3, exchange, None, 0)]);
}

/// Otherwise, a new node would wait for it, although others have a snapshot.
#[test]
fn a_stopped_source_is_replaced_at_the_next_offer() {
    let (two, three) = (member(2), member(3));
    for (lost, is_replaced) in [
        (Input::PeerDown { peer: three }, true),
        (Input::PeerDown { peer: two }, false),
        (Input::PeerUnreachable { peer: three }, false),
    ] {
        let (mut subject, _) = receiving();
        subject.tell(lost);
        let asked = questions(&offer(&mut subject, 2));
        let goes_on = matches!(asked[..], [(2, _, Some(OFFERED), 4)]);
        assert_eq!((goes_on, asked.is_empty()), (is_replaced, !is_replaced));
    }
}

#[test]
fn a_source_without_a_snapshot_is_not_asked_again() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    subject.receive(3, exchange, Body::NoSnapshot);
    let waited = subject.follow_for(Options::default().election_timeout);
    assert_eq!(questions(&waited), []);
    let asked = questions(&offer(&mut subject, 2));
    assert!(matches!(asked[..], [(2, _, None, 0)]), "{asked:?}");
}

/// The leader does not see this transfer, and would give up on a new voter whose snapshot takes long.
#[test]
fn a_follower_reports_transfer_progress_to_the_leader() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    subject.receive(3, exchange, part(0));
    let news = |offset| (2, Session::default(), Some(OFFERED), offset);
    let question = (3, for_half(exchange), Some(OFFERED), 4);
    assert_eq!(fetches(&subject.act(begun)), [news(4), question]);
    // A repeated request without new data is not reported as progress.
    subject.now = subject.now + Options::default().election_timeout;
    assert_eq!(fetches(&subject.tell(Input::Tick)), [question]);
    let outputs = subject.receive(3, for_half(exchange), part(4));
    assert_eq!(fetches(&outputs), [news(8)]);
    // If the leader is the source, it knows the progress.
    let mut subject = follower();
    let (_, exchange, ..) = questions(&offer(&mut subject, 2))[0];
    subject.receive(2, exchange, part(0));
    assert_eq!(
        fetches(&subject.act(begun)),
        [(2, for_half(exchange), Some(OFFERED), 4)]
    );
}

#[test]
fn a_source_that_lost_the_snapshot_is_asked_for_another() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    subject.receive(3, exchange, part(0));
    assert_eq!(
        questions(&subject.act(begun)),
        [(3, for_half(exchange), Some(OFFERED), 4)]
    );
    let outputs = subject.receive(3, exchange, Body::NoSnapshot);
    assert_eq!(questions(&outputs), [(3, exchange, None, 0)]);
}

#[test]
fn a_transfer_starts_again_after_a_failed_write() {
    let (mut subject, exchange) = receiving();
    let other = subject
        .act(|replica, at| replica.complete(at, SnapshotDone::Received(id(1, 9), Err(missing()))));
    assert_eq!(questions(&other), []);
    let outputs = subject.receive(3, exchange, part(4));
    assert_eq!(
        store(&outputs).len(),
        1,
        "the failure of another snapshot does not count"
    );
    subject
        .act(|replica, at| replica.complete(at, SnapshotDone::Received(OFFERED, Err(missing()))));
    // The second failure in a row takes effect after a pause.
    assert_eq!(questions(&offer(&mut subject, 2)), []);
    subject.follow_for(Options::default().heartbeat_interval.times(2));
    let asked = questions(&offer(&mut subject, 2));
    assert!(matches!(asked[..], [(2, _, None, 0)]), "{asked:?}");
}

#[test]
fn a_halted_node_writes_no_more_parts() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    subject.receive(3, exchange, part(0));
    subject.tell(Input::StorageFailed);
    assert_eq!(store(&subject.act(begun)), [""; 0]);
}

/// The missing entries arrived as appends before the snapshot was complete.
#[test]
fn an_obsolete_received_snapshot_does_not_prevent_taking_one() {
    let (mut subject, exchange) = receiving();
    subject.receive(3, exchange, part(4));
    let outputs =
        subject.act(|replica, at| replica.complete(at, SnapshotDone::Received(OFFERED, Ok(8))));
    assert_eq!(store(&outputs), [format!("FinishReceive {OFFERED:?}")]);
    let entries = (1..=4).map(command).collect();
    subject.receive(2, LEADS, append(EntryId::ZERO, 0, entries));
    subject.act(|replica, at| {
        replica.complete(at, SnapshotDone::ReceivedAll(OFFERED, Ok(whole(OFFERED))))
    });
    assert_eq!(subject.replica.status().last_applied, Index(3));
    assert_eq!(subject.replica.unchecked_machine().0, [1, 2, 3]);
    let outputs = subject.act(|replica, at| replica.snapshot(at, RequestId(1)));
    assert_eq!(taken(&outputs).len(), 1);
}

/// Regression: the partial file stayed on the disk until the next transfer.
#[test]
fn a_partial_snapshot_is_deleted_when_the_log_has_caught_up() {
    let (mut subject, _) = receiving();
    let entries = (1..=4).map(command).collect();
    let outputs = subject.receive(2, LEADS, append(EntryId::ZERO, 3, entries));
    let retained = outputs.iter().find_map(|output| match output {
        Output::Job(SnapshotJob::Retain(keep)) => Some(keep),
        _ => None,
    });
    assert_eq!(retained, Some(&Vec::new()), "{outputs:?}");
}

#[test]
fn receiving_reports_the_snapshot_in_transfer_and_its_size() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    assert_eq!(subject.replica.diagnostics().receiving, None);
    subject.receive(3, exchange, part(0));
    subject.act(begun);
    let receiving = subject.replica.diagnostics().receiving.unwrap();
    assert_eq!((receiving.id, receiving.total), (OFFERED, 8));
}

/// Releases before the last one send parts of their own length.
#[test]
fn a_part_that_is_longer_than_its_request_is_refused() {
    let mut subject = follower();
    let exchange = asking(&mut subject);
    let length = usize::try_from(exchange.added.0).unwrap() + 1;
    let long = Body::SnapshotChunk {
        id: OFFERED,
        offset: 0,
        total: 1 << 30,
        bytes: vec![0; length].into(),
    };
    assert!(store(&subject.receive(3, exchange, long)).is_empty());
    assert_eq!(subject.replica.status().refused.outdated, 1);
}
