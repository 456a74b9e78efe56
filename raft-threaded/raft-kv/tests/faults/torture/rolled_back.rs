//! Data folders that were replaced by an older copy, as after restoring a virtual machine.

use std::fs;

use crate::disks::{Failing, Refusing};
use crate::proxies::{Link, Links};
use crate::support::{Cluster, check, copy, eventually, free_port, get, let_lead, set};

/// Makes the first of three nodes the leader, stops the last one, and replaces its data folder by a copy from several
/// boots earlier. It lacks entries that it has acknowledged since.
fn roll_back(cluster: &mut Cluster) {
    let leader = cluster.wait_for_leader();
    if leader != 0 {
        let_lead(cluster, leader, 0);
    }
    set(cluster, 0, "before");
    let data = cluster.nodes[2].data.clone();
    let old = data.with_extension("old");
    cluster.nodes[2].stop();
    copy(&data, &old);
    for life in ["one", "two", "three"] {
        cluster.nodes[2].start();
        set(cluster, 0, life);
        check(cluster, 2, life);
        cluster.nodes[2].stop();
    }
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&old, &data).unwrap();
}

/// Regression: the same leader never sent the missing entries again. The node reported that it was ready, but did not
/// count for a majority.
#[test]
fn a_rolled_back_follower_receives_missing_entries_and_counts_again() {
    let mut cluster = Cluster::new(3).with_short_timeout().start();
    roll_back(&mut cluster);
    cluster.nodes[2].start();
    check(&cluster, 2, "three");
    cluster.nodes[1].kill();
    set(&cluster, 0, "two of three");
    check(&cluster, 2, "two of three");
}

#[test]
fn a_rolled_back_follower_is_unready_until_caught_up() {
    let (links, port) = (Links::default(), free_port());
    let mut cluster = links.cluster(3);
    roll_back(&mut cluster);
    let flag = format!("--metrics-addr=127.0.0.1:{port}");
    cluster.nodes[2].flags.push(flag);
    // The node is unreachable until its disk refuses writes. The other nodes stay connected, because only the current
    // leader knows which entries the node has acknowledged.
    links.set(1, 3, Link::Silent);
    links.set(2, 3, Link::Silent);
    cluster.nodes[2].start();
    eventually("the node to serve", || cluster.nodes[2].status("role"));
    let full = Failing::new(cluster.nodes[2].process(), Refusing::Writes);
    links.heal();
    if full.is_some() {
        eventually("the node to learn what it lacks", || {
            get(port, "/metrics").filter(|(_, metrics)| metrics.contains("\nraft_recovering 1\n"))
        });
        // The answer has only the most serious reason. That is the replay of the node's own log at first, and the full disk
        // as soon as a write has failed.
        let reasons = ["the disk lost acknowledged entries", "the disk is full"];
        eventually("the probe to name the disk", || {
            let (status, why) = get(port, "/ready").unwrap();
            assert_eq!(status, "HTTP/1.1 503 Service Unavailable", "{why}");
            reasons.into_iter().find(|reason| why.contains(reason))
        });
        assert_ne!(cluster.nodes[2].status("recovering").unwrap(), "null");
    }
    drop(full);
    eventually("the node to be ready", || {
        get(port, "/ready").filter(|(status, _)| status == "HTTP/1.1 200 OK")
    });
    assert_eq!(cluster.nodes[2].status("recovering").unwrap(), "null");
    check(&cluster, 2, "three");
}
