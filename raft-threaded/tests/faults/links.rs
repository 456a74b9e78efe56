//! `raft-kv check` and `failures_tolerated` count the links between followers.

use raft_core::NodeId;
use raft_threaded::Seat;

use crate::support::{Cluster, Node, eventually, run};
use crate::torture::links::{Link, Links};

/// Regression: the check passed, and the first step of a rolling restart was an outage.
#[test]
fn followers_that_cannot_reach_each_other_fail_the_check() {
    let folder = tempfile::tempdir().unwrap();
    let links = Links::default();
    let nodes: Vec<Node> = (1..=3).map(|id| Node::new(folder.path(), id)).collect();
    let seat = |node: &Node| Seat {
        node: NodeId(node.id),
        data: node.data.clone(),
        address: format!("127.0.0.1:{}", links.door(node.id, node.peer)),
    };
    raft_threaded::init(&nodes.iter().map(seat).collect::<Vec<_>>()).unwrap();
    let mut cluster = Cluster { folder, nodes };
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
