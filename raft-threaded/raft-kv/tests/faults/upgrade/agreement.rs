//! The automatic agreement on new features, during an upgrade from the last release.

use std::path::Path;

use super::{HOLD, ask, programs, replace, wait_until_whole, write};
use crate::support::{Cluster, RAFT_KV, Value, done, eventually};

const TIME: &str = "4102444800123";

/// Restarts a node with this version, and without a hold.
fn upgrade(cluster: &mut Cluster, place: usize) {
    let node = &mut cluster.nodes[place];
    node.stop();
    node.program = RAFT_KV.into();
    node.flags.retain(|flag| flag != HOLD);
    node.start();
    wait_until_whole(cluster);
}

/// Lets node 1 lead, and waits until it has enabled the latest version that `oldest` knows.
fn wait_for_agreement(cluster: &Cluster, oldest: usize) {
    done(&["campaign", "--to", &cluster.nodes[0].to()]);
    eventually("the agreement", || {
        let agreed = cluster.nodes[0].status("agreed_version")?;
        (agreed == cluster.nodes[oldest].status("commands_version")?).then_some(())
    });
}

fn check_time(cluster: &Cluster) {
    for node in 0..3 {
        ask(cluster, node, &["PEXPIRETIME", "a"], |reply| {
            (reply == Value::Integer(TIME.parse().unwrap())).then_some(())
        });
    }
}

#[test]
fn an_upgrade_enables_what_all_nodes_know_and_a_hold_keeps_the_way_back_open() {
    let mut cluster = Cluster::new(3);
    let released = &programs()[0];
    for node in &mut cluster.nodes {
        node.program.clone_from(released);
    }
    cluster.start_all();
    upgrade(&mut cluster, 0);
    wait_for_agreement(&cluster, 2);
    // Only after an agreement is this time stored exactly.
    write(&cluster, 0, &["SET", "a", "1", "PXAT", TIME]);
    check_time(&cluster);

    // The last node has a hold, so the others can go back.
    upgrade(&mut cluster, 1);
    replace(&mut cluster, 2, Path::new(RAFT_KV));
    check_time(&cluster);
    replace(&mut cluster, 1, released);
    check_time(&cluster);

    upgrade(&mut cluster, 1);
    upgrade(&mut cluster, 2);
    wait_for_agreement(&cluster, 0);
    check_time(&cluster);
}
