//! Votes and snapshot marks that are durable ahead of entries that wait for space.

use raft_core::{
    Action, ClusterId, HardState, Index, Input, Options, Outcome, RequestId, RoleKind, StorageId,
    Term,
};

use super::subject::{
    Subject, append, applied, bodies, compactions, heartbeat, id, log, outcomes, persists,
    request_vote, session, vote_reply,
};

/// Returns a follower in term 1 with one durable entry.
fn follower() -> Subject {
    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    Subject::restored(3, state, log(&[(1, 1)]))
}

/// Reports the hard state and the mark of the last write in these actions as durable.
fn persisted_ahead(subject: &mut Subject, actions: &[Action]) -> Vec<Action> {
    let write = persists(actions).last().expect("a write begins");
    subject.step(Input::PersistedAhead {
        store: write.store,
        boot: write.boot,
        id: write.id,
    })
}

#[test]
fn a_snapshot_mark_that_is_written_ahead_replaces_the_entries_without_space() {
    let mut subject = follower();
    let entries = log(&[(1, 2), (1, 3)]);
    subject.receive(2, 1, session(1), append(id(1, 1), 3, entries));
    subject.step(Input::Applied { index: Index(1) });
    subject.step(Input::StorageFull);
    assert_eq!(applied(&subject.step(Input::ApplyFromMemory)), [2, 3]);
    subject.step(Input::Applied { index: Index(3) });
    let snapshot = subject.node.snapshot_meta(Index(3)).unwrap();
    let taken = subject.step(Input::SnapshotTaken { snapshot });
    let marked = persisted_ahead(&mut subject, &taken);
    assert_eq!(compactions(&marked), [id(1, 3)]);
}

/// Reports of writes that went ahead do not count during a loss, and the log does not repeat them.
#[test]
fn a_vote_that_went_ahead_during_a_loss_is_written_again_after_the_repair() {
    let mut subject = follower();
    subject.receive(2, 1, session(1), heartbeat(2, 1));
    let repair = subject.receive(2, 1, session(1), append(id(1, 1), 2, log(&[(1, 2)])));
    subject.receive(2, 1, session(1), append(id(1, 2), 2, log(&[(1, 3)])));
    subject.step(Input::StorageFull);
    subject.now = subject.now + Options::default().election_timeout;
    let voted = subject.receive(3, 2, session(2), request_vote(id(1, 3)));
    let granted = vote_reply(true);
    assert!(!bodies(&persisted_ahead(&mut subject, &voted)).contains(&granted));
    assert_eq!(subject.node.status().recovering, Some(Index(2)));

    let repaired = subject.persisted(&repair);
    assert_eq!(subject.node.status().recovering, None);
    assert!(bodies(&persisted_ahead(&mut subject, &repaired)).contains(&granted));
}

#[test]
fn a_solo_request_whose_vote_went_ahead_ends_once_its_entries_are_durable() {
    let mut subject = follower();
    let asked = subject.step(Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster: ClusterId(2),
        store: StorageId(901),
        term_min: Term(0),
    });
    subject.step(Input::StorageFull);
    let elected = persisted_ahead(&mut subject, &asked);
    assert_eq!(subject.role(), RoleKind::Leader);
    assert_eq!(outcomes(&elected), []);
    subject.step(Input::StorageAvailable);
    let mut done = subject.persisted(&asked);
    done.extend(subject.persisted(&elected));
    let alone = Outcome::Alone {
        committed: Index(0),
        last: Index(1),
    };
    assert_eq!(outcomes(&done), [(1, alone)]);
}
