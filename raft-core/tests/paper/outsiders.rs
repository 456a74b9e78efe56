//! Removed members, and how they learn of their removal (dissertation §4.2).

use raft_core::{
    Action, Alert, Body, ChangeWay, Configuration, EntryId, Index, Input, MemberChange,
    MembershipChange, NodeId, Options, RequestId, Restored, RoleKind, Session, Span,
};

use super::group::{Group, remove};
use super::membership::{SECOND, changed, configuration_entry, of};
use super::subject::{Subject, append, bodies, empty, id, member, session};

/// Returns node 1 as the leader of nodes 2 and 3, which have its first entry. Its entry 3 removes node 3.
pub(super) fn removing() -> Subject {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    subject.matched(3, 1);
    subject.settle(Input::ChangeMembership {
        request: RequestId(1),
        change: MembershipChange {
            way: ChangeWay::Single,
            ..MembershipChange::new([remove(3)])
        },
    });
    subject.confirm(&[2]);
    assert_eq!(subject.node.status().configuration, &of(&[1, 2]));
    subject
}

fn is_served(subject: &Subject, node: u64) -> bool {
    let mut peers = subject.node.status().peers();
    peers.any(|(peer, ..)| peer == member(node))
}

#[test]
fn a_removed_member_is_served_until_it_has_the_removal_entry() {
    let mut subject = removing();
    let committed = subject.matched(2, 3);
    assert_eq!(subject.commit(), 3);
    let told = bodies(&committed)
        .into_iter()
        .any(|body| matches!(body, Body::AppendEntries { commit, .. } if commit == Index(3)));
    assert!(told, "node 3 learns that the entry is committed");
    assert!(is_served(&subject, 3), "but may still lack the entry");
    subject.matched(3, 3);
    assert!(!is_served(&subject, 3));
}

#[test]
fn a_silent_removed_member_is_served_for_four_election_timeouts() {
    let mut subject = removing();
    let farewell = Span(4 * Options::default().election_timeout.0);
    let end = subject.now + farewell;
    subject.now = subject.now + Span(farewell.0 - 1);
    subject.matched(2, 3);
    assert!(is_served(&subject, 3));
    subject.now = end;
    subject.matched(2, 3);
    assert!(!is_served(&subject, 3));
}

fn not_a_member(actions: &[Action]) -> Option<EntryId> {
    bodies(actions).into_iter().find_map(|body| match body {
        Body::NotAMember { configured } => Some(configured),
        _ => None,
    })
}

#[test]
fn only_committed_removals_that_the_sender_may_not_know_are_reported() {
    let configured = id(1, 1);
    for (commit, from, last, expected) in [
        (1, 3, id(0, 0), Some(configured)),
        // The entry may still be truncated.
        (0, 3, id(0, 0), None),
        // The sender has the entry, and may not know that it is committed.
        (1, 3, configured, Some(configured)),
        // The sender has a later entry, which may add it again.
        (1, 3, id(1, 2), None),
        // The sender is a member.
        (1, 2, id(0, 0), None),
    ] {
        let mut subject = Subject::new(3);
        let entries = vec![configuration_entry(1, 1, of(&[1, 2]))];
        subject.receive(2, 1, session(1), append(id(0, 0), commit, entries));
        let question = Body::AskMembership { last };
        let said = subject.receive(from, 1, Session::default(), question);
        assert_eq!(not_a_member(&said), expected, "{commit} {from} {last:?}");
    }
}

/// A removed node may have advanced to later terms.
#[test]
fn membership_questions_and_their_replies_do_not_raise_the_term() {
    let mut subject = Subject::new(3);
    let (last, configured) = (id(0, 0), id(1, 1));
    for body in [
        Body::AskMembership { last },
        Body::NotAMember { configured },
    ] {
        subject.receive(3, 9, Session::default(), body);
        assert_eq!(subject.term(), 0);
    }
}

/// A learner does not campaign, so it would never learn of its removal.
#[test]
fn a_learner_without_a_leader_asks_whether_it_is_a_member() {
    let configuration = Configuration {
        learners: [member(1)].into(),
        ..of(&[2, 3])
    };
    let restored = Restored {
        configuration: configuration.into(),
        ..empty(3)
    };
    let mut subject = Subject::from_store(3, restored, Options::default());
    let question = Body::AskMembership { last: id(0, 0) };
    assert_eq!(bodies(&subject.time_out()), [question.clone(), question]);
}

#[test]
fn a_removal_raises_one_alert_until_the_log_has_committed_it() {
    let mut subject = Subject::new(3);
    let configured = id(1, 1);
    let alerts = |actions: Vec<Action>| {
        let removed = |action: &&Action| matches!(action, Action::Alert(Alert::Removed { .. }));
        actions.iter().filter(removed).count()
    };
    for (from, expected) in [(2, 1), (3, 0)] {
        let told = subject.receive(from, 1, Session::default(), Body::NotAMember { configured });
        assert_eq!(alerts(told), expected);
    }
    assert_eq!(subject.node.status().removed, Some(configured));
    let entries = vec![configuration_entry(1, 1, of(&[2, 3]))];
    subject.receive(2, 1, session(1), append(id(0, 0), 0, entries));
    assert_eq!(subject.node.status().removed, Some(configured));
    subject.receive(2, 1, session(1), append(configured, 1, vec![]));
    assert_eq!(subject.node.status().removed, None);
}

/// The leader that removes a member also informs it, so the member does not campaign.
#[test]
fn a_removed_member_learns_of_its_removal() {
    let mut group = Group::led(3);
    let request = group.changes(1, &[remove(3)]);
    let id = changed(&group, request);
    let status = group.nodes[&3].status();
    assert_eq!(status.configured, id);
    assert!(status.commit_index >= id.index);
    let before = group.sent.len();
    group.pass(Span(10 * SECOND.0));
    let asked = group.sent[before..].iter();
    assert_eq!(
        asked
            .filter(|envelope| envelope.from.member == member(3))
            .count(),
        0
    );
    assert_eq!(group.role(3), RoleKind::Follower);
}

/// A member that was removed while it was absent asks for votes. It gets none, does not disrupt the cluster, and learns
/// of its removal.
#[test]
fn a_member_removed_while_absent_learns_of_it_when_it_campaigns() {
    let mut group = Group::led(3);
    group.cut.insert(3);
    let request = group.changes(1, &[remove(3)]);
    let configured = changed(&group, request);
    group.pass(Span(5 * SECOND.0));
    group.cut.clear();
    let term = group.nodes[&1].status().term;
    group.pass(Span(5 * SECOND.0));
    assert_eq!(
        (group.leader(), group.nodes[&1].status().term),
        (Some(1), term)
    );
    let told: Vec<_> = group.alerts.iter().filter(|(node, _)| *node == 3).collect();
    let says =
        |alert: &Alert| matches!(alert, Alert::Removed { configured: c, .. } if *c == configured);
    assert!(told.iter().any(|(_, alert)| says(alert)), "{told:?}");
    let removed = |node: u64| group.nodes[&node].status().removed;
    assert_eq!((removed(1), removed(3)), (None, Some(configured)));
}

/// A learner does not campaign, so it must ask.
#[test]
fn a_learner_removed_while_absent_asks_and_learns_of_it() {
    let mut group = Group::led(3);
    let demoted = group.changes(1, &[MemberChange::Demote { node: NodeId(3) }]);
    changed(&group, demoted);
    group.cut.insert(3);
    let removed = group.changes(1, &[remove(3)]);
    changed(&group, removed);
    group.pass(Span(5 * SECOND.0));
    group.cut.clear();
    group.pass(Span(5 * SECOND.0));
    let told = |(node, alert): &(u64, Alert)| *node == 3 && matches!(alert, Alert::Removed { .. });
    assert!(group.alerts.iter().any(told));
}
