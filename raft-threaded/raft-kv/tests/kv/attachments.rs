//! Interrupted attachments of new nodes.

use std::thread;

use crate::support::{
    Cluster, Gate, Held, check, done, eventually, let_lead, order, set, times_out, transfer,
};

/// Attaches a node through `asked`, calls `interrupt` as soon as it is a learner, and only then lets it catch up.
fn attach_meanwhile(cluster: &mut Cluster, asked: usize, interrupt: impl FnOnce(&mut Cluster)) {
    let to = cluster.nodes[asked].to();
    let joiner = cluster.add_joiner();
    let gate = Gate::before(&cluster.nodes[joiner], Held::Peers);
    let place = format!("4=127.0.0.1:{}", gate.port);
    let ran = thread::scope(|scope| {
        let attach = scope.spawn(|| order(&["attach", "--timeout=60", "--to", &to, &place]));
        eventually("the node to be a learner", || {
            (cluster.nodes[asked].status("learners")? == "[4]").then_some(())
        });
        interrupt(cluster);
        gate.open();
        attach.join().unwrap()
    });
    assert!(ran.success, "{}", ran.err);
    eventually("the node to vote", || {
        (cluster.nodes[asked].status("voters")? == "[1,2,3,4]").then_some(())
    });
    check(cluster, joiner, "before");
}

/// Regression: the new leader did not know about the attachment. The node stayed a learner, and the command ended with
/// an unknown outcome.
#[test]
fn an_attachment_continues_after_a_leadership_transfer() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    let next = (leader + 1) % 3;
    attach_meanwhile(&mut cluster, leader, |cluster| {
        let_lead(cluster, leader, next)
    });
}

#[test]
fn an_attachment_continues_after_the_leader_crashes() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    attach_meanwhile(&mut cluster, (leader + 1) % 3, |cluster| {
        cluster.nodes[leader].kill();
        cluster.wait_for_leader();
    });
}

/// Regression: while the node that carried out the attachment was paused, another operator promoted the learner and
/// demoted it again on purpose. Then the attachment promoted it again.
#[test]
fn an_attachment_reverted_by_an_operator_is_not_repeated() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let (asked, next) = ((leader + 1) % 3, (leader + 2) % 3);
    let joiner = cluster.add_joiner();
    let gate = Gate::before(&cluster.nodes[joiner], Held::Peers);
    let place = format!("4=127.0.0.1:{}", gate.port);
    let to = |node: usize| cluster.nodes[node].to();
    let ran = thread::scope(|scope| {
        let attach = scope.spawn(|| order(&["attach", "--timeout=60", "--to", &to(asked), &place]));
        eventually("the node to be a learner", || {
            (cluster.nodes[asked].status("learners")? == "[4]").then_some(())
        });
        cluster.nodes[asked].pause();
        transfer(&cluster, leader, next);
        gate.open();
        done(&["promote", "--to", &to(next), "4"]);
        done(&["demote", "--to", &to(next), "4"]);
        cluster.nodes[asked].resume();
        attach.join().unwrap()
    });
    assert_eq!(ran.code, Some(3), "unknown outcome: {}{}", ran.out, ran.err);
    assert_eq!(cluster.nodes[next].status("voters").unwrap(), "[1,2,3]");
    assert_eq!(cluster.nodes[next].status("learners").unwrap(), "[4]");
}

/// Regression: the error did not say which change was in progress, so operators did not know what to wait for.
#[test]
fn a_refused_change_names_the_change_in_progress() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let asked = (leader + 1) % 3;
    let joiner = cluster.add_joiner();
    let gate = Gate::before(&cluster.nodes[joiner], Held::Peers);
    let place = format!("4=127.0.0.1:{}", gate.port);
    let to = |node: usize| cluster.nodes[node].to();
    thread::scope(|scope| {
        let attach = scope.spawn(|| order(&["attach", "--timeout=60", "--to", &to(asked), &place]));
        eventually("the node to be a learner", || {
            (cluster.nodes[leader].status("learners")? == "[4]").then_some(())
        });
        let ordered = format!("add node 4 at 127.0.0.1:{}, ordered by client", gate.port);
        let at = cluster.nodes[asked].id;
        let voters = format!("from 1, 2, 3 to 1, 2, 3, 4, as ordered at node {at}");
        for (node, expected) in [(asked, &ordered), (leader, &voters)] {
            // `raft-kv` recognises these words, and waits until its timeout.
            let busy = "BUSY another membership change is in progress: ";
            let ran = times_out(&["detach", "--to", &to(node), "3"], busy);
            assert!(ran.err.contains(expected), "{}", ran.err);
        }
        let said = cluster.nodes[leader].status("membership_change").unwrap();
        assert!(said.contains(&voters), "{said}");
        gate.open();
        assert!(attach.join().unwrap().success);
    });
}
