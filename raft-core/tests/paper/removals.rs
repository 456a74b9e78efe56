//! Changes that remove a voter: the majorities that count, the removal of the leader, and requests at the removed node
//! (dissertation §4.2.2).

use raft_core::{
    Body, Bytes, ChangeWay, Configuration, Entry, Input, MembershipChange, NodeId, Options,
    Outcome, Payload, Rejection, RequestId, RoleKind, Span,
};

use super::group::{Group, remove};
use super::membership::{SECOND, changed, configuration_entry, of};
use super::subject::{
    Subject, append, bodies, id, member, outcomes, pre_vote_reply, read_of, session,
};

/// Its candidacy may be needed to elect a leader that removes it (dissertation §4.2.2, S30).
#[test]
fn a_node_removed_by_an_uncommitted_change_does_not_count_itself() {
    let mut subject = Subject::new(3);
    let entries = vec![configuration_entry(1, 1, of(&[2, 3]))];
    let appended = subject.receive(2, 1, session(1), append(id(0, 0), 0, entries));
    subject.persisted(&appended);
    let asked = subject.time_out();
    assert_eq!(subject.role(), RoleKind::PreCandidate);
    assert_eq!(
        bodies(&asked).len(),
        2,
        "it asks both voters and does not count itself"
    );
    let question = super::subject::sent(&asked).next().unwrap().session;
    subject.receive(2, 1, question, pre_vote_reply(true));
    assert_eq!(
        subject.role(),
        RoleKind::PreCandidate,
        "one of two is no majority"
    );
}

/// Dissertation §4.2.2 (S31).
#[test]
fn a_removed_leader_hands_over_after_committing_its_removal() {
    let mut group = Group::led(3);
    let request = group.changes(1, &[remove(1)]);
    changed(&group, request);
    // The removed leader learns the new term from the reply to its next heartbeat.
    group.pass(Options::default().heartbeat_interval);
    assert_eq!(group.role(1), RoleKind::Follower);
    let leader = group.leader().expect("leadership was transferred");
    assert_ne!(leader, 1);
    assert_eq!(group.voters(leader), [2, 3]);
    assert!(group.was_sent(|body| matches!(body, Body::TimeoutNow { .. })) > 0);
    // Afterwards it does not disrupt the cluster.
    let term = group.nodes[&leader].status().term;
    group.pass(Span(5 * SECOND.0));
    assert_eq!(group.nodes[&leader].status().term, term);
    assert_eq!(group.leader(), Some(leader));
}

// Rule S31.
#[test]
fn a_removed_leader_without_a_successor_informs_a_majority_first() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    let request = group.changes(1, &[remove(1)]);
    changed(&group, request);
    assert_eq!(
        group.role(1),
        RoleKind::Leader,
        "it still tries to transfer leadership"
    );
    group.pass(SECOND);
    assert_eq!(group.role(1), RoleKind::Follower);
    for node in [2, 3] {
        let status = group.nodes[&node].status();
        assert!(
            status.commit_index >= status.configured.index,
            "node {node} knows"
        );
    }
    let leader = group.leader().expect("they elect one of them");
    assert_eq!(group.voters(leader), [2, 3]);
}

/// The copy on the leader's disk does not count for a configuration that excludes it (S31).
#[test]
fn a_leader_does_not_count_itself_when_committing_its_removal() {
    let mut group = Group::led(3);
    group.cut.insert(3);
    let request = group.change(
        1,
        MembershipChange {
            way: ChangeWay::Single,
            ..MembershipChange::new([remove(1)])
        },
    );
    assert_eq!(
        group.outcome(request),
        None,
        "one of two voters and itself are no majority"
    );
    group.cut.clear();
    group.pass(SECOND);
    changed(&group, request);
}

/// After a removal, two of three voters suffice where three of four were needed (S32).
#[test]
fn a_removal_reduces_the_majority_needed_for_commits() {
    let mut group = Group::led(4);
    let request = group.changes(1, &[remove(4)]);
    changed(&group, request);
    // Before the change, three of four voters were needed.
    group.cut.insert(3);
    let proposal = group.propose(1);
    assert!(matches!(
        group.outcome(proposal),
        Some(Outcome::Committed(_))
    ));
}

// Rule S33.
#[test]
fn a_cluster_can_shrink_from_two_voters_to_one() {
    let mut group = Group::led(2);
    let request = group.changes(1, &[remove(2)]);
    changed(&group, request);
    assert_eq!(group.voters(1), [1]);
    group.cut.insert(2);
    let proposal = group.propose(1);
    assert!(matches!(
        group.outcome(proposal),
        Some(Outcome::Committed(_))
    ));
    group.pass(SECOND);
    assert_eq!(
        group.role(1),
        RoleKind::Leader,
        "no other node has to confirm it"
    );
}

/// Regression: clients of a detached follower waited five seconds in vain, because the leader does not answer nodes
/// that are not members. Forwarded requests end as unknown; later ones are refused immediately.
#[test]
fn requests_at_a_removed_node_fail_at_once() {
    let mut subject = Subject::new(3);
    let nothing = || append(id(0, 0), 0, vec![]);
    subject.receive(2, 1, session(1), nothing());
    let propose = |subject: &mut Subject, request| {
        let (request, command) = (RequestId(request), Bytes::from_static(b"x"));
        outcomes(&subject.step(Input::Propose { request, command }))
    };
    assert_eq!(propose(&mut subject, 1), [], "it is forwarded");
    let request = RequestId(3);
    assert_eq!(outcomes(&subject.step(read_of(request))), []);
    let request = RequestId(4);
    assert_eq!(outcomes(&subject.step(Input::StepDown { request })), []);
    let without = Entry {
        id: id(1, 1),
        payload: Payload::Configuration(Configuration::of_voters([2, 3].map(member)).into()),
    };
    let removed = subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![without]));
    let leader = Some(NodeId(2));
    let expected = Outcome::Rejected(Rejection::NotLeader { leader });
    let unknown = Outcome::Unknown;
    assert_eq!(outcomes(&removed), [(1, unknown), (3, expected)]);
    assert_eq!(propose(&mut subject, 2), [(2, expected)]);
    let request = RequestId(5);
    let refused = subject.step(Input::StepDown { request });
    assert_eq!(outcomes(&refused), [(5, expected)]);
    subject.now = subject.now + Span(4 * Options::default().election_timeout.0);
    let later = subject.step(Input::Tick);
    assert_eq!(
        outcomes(&later),
        [(4, unknown)],
        "the leader's reply is missing"
    );
}

/// The node learns of the committed change before the leader's reply arrives.
#[test]
fn a_follower_that_removes_itself_reports_success() {
    let mut group = Group::led(3);
    let request = group.changes(2, &[remove(2)]);
    changed(&group, request);
    assert_eq!(group.voters(1), [1, 3]);
    assert_eq!(group.voters(2), [1, 3]);
}
