//! Crashes of a node while it leaves its cluster to run alone. After a restart it is either still a member or
//! alone, depending on what its disk holds.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use raft_core::{NodeId, Options, RequestId, RoleKind, Span};
use raft_sim::{AdminCommand, Cluster, Network, Registers};

/// Returns a cluster with entries in its log, and a follower that will leave it.
fn cluster_and_follower() -> (Cluster<Registers>, NodeId) {
    // Large batches delay the nodes' work, so that they can crash between a request and its effect.
    let network = Network {
        batch_max: 1_000_000,
        ..Network::default()
    };
    let mut cluster = Cluster::new(3, 1, network);
    let leader = cluster.elect();
    let request = cluster.propose(leader, "a=5".parse().unwrap());
    cluster.run_until(|cluster| cluster.reply(request).is_some());
    let leaver = NodeId(leader.0 % 3 + 1);
    cluster.run_until(|cluster| cluster.status(leaver).last_applied == cluster.commit_index());
    (cluster, leaver)
}

/// Requests that the node leave, and stops when its new identity is written but not synced.
fn begin_solo(cluster: &mut Cluster<Registers>, node: NodeId) -> RequestId {
    let order = cluster.order(node, AdminCommand::Solo);
    let before = cluster.disk(node).operations();
    cluster.run_until(|cluster| cluster.disk(node).operations() > before);
    order
}

fn voters(cluster: &Cluster<Registers>, node: NodeId) -> usize {
    cluster.status(node).configuration.voters.len()
}

/// Checks that all nodes are still one cluster, and that it makes progress.
fn check_progress(cluster: &mut Cluster<Registers>) {
    let leader = cluster.elect();
    let request = cluster.propose(leader, "a+=1".parse().unwrap());
    cluster.run_until(|cluster| cluster.reply(request).is_some());
    let commit = cluster.commit_index();
    cluster.run_until(|cluster| {
        let mut nodes = cluster.nodes().into_iter();
        nodes.all(|node| cluster.status(node).last_applied >= commit)
    });
}

#[test]
fn power_loss_before_the_sync_restores_the_old_cluster() {
    let (mut cluster, node) = cluster_and_follower();
    begin_solo(&mut cluster, node);
    assert_eq!(
        voters(&cluster, node),
        1,
        "the node considers itself a cluster of one"
    );
    cluster.kill(node);
    cluster.disk(node).lose_power(0);
    cluster.start(node).unwrap();
    assert_eq!(voters(&cluster, node), 3);
    check_progress(&mut cluster);
}

#[test]
fn a_process_crash_before_the_sync_keeps_the_new_cluster() {
    let (mut cluster, node) = cluster_and_follower();
    begin_solo(&mut cluster, node);
    cluster.kill(node);
    cluster.start(node).unwrap();
    assert_eq!(voters(&cluster, node), 1);
    cluster.run_until(|cluster| cluster.status(node).role == RoleKind::Leader);
    let request = cluster.propose(node, "a+=1".parse().unwrap());
    cluster.run_until(|cluster| cluster.reply(request).is_some());
    assert_eq!(
        cluster.reply(request),
        Some(&Ok(Some(5))),
        "the node keeps all of its data"
    );
}

#[test]
fn power_loss_after_the_sync_keeps_the_new_cluster() {
    let (mut cluster, node) = cluster_and_follower();
    let order = begin_solo(&mut cluster, node);
    let before = cluster.disk(node).syncs();
    cluster.run_until(|cluster| cluster.disk(node).syncs() > before);
    cluster.lose_power(node);
    assert_eq!(cluster.ordered(order), None);
    cluster.start(node).unwrap();
    assert_eq!(voters(&cluster, node), 1);
    cluster.run_until(|cluster| cluster.status(node).role == RoleKind::Leader);
}

/// The other nodes acknowledge requests in the meantime, so the invariants are checked for their cluster.
#[test]
fn a_separated_node_does_not_disturb_the_others() {
    let (mut cluster, node) = cluster_and_follower();
    begin_solo(&mut cluster, node);
    cluster.kill(node);
    check_progress_without(&mut cluster, node);
    cluster.start(node).unwrap();
    cluster.run_for(Span(2 * Options::default().election_timeout.0));
    assert_eq!(cluster.status(node).role, RoleKind::Leader);
    check_progress_without(&mut cluster, node);
}

/// `raft-kv solo --data` on a stopped node, interrupted after each of its disk operations.
#[test]
fn solo_on_a_stopped_node_is_atomic_under_power_loss() {
    let (mut stayed, mut left_alone) = (0, 0);
    for operations in 0..40 {
        let (mut cluster, node) = cluster_and_follower();
        cluster.kill(node);
        let disk = cluster.disk(node);
        disk.turn_off_after(disk.operations() + operations);
        cluster.order(node, AdminCommand::Solo);
        disk.lose_power(operations);
        cluster.start(node).unwrap();
        if voters(&cluster, node) == 3 {
            stayed += 1;
            check_progress(&mut cluster);
        } else {
            left_alone += 1;
            cluster.run_until(|cluster| cluster.status(node).role == RoleKind::Leader);
        }
    }
    assert!(
        stayed > 0 && left_alone > 0,
        "{stayed} stayed, {left_alone} left"
    );
}

/// Regression: `solo` on a stopped member with an empty log wrote a no-op. No later leader took the
/// cluster for a new one, so it ran without versions.
#[test]
fn a_member_with_an_empty_log_begins_with_versions_after_solo() {
    for repetitions in 1..=2 {
        let mut cluster = Cluster::<Registers>::new(3, 1, Network::default());
        for node in cluster.nodes() {
            cluster.kill(node);
        }
        let node = NodeId(1);
        for _ in 0..repetitions {
            cluster.order(node, AdminCommand::Solo);
        }
        cluster.start(node).unwrap();
        assert_eq!(voters(&cluster, node), 1);
        assert_eq!(cluster.elect(), node);
        let request = cluster.propose(node, "a=5".parse().unwrap());
        cluster.run_until(|cluster| cluster.reply(request).is_some());
        assert!(cluster.violation().is_none());
    }
}

fn check_progress_without(cluster: &mut Cluster<Registers>, node: NodeId) {
    cluster.run_until(|cluster| cluster.leader().is_some_and(|leader| leader != node));
    let leader = cluster.leader().unwrap();
    let request = cluster.propose(leader, "a+=1".parse().unwrap());
    cluster.run_until(|cluster| cluster.reply(request).is_some());
}
