//! Snapshots on a follower (§7): restarting from one, and handling a leader's offer.

use raft_core::{
    AppendOutcome, Body, EntryId, HaltReason, HardState, Index, Input, Node, Options, RestoreError,
    Restored, RoleKind, SnapshotMeta, SnapshotTicket, Term, TermRuns, Time,
};

use super::subject::{
    Subject, append, applied, bodies, empty, fetching, halted, id, log, member, restores, session,
    snapshot,
};

pub(super) fn matched(actions: &[raft_core::Action]) -> Option<u64> {
    bodies(actions).into_iter().find_map(|body| match body {
        Body::AppendReply(AppendOutcome::Matched(index)) => Some(index.0),
        _ => None,
    })
}

pub(super) fn offer(id: EntryId) -> Body {
    let source = member(2);
    Body::InstallSnapshot { id, source }
}

/// Returns a follower of node 2 in term 5, with entries of term 1 and this commit index.
pub(super) fn follower(entries: u64, commit: u64) -> Subject {
    let mut subject = Subject::new(3);
    let ids: Vec<(u64, u64)> = (1..=entries).map(|index| (1, index)).collect();
    let body = append(id(0, 0), commit, log(&ids));
    subject.settle(Input::Receive(subject.envelope(2, 5, session(5), body)));
    subject
}

/// Lets the node fetch a snapshot from node 2; returns the actions after its arrival.
pub(super) fn install(subject: &mut Subject, snapshot: SnapshotMeta) -> Vec<raft_core::Action> {
    let asked = subject.receive(2, 5, session(5), offer(snapshot.id));
    let (ticket, ..) = fetching(&asked).expect("the log does not have it");
    subject.step(Input::SnapshotReceived { ticket, snapshot })
}

// Rule S23.
#[test]
fn a_node_does_not_campaign_before_its_state_machine_is_restored() {
    let mut subject = Subject::compacted(id(1, 7), log(&[(1, 8)]));
    let actions = subject.step(Input::Campaign);
    assert_eq!(restores(&actions), [id(1, 7)]);
    assert_eq!(subject.role(), RoleKind::Follower);
    subject.time_out();
    assert_eq!(subject.role(), RoleKind::Follower);
    let status = subject.node.status();
    assert_eq!(
        (status.last_applied, status.commit_index),
        (Index(0), Index(7))
    );
    assert_eq!(status.restoring, Some(id(1, 7)));
    subject.step(Input::SnapshotRestored { id: id(1, 7) });
    assert_eq!(subject.node.status().last_applied, Index(7));
    subject.step(Input::Campaign);
    assert_eq!(subject.role(), RoleKind::PreCandidate);
}

#[test]
fn nothing_is_applied_before_the_snapshot_is_restored() {
    let mut subject = Subject::compacted(id(1, 7), log(&[(1, 8)]));
    let first = subject.receive(2, 1, session(1), append(id(1, 8), 8, vec![]));
    assert_eq!(
        (restores(&first), applied(&first)),
        (vec![id(1, 7)], vec![])
    );
    let early = subject.step(Input::Applied { index: Index(7) });
    assert_eq!(applied(&early), [0; 0]);
    assert_eq!(subject.node.status().last_applied, Index(0));
    let restored = subject.step(Input::SnapshotRestored { id: id(1, 7) });
    assert_eq!(applied(&restored), [8]);
}

/// An older snapshot never overwrites newer state (S58, S03).
#[test]
fn a_snapshot_of_committed_entries_is_acknowledged_without_a_fetch() {
    let mut subject = follower(6, 6);
    let actions = subject.receive(2, 5, session(5), offer(id(1, 4)));
    assert_eq!(fetching(&actions), None);
    assert_eq!(
        matched(&actions),
        Some(6),
        "the entries known to match anyway"
    );
    assert_eq!(subject.last(), id(1, 6));
}

// Rule S58.
#[test]
fn a_snapshot_of_compacted_entries_is_not_fetched() {
    let mut subject = Subject::compacted(id(1, 7), log(&[(1, 8)]));
    let actions = subject.receive(2, 1, session(1), offer(id(1, 3)));
    assert_eq!((fetching(&actions), matched(&actions)), (None, Some(3)));
}

// Rules S58 and S4.
#[test]
fn an_offered_snapshot_that_is_in_the_log_commits_its_entries() {
    let mut subject = Subject::restored(3, HardState::default(), vec![]);
    let written = subject.receive(
        2,
        1,
        session(1),
        append(id(0, 0), 0, log(&[(1, 1), (1, 2), (1, 3)])),
    );
    let actions = subject.receive(2, 1, session(1), offer(id(1, 2)));
    assert_eq!((fetching(&actions), subject.commit()), (None, 2));
    assert_eq!(matched(&actions), None, "not durable yet");
    assert_eq!(matched(&subject.persisted(&written)), Some(3));
}

/// The offer only confirms entries up to its end (S45).
#[test]
fn a_snapshot_offer_confirms_no_entries_after_its_end() {
    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, log(&[(1, 1), (1, 2), (1, 3)]));
    let actions = subject.settle(Input::Receive(subject.envelope(
        2,
        5,
        session(5),
        offer(id(1, 2)),
    )));
    assert_eq!(matched(&actions), Some(2));
}

// Rules S59 and S11.
#[test]
fn a_snapshot_that_contradicts_a_committed_entry_halts_the_node() {
    let reason = HaltReason::CommittedConflict {
        index: Index(4),
        committed: Term(1),
        found: Term(3),
    };
    let mut subject = follower(6, 6);
    let actions = subject.receive(2, 5, session(5), offer(id(3, 4)));
    assert_eq!(halted(&actions), Some(reason));
    // The log was committed during the transfer, so the conflict is found only on arrival.
    let mut subject = follower(3, 3);
    let asked = subject.receive(2, 5, session(5), offer(id(3, 4)));
    let (ticket, ..) = fetching(&asked).unwrap();
    subject.receive(2, 5, session(5), append(id(1, 3), 4, log(&[(1, 4)])));
    let snapshot = snapshot(3, 4);
    let actions = subject.step(Input::SnapshotReceived { ticket, snapshot });
    assert_eq!(halted(&actions), Some(reason));
}

// Rule S57.
#[test]
fn an_impossible_snapshot_offer_is_refused() {
    let mut subject = follower(3, 3);
    for nonsense in [id(9, 9), id(0, 0), id(1, u64::MAX)] {
        let actions = subject.receive(2, 5, session(5), offer(nonsense));
        assert_eq!(fetching(&actions), None);
    }
    assert_eq!(subject.node.status().refused.malformed, 3);
}

/// Repeated offers do not restart a transfer.
#[test]
fn a_repeated_offer_does_not_restart_a_snapshot_fetch() {
    let mut subject = follower(3, 3);
    let asked = subject.receive(2, 5, session(5), offer(id(4, 20)));
    let (ticket, at_least, source) = fetching(&asked).unwrap();
    assert_eq!((at_least, source), (id(4, 20), 2));
    let other = Body::InstallSnapshot {
        id: id(4, 20),
        source: member(3),
    };
    for repeated in [offer(id(4, 20)), offer(id(4, 10)), other.clone()] {
        assert_eq!(fetching(&subject.receive(2, 5, session(5), repeated)), None);
    }
    subject.step(Input::SnapshotFailed {
        ticket: SnapshotTicket(ticket.0 + 1),
    });
    assert_eq!(
        fetching(&subject.receive(2, 5, session(5), other.clone())),
        None
    );
    subject.step(Input::SnapshotFailed { ticket });
    let again = fetching(&subject.receive(2, 5, session(5), other));
    assert_eq!(again, Some((ticket.next(), id(4, 20), 3)));
    let newer = fetching(&subject.receive(2, 5, session(5), offer(id(4, 30))));
    assert_eq!(newer.map(|(_, at_least, _)| at_least), Some(id(4, 30)));
    let stale = subject.step(Input::SnapshotReceived {
        ticket: ticket.next(),
        snapshot: snapshot(4, 40),
    });
    assert_eq!(stale, [], "a later ticket has replaced it");
}

/// Regression: a follower could not reach one of two nodes with the snapshot. The leader named both in turn, and the
/// follower dropped the unreachable one each time just before it was named again, so it never asked the other.
#[test]
fn a_failed_snapshot_source_is_skipped_at_the_next_offer() {
    let from = |source| Body::InstallSnapshot {
        id: id(4, 20),
        source: member(source),
    };
    let mut subject = follower(3, 3);
    let mut source = |offered| {
        let asked = fetching(&subject.receive(2, 5, session(5), from(offered)));
        let (ticket, _, source) = asked?;
        subject.step(Input::SnapshotFailed { ticket });
        Some(source)
    };
    assert_eq!(source(3), Some(3));
    assert_eq!((source(3), source(2)), (None, Some(2)));
    // If there is only one source, the follower asks it again.
    assert_eq!((source(2), source(2)), (None, Some(2)));
}

/// Inconsistent stored state.
#[test]
fn a_log_without_its_snapshot_is_refused() {
    let make = |base: EntryId, snapshot: Option<SnapshotMeta>| {
        let mut terms = TermRuns::new(base);
        let first = base.index.next();
        terms.append(EntryId {
            index: first,
            ..base
        });
        let restored = Restored {
            hard_state: HardState {
                term: Term(3),
                ..HardState::default()
            },
            terms,
            snapshot,
            ..empty(3)
        };
        Node::new(Time(0), Options::default(), restored, 0).err()
    };
    assert_eq!(make(id(2, 5), Some(snapshot(2, 5))), None);
    assert_eq!(make(id(2, 5), Some(snapshot(2, 6))), None);
    let missing = RestoreError::NoSnapshot { base: id(2, 5) };
    assert_eq!(make(id(2, 5), None), Some(missing));
    for wrong in [snapshot(2, 4), snapshot(2, 7), snapshot(1, 5)] {
        let found = wrong.id;
        let error = make(id(2, 5), Some(wrong));
        assert!(matches!(error, Some(RestoreError::Snapshot { found: f, .. }) if f == found));
    }
}

/// The stored commit index may be older than the snapshot (S11).
#[test]
fn entries_in_a_restored_snapshot_are_committed() {
    let subject = Subject::compacted(id(1, 7), log(&[(1, 8)]));
    assert_eq!(subject.commit(), 7);
}

/// Writing a snapshot may take long; its entries stay committed.
#[test]
fn a_snapshot_begun_in_an_earlier_term_is_valid() {
    let mut subject = follower(3, 3);
    let snapshot = subject.node.snapshot_meta(Index(3)).unwrap();
    subject.receive(3, 6, session(6), Body::StaleTerm);
    assert_eq!(subject.term(), 6);
    subject.settle(Input::SnapshotTaken { snapshot });
    assert_eq!(subject.node.status().snapshot, Some(id(1, 3)));
}
