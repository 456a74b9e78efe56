//! Membership changes: §6, and chapter 4 of the dissertation.

use raft_core::{
    Body, ChangeRefusal, ChangeWay, Configuration, Entry, EntryId, Index, Input, Member,
    MemberChange, MembershipChange, NodeId, Options, Outcome, Payload, Rejection, RequestId,
    RoleKind, Span, StorageId,
};

use super::group::{Group, add_learner, add_voter, remove};
use super::subject::{Subject, append, id, member, outcomes, session};

pub(super) const SECOND: Span = Span(1_000_000_000);

fn refused(refusal: ChangeRefusal) -> Option<Outcome> {
    Some(Outcome::Rejected(Rejection::Change(refusal)))
}

pub(super) fn changed(group: &Group, request: u64) -> EntryId {
    match group.outcome(request) {
        Some(Outcome::Changed(id)) => id,
        other => panic!("expected a changed configuration, found {other:?}"),
    }
}

pub(super) fn configuration_entry(term: u64, index: u64, configuration: Configuration) -> Entry {
    Entry {
        id: id(term, index),
        payload: Payload::Configuration(configuration.into()),
    }
}

pub(super) fn of(voters: &[u64]) -> Configuration {
    Configuration::of_voters(voters.iter().copied().map(member))
}

/// A change goes through a joint configuration, which the leader ends automatically (§6, Figure 11).
#[test]
fn a_membership_change_goes_through_a_joint_configuration() {
    let mut group = Group::led(3);
    group.add_outsider(4);
    group.add_outsider(5);
    let request = group.changes(1, &[remove(3), add_voter(4), add_voter(5)]);
    let id = changed(&group, request);
    for node in [1, 2, 4, 5] {
        assert_eq!(group.voters(node), [1, 2, 4, 5]);
        assert!(!group.configuration(node).is_joint());
        assert_eq!(group.nodes[&node].status().configured, id);
    }
    let joint = group.sent.iter().any(|envelope| match &envelope.body {
        Body::AppendEntries { entries, .. } => entries.iter().any(|entry| match &entry.payload {
            Payload::Configuration(configuration) => configuration.is_joint(),
            Payload::Noop | Payload::Command(_) => false,
        }),
        _ => false,
    });
    assert!(joint, "a joint configuration comes first");
}

/// A node uses a configuration as soon as it is in its log (dissertation §4.1, S25).
#[test]
fn a_configuration_applies_on_append_and_reverts_on_truncation() {
    let mut subject = Subject::new(3);
    let entries = vec![
        configuration_entry(1, 1, of(&[1, 2, 3, 4])),
        configuration_entry(1, 2, of(&[1, 2, 3, 4, 5])),
        configuration_entry(1, 3, of(&[1, 2])),
    ];
    subject.receive(2, 1, session(1), append(id(0, 0), 0, entries));
    assert_eq!(subject.node.status().configuration, &of(&[1, 2]));
    // The next leader never had the last two configurations.
    let other = vec![configuration_entry(2, 2, of(&[1, 2, 4]))];
    subject.receive(3, 2, session(2), append(id(1, 1), 0, other));
    assert_eq!(subject.node.status().configuration, &of(&[1, 2, 4]));
    // A third leader had none of them.
    let nothing = vec![super::subject::command(3, 1)];
    subject.receive(2, 3, session(3), append(id(0, 0), 0, nothing));
    assert_eq!(subject.node.status().configuration, &of(&[1, 2, 3]));
    assert_eq!(subject.node.status().configured, EntryId::ZERO);
}

/// Without an entry of its own term, a leader cannot know whether another change is in progress (erratum of the
/// dissertation's single-server changes, S26).
#[test]
fn a_new_leader_refuses_membership_changes_before_its_first_commit() {
    let mut subject = Subject::new(3);
    subject.elect();
    let request = RequestId(7);
    let change = MembershipChange::new([remove(3)]);
    let asked = subject.settle(Input::ChangeMembership { request, change });
    assert_eq!(
        outcomes(&asked),
        [(
            7,
            Outcome::Rejected(Rejection::Change(ChangeRefusal::TooEarly))
        )]
    );
}

/// A restarted leader does not know that the last change is committed. It reported that change as in progress, and an
/// attachment gave up instead of waiting for a moment.
#[test]
fn a_new_leader_does_not_take_an_earlier_change_for_one_in_progress() {
    let mut subject = Subject::new(3);
    let earlier = vec![configuration_entry(1, 1, of(&[1, 2, 3]))];
    subject.receive(2, 1, session(1), append(id(0, 0), 0, earlier));
    subject.elect();
    let (request, change) = (RequestId(7), MembershipChange::new([remove(3)]));
    let asked = subject.settle(Input::ChangeMembership { request, change });
    let outcome = outcomes(&asked).pop().map(|(_, outcome)| outcome);
    assert_eq!(outcome, refused(ChangeRefusal::TooEarly));
}

// Rule S26.
#[test]
fn a_second_concurrent_membership_change_is_refused() {
    let mut group = Group::led(3);
    group.cut.extend([2, 3]);
    let first = group.changes(1, &[remove(3)]);
    let second = group.changes(1, &[remove(2)]);
    assert_eq!(group.outcome(second), refused(ChangeRefusal::InProgress));
    assert_eq!(group.outcome(first), None);
    group.cut.clear();
    group.pass(SECOND);
    changed(&group, first);
    assert_eq!(group.voters(1), [1, 2]);
}

/// In a joint configuration, a majority of only one side decides nothing (S27).
#[test]
fn a_joint_configuration_commits_only_with_both_majorities() {
    // The leader is among both the old voters 1, 2, 3 and the new ones 1, 4, 5.
    for (one_side, other_side) in [([2, 3], 4), ([4, 5], 2)] {
        let mut subject = Subject::joint(Options::default());
        let joint = subject.last().index.0;
        subject.confirm(&one_side);
        assert!(subject.commit() < joint, "{one_side:?} decide alone");
        subject.matched(other_side, joint);
        assert_eq!(subject.commit(), joint);
    }
}

#[test]
fn a_joint_phase_ends_when_the_old_voters_return() {
    let mut group = Group::led(3);
    for node in [4, 5] {
        group.add_outsider(node);
    }
    let learners = group.changes(1, &[add_learner(4), add_learner(5)]);
    changed(&group, learners);
    // Two of the new voters 1, 4 and 5 are reachable, but of the old ones only the leader.
    group.cut.extend([2, 3]);
    let promote = |node| MemberChange::Promote { node: NodeId(node) };
    let change = group.changes(1, &[promote(4), promote(5), remove(2), remove(3)]);
    assert!(group.configuration(1).is_joint());
    let before = group.nodes[&1].status().commit_index;
    let proposal = group.propose(1);
    assert_eq!(group.nodes[&1].status().commit_index, before);
    assert_eq!(group.outcome(proposal), None);
    group.cut.clear();
    group.pass(SECOND);
    changed(&group, change);
    assert_eq!(group.voters(1), [1, 4, 5]);
    assert!(matches!(
        group.outcome(proposal),
        Some(Outcome::Committed(_))
    ));
}

/// If the leader fails in the joint phase, the next one completes the change (S28, S29).
#[test]
fn a_new_leader_completes_an_inherited_joint_configuration() {
    let joint = of(&[1, 2, 3]).joint_with(&of(&[1, 2]));
    let mut subject = Subject::new(3);
    let entries = vec![configuration_entry(1, 1, joint.clone())];
    let appended = subject.receive(2, 1, session(1), append(id(0, 0), 0, entries));
    subject.persisted(&appended);
    subject.elect();
    assert_eq!(subject.node.status().configuration, &joint);
    // The no-op is entry 2. The joint configuration stays until both majorities have committed it.
    assert_eq!(subject.last(), id(2, 2));
    subject.matched_since(2, 1, 2);
    assert_eq!(subject.node.status().configuration, &of(&[1, 2]));
    assert_eq!(subject.last(), id(2, 3));
}

/// A new store with the same node ID does not inherit the votes of the old one (S35).
#[test]
fn a_new_store_does_not_inherit_votes_from_old_configurations() {
    let mut group = Group::led(3);
    let request = group.changes(1, &[remove(3)]);
    changed(&group, request);
    let (mut subject, reused) = (Subject::new(1), member(3));
    let old = Configuration::of_voters([member(1), member(2), reused]);
    assert!(!old.is_voter(Member {
        node: reused.node,
        store: StorageId(0xdead),
    }));
    // Node 1 plays the new member: its store is in none of the configurations that it replays.
    let replayed = vec![
        configuration_entry(1, 1, of(&[2, 3])),
        configuration_entry(1, 2, of(&[2])),
    ];
    subject.receive(2, 1, session(1), append(id(0, 0), 2, replayed));
    subject.now = raft_core::Time(subject.now.0 + 60 * SECOND.0);
    subject.step(Input::Tick);
    assert_eq!(subject.role(), RoleKind::Follower);
}

/// A new voter counts only once it has caught up (dissertation §4.2.1, S36).
#[test]
fn a_new_voter_is_a_learner_until_it_has_caught_up() {
    let mut group = Group::led(3);
    group.add_outsider(4);
    group.cut.insert(4);
    let request = group.changes(1, &[add_voter(4)]);
    assert_eq!(group.voters(1), [1, 2, 3]);
    assert_eq!(group.learners(1), [4]);
    // Commits do not wait for it.
    let proposal = group.propose(1);
    assert!(matches!(
        group.outcome(proposal),
        Some(Outcome::Committed(_))
    ));
    group.cut.clear();
    group.pass(SECOND);
    changed(&group, request);
    assert_eq!(group.voters(1), [1, 2, 3, 4]);
    assert_eq!(group.learners(1), [0; 0]);
}

// Rule S36.
#[test]
fn a_new_voter_that_never_catches_up_fails_the_change() {
    let mut group = Group::led(3);
    let request = group.changes(1, &[add_voter(4), remove(3)]);
    group.pass(Options::default().catch_up_timeout);
    group.pass(SECOND);
    assert_eq!(
        group.outcome(request),
        refused(ChangeRefusal::NotCaughtUp(NodeId(4)))
    );
    assert_eq!(group.voters(1), [1, 2, 3]);
    assert_eq!(group.learners(1), [0; 0]);
    let next = group.changes(1, &[remove(3)]);
    changed(&group, next);
}

#[test]
fn a_change_with_an_outdated_expected_configuration_is_refused() {
    let mut group = Group::led(3);
    let found = group.nodes[&1].status().configured;
    let expect = |expected| MembershipChange {
        expect: Some(expected),
        ..MembershipChange::new([remove(3)])
    };
    let wrong = group.change(1, expect(id(9, 9)));
    assert_eq!(
        group.outcome(wrong),
        refused(ChangeRefusal::Stale { found })
    );
    let right = group.change(1, expect(found));
    changed(&group, right);
    let again = group.change(1, expect(found));
    let found = group.nodes[&1].status().configured;
    assert_eq!(
        group.outcome(again),
        refused(ChangeRefusal::Stale { found })
    );
}

/// If two configurations differ by one voter, any two of their majorities overlap (dissertation §4.1).
#[test]
fn a_single_step_change_may_add_or_remove_only_one_voter() {
    let mut group = Group::led(3);
    group.add_outsider(4);
    let single = |changes: Vec<MemberChange>| MembershipChange {
        way: ChangeWay::Single,
        ..MembershipChange::new(changes)
    };
    let two = group.change(1, single(vec![add_voter(4), remove(3)]));
    assert_eq!(
        group.outcome(two),
        refused(ChangeRefusal::NotSingle { voters: 2 })
    );
    let one = group.change(1, single(vec![add_voter(4)]));
    changed(&group, one);
    let joint = group.sent.iter().any(|envelope| match &envelope.body {
        Body::AppendEntries { entries, .. } => entries
            .iter()
            .any(|entry| matches!(&entry.payload, Payload::Configuration(c) if c.is_joint())),
        _ => false,
    });
    assert!(!joint);
    assert_eq!(group.voters(1), [1, 2, 3, 4]);
}

#[test]
fn a_follower_forwards_a_membership_change_to_its_leader() {
    let mut group = Group::led(3);
    let request = group.changes(2, &[remove(3)]);
    changed(&group, request);
    assert_eq!(group.voters(2), [1, 2]);
    let nonsense = group.changes(2, &[remove(9)]);
    assert_eq!(
        group.outcome(nonsense),
        refused(ChangeRefusal::NotAMember(NodeId(9)))
    );
}

#[test]
fn a_duplicated_message_changes_the_membership_once() {
    let mut group = Group::led(3);
    let request = group.changes(2, &[remove(3)]);
    let first = changed(&group, request);
    let asked = |body: &Body| matches!(body, Body::ForwardControl { .. });
    let message = group
        .sent
        .iter()
        .find(|envelope| asked(&envelope.body))
        .unwrap()
        .clone();
    group.input(1, Input::Receive(Box::new(message)));
    assert_eq!(group.nodes[&1].status().configured, first);
    assert_eq!(
        group.was_sent(|body| matches!(body, Body::ForwardControlReply { .. })),
        1
    );
}

/// The lost leader may or may not have started the change.
#[test]
fn a_membership_change_ends_unknown_if_its_leader_is_lost() {
    let mut group = Group::led(3);
    group.cut.extend([2, 3]);
    let request = group.changes(1, &[remove(3)]);
    group.cut.remove(&2);
    group.cut.remove(&3);
    group.cut.insert(1);
    group.pass(SECOND);
    assert_ne!(group.leader(), Some(1));
    assert_eq!(group.outcome(request), Some(Outcome::Unknown));
}

/// Late replies to the first membership do not count for the second.
#[test]
fn a_member_that_is_added_again_gets_a_new_session() {
    let mut group = Group::led(3);
    let first = group
        .sent
        .iter()
        .rev()
        .find(|envelope| envelope.to == member(3));
    let first = first.unwrap().session;
    let removed = group.changes(1, &[remove(3)]);
    changed(&group, removed);
    let added = group.changes(1, &[add_voter(3)]);
    changed(&group, added);
    let second = group.sent.iter().rev().find(|envelope| {
        envelope.to == member(3) && matches!(envelope.body, Body::AppendEntries { .. })
    });
    assert!(second.unwrap().session.added > first.added);
    assert_eq!(group.voters(3), [1, 2, 3]);
}

#[test]
fn an_address_change_reaches_all_members() {
    let mut group = Group::led(3);
    let request = group.changes(
        2,
        &[MemberChange::SetAddress {
            node: NodeId(3),
            address: "elsewhere:2".into(),
        }],
    );
    changed(&group, request);
    for node in 1..=3 {
        assert_eq!(
            group.configuration(node).addresses[&member(3)],
            "elsewhere:2"
        );
    }
}

/// During a replacement, a node has an old and a new store. Neither may keep the old address.
#[test]
fn an_address_change_moves_both_stores_of_a_node() {
    let old = member(2);
    let new = Member {
        store: StorageId(99),
        ..old
    };
    let mut configuration = Configuration::of_voters([member(1), old]);
    configuration.learners.insert(new);
    configuration.addresses = [(old, "a:1".into()), (new, "a:1".into())].into();
    let change = MemberChange::SetAddress {
        node: NodeId(2),
        address: "b:1".into(),
    };
    let moved = configuration.changed(&[change]).unwrap();
    let expected = [(old, "b:1".into()), (new, "b:1".into())];
    assert_eq!(moved.addresses, expected.into());
}

/// Regression: a change of leader interrupted the replacement of node 2, and the operator detached
/// the node. That succeeded, but its new store remained a learner, and got all further data.
#[test]
fn a_removal_takes_both_stores_of_a_node_unless_the_change_keeps_one() {
    let new = Member {
        store: StorageId(99),
        ..member(2)
    };
    let mut interrupted = Configuration::of_voters([member(1), member(2)]);
    interrupted.learners.insert(new);
    let check = |changes: &[MemberChange], voters: &[Member]| {
        let expected = Configuration::of_voters(voters.iter().copied());
        assert_eq!(interrupted.changed(changes), Ok(expected));
    };
    check(&[remove(2)], &[member(1)]);
    check(&[remove(2), remove(2)], &[member(1)]);
    let promote = MemberChange::Promote { node: NodeId(2) };
    check(&[remove(2), promote], &[member(1), new]);
    let add = MemberChange::AddVoter {
        member: new,
        address: String::new(),
    };
    check(&[remove(2), add], &[member(1), new]);
}

/// A wrong address would cut off both members.
#[test]
fn a_member_cannot_take_anothers_address_but_two_may_swap() {
    let to = |node, address: &str| MemberChange::SetAddress {
        node: NodeId(node),
        address: address.into(),
    };
    let mut group = Group::led(3);
    let request = group.changes(1, &[to(2, "a:1"), to(3, "b:1")]);
    changed(&group, request);
    let request = group.changes(1, &[to(2, "b:1")]);
    let taken = ChangeRefusal::AddressTaken(NodeId(2));
    assert_eq!(group.outcome(request), refused(taken));
    let request = group.changes(1, &[to(2, "b:1"), to(3, "a:1")]);
    changed(&group, request);
    assert_eq!(group.configuration(3).addresses[&member(2)], "b:1");
}

#[test]
fn a_voter_can_be_demoted_and_promoted_again() {
    let mut group = Group::led(3);
    let request = group.changes(1, &[MemberChange::Demote { node: NodeId(3) }]);
    changed(&group, request);
    assert_eq!((group.voters(3), group.learners(3)), (vec![1, 2], vec![3]));
    group.propose(1);
    assert_eq!(group.nodes[&3].status().last, group.nodes[&1].status().last);
    let request = group.changes(1, &[MemberChange::Promote { node: NodeId(3) }]);
    changed(&group, request);
    assert_eq!(group.voters(3), [1, 2, 3]);
}

#[test]
fn invalid_membership_changes_are_refused_without_effect() {
    let mut group = Group::led(2);
    let last = group.nodes[&1].status().last;
    let cases = [
        (vec![remove(9)], ChangeRefusal::NotAMember(NodeId(9))),
        (
            vec![add_learner(2)],
            ChangeRefusal::AlreadyAMember(NodeId(2)),
        ),
        (vec![remove(1), remove(2)], ChangeRefusal::NoVoters),
        (
            vec![MemberChange::Promote { node: NodeId(2) }],
            ChangeRefusal::NotALearner(NodeId(2)),
        ),
        (
            vec![MemberChange::SetAddress {
                node: NodeId(2),
                address: "a".repeat(1_025),
            }],
            ChangeRefusal::AddressTooLong,
        ),
    ];
    for (changes, refusal) in cases {
        let request = group.changes(1, &changes);
        assert_eq!(group.outcome(request), refused(refusal));
    }
    let many: Vec<_> = (10..300).map(add_learner).collect();
    let request = group.changes(1, &many);
    assert_eq!(
        group.outcome(request),
        refused(ChangeRefusal::TooManyMembers)
    );
    assert_eq!(group.nodes[&1].status().last, last);
    // A change without effect completes immediately.
    let nothing = group.changes(1, &[]);
    assert_eq!(
        group.outcome(nothing),
        Some(Outcome::Changed(EntryId::ZERO))
    );
}

/// One change replaces the store of a node. The old store stays a voter until the new one has caught up.
#[test]
fn an_old_store_votes_until_its_replacement_has_caught_up() {
    let mut group = Group::led(3);
    let new = Member {
        node: NodeId(3),
        store: StorageId(0x333),
    };
    let add = MemberChange::AddVoter {
        member: new,
        address: "host3:1".into(),
    };
    group.cut.insert(3);
    let request = group.changes(1, &[remove(3), add]);
    // The new store is not reachable yet.
    assert_eq!(group.voters(1), [1, 2, 3]);
    assert!(group.configuration(1).learners.contains(&new));
    assert_eq!(group.outcome(request), None);
    group.pass(Options::default().catch_up_timeout);
    group.pass(SECOND);
    assert_eq!(
        group.outcome(request),
        refused(ChangeRefusal::NotCaughtUp(NodeId(3)))
    );
    assert!(group.configuration(1).voters.contains(&member(3)));
    assert_eq!(Index(0), EntryId::ZERO.index);
}
