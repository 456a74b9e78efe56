//! The reasons for a change of leader, as the old leader, the new one and the others report them.

use raft_core::LeaderChangeReason::{
    Delayed, LaterTerm, LeaderDown, NoMajority, Silence, Transferred,
};
use raft_core::{
    HandOverReason, Input, LeaderChange, LeaderChangeReason, NodeId, Options, Span, TransferCause,
};

use super::group::{Group, add_voter, remove};
use super::subject::{Subject, heartbeat, member, round_of, session};

const SECOND: Span = Span::from_millis(1_000);

fn change(group: &Group, node: u64) -> Option<LeaderChange> {
    group.nodes[&node].status().leader_change.cloned()
}

/// Returns the reason of the last change, after checking the leaders before and after it.
fn reason(group: &Group, node: u64, from: u64, to: Option<u64>) -> LeaderChangeReason {
    let change = change(group, node).unwrap();
    assert_eq!(
        (change.from, change.to),
        (NodeId(from), to.map(NodeId)),
        "{change:?}"
    );
    change.reason
}

/// Checks that node 1 and the new leader, node `to`, report these reasons.
fn check(group: &Group, to: u64, old: &LeaderChangeReason, new: &LeaderChangeReason) {
    assert_eq!(group.leader(), Some(to));
    assert_eq!(&reason(group, 1, 1, Some(to)), old);
    assert_eq!(&reason(group, to, 1, Some(to)), new);
}

const HANDED_OVER: LeaderChangeReason = Transferred(TransferCause::Unknown);

#[test]
fn the_first_election_is_not_a_leader_change() {
    let mut group = Group::led(3);
    group.pass(SECOND);
    for node in 1..=3 {
        assert_eq!(change(&group, node), None);
    }
}

#[test]
fn an_isolated_leader_reports_missing_nodes_and_its_successor_the_silence() {
    let mut group = Group::led(3);
    group.cut.insert(1);
    group.pass(SECOND);
    let missing = [2, 3].map(NodeId).into();
    assert_eq!(reason(&group, 1, 1, None), NoMajority { missing });
    let next = group.leader().unwrap();
    let Silence(silence) = reason(&group, next, 1, Some(next)) else {
        panic!("{:?}", change(&group, next));
    };
    assert!(silence >= Options::default().election_timeout && silence < SECOND);
    let lost = change(&group, 1).unwrap();
    group.cut.clear();
    group.pass(SECOND);
    let found = change(&group, 1).unwrap();
    assert_eq!((found.to, found.at), (Some(NodeId(next)), lost.at));
    assert_eq!(found.term, group.nodes[&next].status().term);
    assert_eq!(found.reason, lost.reason);
}

#[test]
fn only_silent_voters_are_reported_missing() {
    let mut group = Group::led(5);
    group.cut.extend([2, 4, 5]);
    group.pass(SECOND);
    let missing = [2, 4, 5].map(NodeId).into();
    assert_eq!(reason(&group, 1, 1, None), NoMajority { missing });
}

/// An operator looks for the cause on the network otherwise.
#[test]
fn a_paused_leader_reports_its_own_delay() {
    // After a pause, either a message of the next leader or the own timer comes first.
    for timer_first in [false, true] {
        let mut group = Group::led(3);
        let paused = group.nodes.remove(&1).unwrap();
        group.pass(SECOND);
        let next = group.leader().unwrap();
        group.nodes.insert(1, paused);
        let first = if timer_first { 1 } else { next };
        let due = group.nodes[&first].next_deadline().unwrap();
        group.now = group.now.max(due);
        group.input(first, Input::Tick);
        group.pass(SECOND);
        let Delayed(late) = reason(&group, 1, 1, Some(next)) else {
            panic!("{:?}", change(&group, 1));
        };
        assert!(late.0 > SECOND.0 / 2 && late <= SECOND, "{late:?}");
    }
}

/// Regression: the replies of the followers that had arrived during the pause were read first, and the leader blamed
/// the others.
#[test]
fn a_paused_leader_that_reads_old_replies_first_reports_its_delay() {
    let mut subject = Subject::new(3);
    subject.elect();
    let round = round_of(&subject.time_out());
    subject.now = subject.now + SECOND;
    subject.heartbeat_reply(2, round, 1);
    subject.step(Input::Tick);
    subject.receive(3, 2, session(2), heartbeat(0, 1));
    let change = subject.node.status().leader_change.unwrap();
    assert_eq!((change.from, change.to), (NodeId(1), Some(NodeId(3))));
    assert!(matches!(change.reason, Delayed(_)), "{change:?}");
}

#[test]
fn a_transfer_names_the_node_that_received_the_request() {
    for ordered_at in 1..=3 {
        let mut group = Group::led(3);
        group.transfer(ordered_at, Some(2));
        let requested = TransferCause::Requested(NodeId(ordered_at));
        check(&group, 2, &Transferred(requested), &HANDED_OVER);
        group.pass(SECOND);
        assert_eq!(reason(&group, 3, 1, Some(2)), HANDED_OVER);
    }
}

#[test]
fn a_step_down_names_the_node_that_received_the_request() {
    let mut group = Group::led(3);
    group.pass(SECOND);
    group.step_down(3);
    let next = group.leader().unwrap();
    let told = Transferred(TransferCause::StepDown(NodeId(3)));
    check(&group, next, &told, &HANDED_OVER);
    let mut alone = Group::led(1);
    alone.step_down(1);
    let told = Transferred(TransferCause::StepDown(NodeId(1)));
    assert_eq!(reason(&alone, 1, 1, None), told);
}

#[test]
fn a_leader_with_a_full_disk_reports_it_as_the_reason() {
    let mut group = Group::led(3);
    group.pass(SECOND);
    group.input(1, Input::StorageFull);
    let next = group.leader().unwrap();
    let full = TransferCause::HandOver(HandOverReason::DiskFull);
    check(&group, next, &Transferred(full), &HANDED_OVER);
}

#[test]
fn a_leader_yields_to_a_higher_priority() {
    let mut group = Group::led(1);
    group.options.priority = 2;
    group.add_outsider(2);
    group.changes(1, &[add_voter(2)]);
    group.pass(Span(3 * SECOND.0));
    let priority = TransferCause::HandOver(HandOverReason::Priority);
    check(&group, 2, &Transferred(priority), &HANDED_OVER);
}

#[test]
fn a_removed_leader_reports_its_removal_as_the_reason() {
    let mut group = Group::led(3);
    group.pass(SECOND);
    group.changes(1, &[remove(1)]);
    group.pass(SECOND);
    let next = group.leader().unwrap();
    let removed = Transferred(TransferCause::Removed);
    assert_eq!(change(&group, 1).unwrap().reason, removed);
    assert_eq!(reason(&group, next, 1, Some(next)), HANDED_OVER);
}

#[test]
fn a_leader_whose_process_ended_is_reported_as_down() {
    let mut group = Group::led(3);
    group.nodes.remove(&1);
    for node in [2, 3] {
        let peer = member(1);
        group.input(node, Input::PeerDown { peer });
    }
    group.pass(SECOND);
    let next = group.leader().unwrap();
    assert_eq!(reason(&group, next, 1, Some(next)), LeaderDown);
}

#[test]
fn a_follower_that_missed_the_election_names_the_next_leader() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), heartbeat(0, 1));
    subject.receive(3, 2, session(2), heartbeat(0, 1));
    let change = subject.node.status().leader_change.unwrap();
    assert_eq!((change.from, change.to), (NodeId(2), Some(NodeId(3))));
    assert_eq!(change.reason, LaterTerm(Some(NodeId(3))));
}

#[test]
fn reconnecting_to_the_same_leader_is_not_a_leader_change() {
    let mut group = Group::led(3);
    group.cut.insert(3);
    group.pass(SECOND);
    let Silence(_) = reason(&group, 3, 1, None) else {
        panic!("{:?}", change(&group, 3));
    };
    group.cut.clear();
    group.pass(SECOND);
    assert_eq!(group.leader(), Some(1));
    assert_eq!(change(&group, 3), None);
}

#[test]
fn the_leader_knows_which_node_received_a_membership_change() {
    let ordered_at = |group: &Group| group.nodes[&1].status().change_requested_at;
    let mut group = Group::led(3);
    assert_eq!(ordered_at(&group), None);
    group.add_outsider(4);
    group.cut.insert(4);
    group.changes(2, &[add_voter(4)]);
    assert_eq!(ordered_at(&group), Some(NodeId(2)));
    group.cut.clear();
    group.pass(SECOND);
    assert_eq!(group.voters(1), [1, 2, 3, 4]);
    assert_eq!(ordered_at(&group), None);
}

#[test]
fn a_voter_that_answered_exactly_an_election_timeout_ago_is_not_reported_missing() {
    let mut group = Group::led(5);
    group.cut.extend([2, 4, 5]);
    group.pass(Options::default().heartbeat_interval);
    group.cut.insert(3);
    group.pass(Options::default().election_timeout);
    let missing = [2, 4, 5].map(NodeId).into();
    assert_eq!(reason(&group, 1, 1, None), NoMajority { missing });
}
