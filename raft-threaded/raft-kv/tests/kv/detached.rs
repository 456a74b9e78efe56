//! Detached nodes that are attached again.

use crate::support::{Cluster, check, done, eventually, refused, run, set};

/// Waits until the node reports that it was removed, and that it can be attached again without a reset.
fn wait_until_removed(cluster: &Cluster, node: usize) {
    eventually("the node to know that it was removed", || {
        let standing = cluster.nodes[node].status("standing")?;
        (standing == "removed").then_some(())
    });
    let ran = run(&["promote", "--to", &cluster.nodes[node].to(), "1"]);
    assert_eq!(ran.code, Some(1), "{}", ran.err);
    assert!(
        ran.err.contains("was removed") && ran.err.contains("`raft-kv attach` adds it again"),
        "{}",
        ran.err
    );
}

/// A detached node keeps its votes and its log, so it can be attached again with the same store.
#[test]
fn a_detached_node_can_be_attached_again_with_its_data() {
    let cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    let detached = (leader + 1) % 3;
    let (to, node) = (cluster.nodes[leader].to(), &cluster.nodes[detached]);
    let store = node.status("store_id").unwrap();
    done(&["detach", "--to", &to, &node.id.to_string()]);
    set(&cluster, leader, "meanwhile");
    wait_until_removed(&cluster, detached);
    done(&["attach", "--to", &to, &node.place()]);
    check(&cluster, detached, "before");
    check(&cluster, detached, "meanwhile");
    assert_eq!(node.status("store_id").unwrap(), store, "nothing was wiped");
}

#[test]
fn a_node_detached_while_down_can_be_attached_again() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    let detached = (leader + 1) % 3;
    let to = cluster.nodes[leader].to();
    cluster.nodes[detached].kill();
    done(&[
        "detach",
        "--to",
        &to,
        &cluster.nodes[detached].id.to_string(),
    ]);
    // The leader that removed the node still replicates to it for a while, but the next leader does not.
    done(&["transfer", "--to", &to]);
    set(&cluster, leader, "meanwhile");
    cluster.nodes[detached].start();
    wait_until_removed(&cluster, detached);
    done(&["attach", "--to", &to, &cluster.nodes[detached].place()]);
    check(&cluster, detached, "before");
    check(&cluster, detached, "meanwhile");
}

/// Regression: the other nodes kept dialing the lost store, which the new node counted and alerts reported.
#[test]
fn a_replacement_with_an_empty_disk_refuses_no_messages() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    let lost = (leader + 1) % 3;
    let to = cluster.nodes[leader].to();
    let node = &mut cluster.nodes[lost];
    done(&["detach", "--to", &to, &node.id.to_string()]);
    node.stop();
    std::fs::remove_dir_all(&node.data).unwrap();
    node.start();
    node.wait_until_it_answers();
    done(&["attach", "--to", &to, &node.place()]);
    check(&cluster, lost, "before");
    let refused = cluster.nodes[lost].status("refused_messages");
    assert_eq!(refused.unwrap(), "0");
    let log = cluster.nodes[lost].log();
    assert!(log.contains("already_committed=true"), "{log}");
}

/// Regression: the node knew that it was removed, and still refused to delete its data without `--force`.
#[test]
fn a_removed_node_can_be_reset_without_force() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let detached = (leader + 1) % 3;
    let to = cluster.nodes[leader].to();
    let [own, id] = [
        cluster.nodes[detached].to(),
        cluster.nodes[detached].id.to_string(),
    ];
    let error = refused(&["reset", "--to", &own]);
    assert!(error.contains("is a member"), "{error}");
    cluster.nodes[detached].kill();
    done(&["detach", "--to", &to, &id]);
    cluster.nodes[detached].start();
    wait_until_removed(&cluster, detached);
    done(&["reset", "--to", &own]);
    done(&["attach", "--to", &to, &cluster.nodes[detached].place()]);
}
