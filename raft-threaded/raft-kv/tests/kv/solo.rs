//! Surviving nodes that become clusters of their own (`raft-kv solo`).

use crate::support::{Cluster, check, done, refused, set};

#[test]
fn the_last_survivor_can_start_a_new_cluster() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    for lost in (0..3).filter(|lost| *lost != leader) {
        cluster.nodes[lost].kill();
    }
    let (to, old) = (
        cluster.nodes[leader].to(),
        cluster.nodes[leader].status("cluster_id").unwrap(),
    );
    let said = done(&["solo", "--to", &to, "--force", "--expect", &old]);
    assert!(said.contains("a cluster of its own now"), "{said}");
    assert_ne!(cluster.nodes[leader].status("cluster_id").unwrap(), old);
    check(&cluster, leader, "before");
    set(&cluster, leader, "alone");
    let joiner = cluster.add_joiner();
    done(&["attach", "--to", &to, &cluster.nodes[joiner].place()]);
    check(&cluster, joiner, "alone");
    // A returning node of the old cluster is refused and has no effect.
    let back = (leader + 1) % 3;
    cluster.nodes[back].start();
    set(&cluster, joiner, "after");
    let place = cluster.nodes[back].place();
    cluster.nodes[back].wait_until_it_answers();
    let said = refused(&["attach", "--to", &to, &place]);
    assert!(
        said.contains("is a member already") || said.contains("belongs to cluster"),
        "{said}"
    );
}

#[test]
fn a_stopped_node_can_continue_alone_with_its_data() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    // Part of the data is in a snapshot, as on every node after a while.
    done(&["snapshot", "--to", &cluster.nodes[leader].to()]);
    for node in &mut cluster.nodes {
        node.stop();
    }
    let data = cluster.nodes[leader].data.display().to_string();
    let said = refused(&["solo", "--data", &data]);
    assert!(
        said.contains("2 other voters") && said.contains("(--force)"),
        "{said}"
    );
    done(&["solo", "--data", &data, "--force"]);
    cluster.nodes[leader].start();
    check(&cluster, leader, "before");
    set(&cluster, leader, "after");
    assert_eq!(
        cluster.nodes[leader].status("voters").unwrap(),
        format!("[{}]", leader + 1)
    );
    let said = refused(&["solo", "--data", &data, "--force"]);
    assert!(said.contains("in use by another process"), "{said}");
}
