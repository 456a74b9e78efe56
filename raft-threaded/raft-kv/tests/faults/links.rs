//! `raft-kv` with broken or slow links between its nodes.

use std::time::Duration;

use crate::proxies::{Link, Links};
use crate::support::{Client, Cluster, Node, Value, ask, eventually, run, set};

/// Regression: the check passed, and the first step of a rolling restart was an outage.
#[test]
fn followers_that_cannot_reach_each_other_fail_the_check() {
    let links = Links::default();
    let mut cluster = links.unstarted_cluster(3);
    cluster.nodes[0].flags.push("--priority=2".to_string());
    cluster.start_all();
    let all: Vec<String> = cluster.nodes.iter().map(Node::to).collect();
    let check = || run(&["check", &all.join(",")]);
    let wait_until_tolerated = |cluster: &Cluster, failures: &str| {
        eventually("the leader to count the links", || {
            (cluster.nodes[0].status("failures_tolerated")? == failures).then_some(())
        });
    };
    wait_until_tolerated(&cluster, "1");

    // One direction is enough. The proxy ends no idle connection, so the node has to open another one.
    links.set(2, 3, Link::Broken);
    cluster.nodes[1].stop();
    cluster.nodes[1].start();
    eventually("the check to name the link", || {
        let ran = check();
        let problems = ran.err.split_once("the cluster is not healthy")?.1;
        (ran.code == Some(1) && problems.contains("node 2 reports: node 3 ")).then_some(())
    });
    wait_until_tolerated(&cluster, "0");

    links.heal();
    wait_until_tolerated(&cluster, "1");
    eventually("a healthy cluster", || check().success.then_some(()));
}

/// Regression: heartbeats waited behind a long append, and their replies behind forwarded commands. The leader was deposed, and the
/// write failed each time that it was repeated.
#[test]
fn a_write_that_takes_longer_to_send_than_the_election_timeout_keeps_the_leader() {
    let links = Links::default();
    // With two nodes, the leader needs the follower that forwards.
    let mut cluster = links.unstarted_cluster(2);
    for node in &mut cluster.nodes {
        node.flags.push("--election-timeout-ms=1000".to_string());
    }
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    let follower = 1 - leader;
    let term = || cluster.nodes[leader].status("term").unwrap();
    // The first append of a term has no earlier message that could be repeated.
    set(&cluster, leader, "first");
    let before = term();
    // A link passes up to 64 KiB after each delay, so the value takes at least 2.4 s.
    let slow = Link::Late(Duration::from_millis(100));
    let value = "x".repeat(24 * (64 << 10));
    for (sender, receiver) in [(leader, follower), (follower, leader)] {
        links.heal();
        links.set(cluster.nodes[sender].id, cluster.nodes[receiver].id, slow);
        let mut client = Client::connect(cluster.nodes[sender].client).unwrap();
        let key = format!("from {sender}");
        // On a busy machine, the request may time out before its commit.
        client.call(&["set", &key, &value]).unwrap();
        assert_eq!(term(), before, "{}", cluster.nodes[leader].log());
        ask(&cluster, leader, &["get", &key], |found| {
            (found == Value::bulk(&value)).then_some(())
        });
    }
}
