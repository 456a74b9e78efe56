//! Whole clusters that take snapshots, with real logs on a virtual network.

#![expect(
    clippy::cast_possible_truncation,
    reason = "a test may panic, and handles only the cases that it checks"
)]

use raft_core::replica::Serde;
use raft_core::{Index, Options, Span};
use raft_sim::{Cluster, Network};

use super::journals::{Journal, SECOND, others, small, write};

/// Checks that all nodes have the same state and a short log.
fn check(cluster: &mut Cluster<Journal>) {
    cluster.run_for(Span(20 * SECOND.0));
    let leader = cluster.elect();
    write(cluster, 1_000_000..1_000_001);
    cluster.run_for(SECOND);
    let journal = cluster.machine(leader).0.clone();
    for node in cluster.nodes() {
        assert_eq!(cluster.machine(node).0, journal, "node {node} agrees");
        let status = cluster.status(node);
        let entries = status.last.index.0 - status.first.0;
        assert!(entries < 200, "node {node} keeps {entries} entries");
    }
}

#[test]
fn a_follower_isolated_for_long_catches_up_by_snapshot() {
    let mut cluster = Cluster::<Journal>::with_options(3, 1, Network::default(), small());
    let leader = cluster.elect();
    let isolated = others(&cluster, leader)[0];
    let rest = others(&cluster, isolated);
    cluster.partition(&[isolated], &rest);
    write(&mut cluster, 0..300);
    let first = cluster.status(leader).first;
    assert!(
        first > cluster.status(isolated).last.index,
        "the log was compacted"
    );
    cluster.heal();
    check(&mut cluster);
    let snapshot = cluster.status(isolated).snapshot.map(|id| id.index);
    assert!(snapshot >= Some(first.previous()), "a snapshot came");
}

#[test]
fn a_node_that_was_down_for_long_catches_up_by_snapshot() {
    let mut cluster = Cluster::<Journal>::with_options(3, 2, Network::default(), small());
    let leader = cluster.elect();
    let away = others(&cluster, leader)[0];
    cluster.lose_power(away);
    write(&mut cluster, 0..300);
    cluster.start(away).expect("the log is whole");
    check(&mut cluster);
    cluster.lose_power(away);
    cluster.start(away).expect("the log is whole");
    let restoring = cluster.status(away).restoring.map(|id| id.index);
    assert!(restoring > Some(Index(200)), "it restores a snapshot");
    check(&mut cluster);
}

#[test]
fn an_operator_can_request_a_snapshot() {
    let mut cluster =
        Cluster::<Journal>::with_options(3, 0, Network::default(), Options::default());
    write(&mut cluster, 0..10);
    let leader = cluster.elect();
    let request = cluster.snapshot(leader);
    cluster.run_until(|cluster| cluster.snapshotted(request).is_some());
    let id = cluster.snapshotted(request).expect("just seen");
    assert_eq!(id.map(|id| id.index), Ok(cluster.status(leader).last.index));
    assert_eq!(cluster.status(leader).snapshot, id.ok());
}

/// Runs random faults with small, frequent snapshots.
fn survive(seed: u64, nodes: u64) {
    let mut cluster = Cluster::<Journal>::with_options(nodes, seed, Network::bad(), small());
    let all = cluster.nodes();
    let pick = |cluster: &mut Cluster<Journal>| all[cluster.draw(nodes) as usize];
    for step in 0..500 {
        let node = pick(&mut cluster);
        match cluster.draw(24) {
            0 if cluster.is_running(node) => cluster.kill(node),
            1 if cluster.is_running(node) => cluster.lose_power(node),
            2 | 3 if !cluster.is_running(node) => cluster.start(node).expect("the log is whole"),
            4 => {
                let other = pick(&mut cluster);
                cluster.partition(&[node], &[other]);
            }
            5 | 6 => cluster.heal(),
            7 if cluster.is_running(node) => {
                cluster.snapshot(node);
            }
            _ if cluster.is_running(node) => {
                for part in 0..8 {
                    cluster.propose(node, Serde(8 * step + part));
                }
            }
            _ => {}
        }
        let pause = cluster.draw(60_000_000);
        cluster.run_for(Span(pause));
    }
    cluster.heal();
    for node in cluster.nodes() {
        if !cluster.is_running(node) {
            cluster.start(node).expect("the log is whole");
        }
    }
    check(&mut cluster);
}

#[test]
fn clusters_with_snapshots_survive_random_faults() {
    // Debug builds are slow, so they run fewer seeds.
    let (of_three, of_five) = if cfg!(debug_assertions) {
        (7, 2)
    } else {
        (20, 6)
    };
    for seed in 0..of_three {
        survive(seed, 3);
    }
    for seed in 20..20 + of_five {
        survive(seed, 5);
    }
}
