//! Membership changes rely only on fresh evidence, and report only what is true.

use raft_core::{Alert, Body, ChangeRefusal, Input, NodeId, Outcome, Rejection};

use super::net::{Net, add_learner, add_voter, member, ms, promote, remove};

/// Checks that a change is refused because of a node, and leaves a cluster with the same members that commits.
#[track_caller]
fn assert_refused(net: &mut Net, request: u64, node: u64, members: &str) {
    let refusal = Rejection::Change(ChangeRefusal::NotCaughtUp(NodeId(node)));
    assert_eq!(net.outcome(request), Outcome::Rejected(refusal));
    assert_eq!(net.status(1).configuration.to_string(), members);
    net.write(1);
}

/// Regression: an old match index counted as caught up. With another node down, the cluster stopped.
#[test]
fn a_learner_that_is_down_is_not_promoted() {
    let mut net = Net::led(3);
    net.start_blank(4);
    net.changed(1, [add_learner(4)]);
    net.stop(3);
    net.stop(4);
    net.pass(ms(60_000));
    let request = net.change(1, [promote(4)]);
    assert_refused(&mut net, request, 4, "voters=1,2,3 learners=4");
}

#[test]
fn a_removal_needs_a_majority_that_answers_after_the_request() {
    for asked in [1, 2] {
        let mut net = Net::led(3);
        net.stop(3);
        let request = net.change(asked, [remove(2)]);
        assert_refused(&mut net, request, 3, "voters=1,2,3");
        net.changed(asked, [remove(3)]);
        assert_eq!(net.voters(1), [1, 2]);
    }
}

#[test]
fn a_voter_that_cannot_store_entries_does_not_count() {
    let troubles: [fn(&mut Net); 2] = [
        |net| net.input(3, Input::StorageFull),
        |net| net.lose(|_, to, body| to == 3 && matches!(body, Body::AppendEntries { .. })),
    ];
    for trouble in troubles {
        let mut net = Net::led(3);
        trouble(&mut net);
        net.write(1);
        let request = net.change(1, [remove(2)]);
        assert_refused(&mut net, request, 3, "voters=1,2,3");
    }
}

#[test]
fn a_voter_that_fails_while_another_catches_up_is_missed() {
    let mut net = Net::led(3);
    net.start_blank(4);
    net.slow_fetch.insert(4);
    let request = net.change(1, [add_voter(4), remove(1), remove(2)]);
    net.pass(ms(2_000));
    net.stop(3);
    net.pass(ms(2_000));
    net.end_fetches();
    assert_refused(&mut net, request, 3, "voters=1,2,3");
}

#[test]
fn a_voter_that_restarts_in_time_counts() {
    let mut net = Net::led(3);
    net.stop(3);
    let request = net.change(1, [remove(2)]);
    net.pass(ms(500));
    net.start(3);
    assert!(matches!(net.outcome(request), Outcome::Changed(_)));
}

/// Regression: the refusal came before the change was undone, and the next leader kept the new member.
#[test]
fn a_change_that_was_refused_leaves_no_member_behind() {
    let mut net = Net::led(3);
    let request = net.change(1, [add_voter(4)]);
    net.pass(ms(1_000));
    // The leader fails right after its answer, before the others have its next entry.
    net.lose(|from, _, body| from == 1 && matches!(body, Body::AppendEntries { .. }));
    let outcome = net.outcome(request);
    net.stop(1);
    net.pass(ms(60_000));
    let configuration = net.status(net.leader().unwrap()).configuration.clone();
    let is_refused = matches!(outcome, Outcome::Rejected(_));
    assert!(
        !(is_refused && configuration.contains(member(4))),
        "{outcome:?}, and a minute later: {configuration}"
    );
}

/// Regression: the change failed after 100 s, and nothing named the cause.
#[test]
fn a_driver_without_snapshots_is_told_why_no_member_can_join() {
    let mut net = Net::led(1);
    net.takes_no_snapshots = true;
    net.start_blank(2);
    for _ in 0..2 {
        let request = net.change(1, [add_voter(2)]);
        assert_refused(&mut net, request, 2, "voters=1");
        assert!(net.alerts.len() <= 10, "one in each catch-up timeout");
        net.alerts.dedup();
        let overdue = Alert::SnapshotOverdue { peer: member(2) };
        assert_eq!(std::mem::take(&mut net.alerts), [(1, overdue)]);
    }
}

/// Regression: a disk reports a stall only while it writes, so an idle cluster counted on one that hung, and stopped.
#[test]
fn a_disk_that_hangs_in_an_idle_cluster_does_not_count() {
    for (hangs, change) in [(4, promote(4)), (3, remove(2)), (1, remove(2))] {
        let mut net = Net::led(3);
        net.start_blank(4);
        net.changed(1, [add_learner(4)]);
        net.write_time.insert(hangs, ms(36_000_000));
        net.pass(ms(60_000));
        let request = net.change(2, [change]);
        assert!(!matches!(net.outcome(request), Outcome::Changed(_)));
        net.pass(ms(30_000));
        assert_eq!(net.voters(2), [1, 2, 3]);
        net.write(2);
    }
}
