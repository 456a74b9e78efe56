//! The notes and incidents that the journal of a node reports for outages.

use raft_core::record::{Journal, Kind, Note};
use raft_core::{
    ClusterId, Configuration, EntryId, GroupId, Identity, Index, Member, Node, NodeId, Options,
    Restored, Span, StorageId, Time,
};

fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(node.into()),
    }
}

/// Returns one of three voters, which has just started.
fn voter() -> Node {
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(0xc1),
        member: member(1),
    };
    let restored = Restored::new(identity, Configuration::of_voters([1, 2, 3].map(member)));
    Node::new(Time(0), Options::default(), restored, 0).unwrap()
}

fn at(millis: u64) -> Time {
    Time(0) + Span::from_millis(millis)
}

/// Returns the new notes about outages that go on.
fn take_outages(journal: &mut Journal, now: Time) -> Vec<Note> {
    let mut notes = journal.take(now, true);
    notes.retain(|note| note.kind == Kind::Outage);
    notes
}

#[test]
fn a_start_without_a_leader_is_noted_once_after_a_second_and_is_no_incident() {
    let node = voter();
    let status = node.status();
    let mut journal = Journal::new(&status, at(0));
    let mut observe = |millis| {
        journal.observe(&status, at(millis), None, None);
        take_outages(&mut journal, at(millis))
    };
    assert_eq!(observe(0), []);
    assert_eq!(observe(999), []);
    assert_eq!(
        observe(1_000),
        [Note::new(at(0), Kind::Outage, "no leader")]
    );
    assert_eq!(observe(60_000), []);
    assert_eq!(journal.take_incident(), None);
}

#[test]
fn entries_that_are_not_committed_for_a_second_are_an_incident() {
    let node = voter();
    let mut status = node.status();
    status.leader = Some(member(2));
    status.last = EntryId {
        term: status.term,
        index: Index(1),
    };
    let mut journal = Journal::new(&status, at(0));
    for millis in [500, 1_499] {
        journal.observe(&status, at(millis), None, None);
        assert_eq!(journal.take_incident(), None, "after {millis} ms");
    }

    journal.observe(&status, at(1_500), None, None);
    let cause = "writes fail: entries are not committed";
    let expected = Note::new(at(500), Kind::Outage, cause);
    assert_eq!(take_outages(&mut journal, at(1_500)), [expected]);
    assert_eq!(journal.take_incident(), Some((at(500), cause.to_string())));
}

/// A cause that keeps changing would otherwise flood the history.
#[test]
fn another_cause_is_noted_only_once_the_outage_is_longer_by_half() {
    let node = voter();
    let status = node.status();
    let mut journal = Journal::new(&status, at(0));
    let mut observe = |millis, trouble| {
        journal.observe(&status, at(millis), None, Some(trouble));
        take_outages(&mut journal, at(millis))
    };
    let note = |text| Note::new(at(0), Kind::Outage, text);
    assert_eq!(observe(0, "no route"), []);
    assert_eq!(observe(4_000, "no route"), [note("no leader: no route")]);
    assert_eq!(observe(5_999, "refused"), []);
    assert_eq!(observe(6_000, "refused"), [note("no leader: refused")]);
}
