//! The steps of the changelog for a cluster that runs without security.

use super::{Load, compare, programs, released, wait_until_whole};
use crate::support::{Cluster, RAFT_KV, done, eventually};

const TRUST: &str = "--trusted-network";

#[test]
fn an_open_cluster_is_upgraded_with_the_declaration_and_then_gets_a_secret() {
    let _processor = crate::processor::share();
    let mut cluster = Cluster::new(3);
    for node in &mut cluster.nodes {
        node.program.clone_from(&programs()[0]);
        node.listens_on = "0.0.0.0";
        node.flags
            .extend(released().is_none().then(|| TRUST.into()));
        node.start();
    }
    wait_until_whole(&mut cluster);
    let load = Load::start(&cluster);

    // The old flags are refused, before anything is changed.
    let first = &mut cluster.nodes[0];
    first.stop();
    first.program = RAFT_KV.into();
    first.flags.clear();
    first.start();
    assert_eq!(first.end().code(), Some(2));
    assert!(first.log().contains(TRUST));

    let file = cluster.folder.path().join("secret").display().to_string();
    done(&["secret", &file]);
    // The upgrade is the first round. The clients of this test have no password, so the
    // declaration stays.
    for round in ["accept", "dial", "require"] {
        for place in 0..3 {
            load.tell(&format!("node {} enters the round {round}", place + 1));
            let node = &mut cluster.nodes[place];
            node.stop();
            node.program = RAFT_KV.into();
            let flags = [TRUST, "--secret-file", &file, "--secret-round", round];
            node.flags = flags.map(String::from).into();
            node.start();
            wait_until_whole(&mut cluster);
            load.wait_for_progress(&mut cluster);
        }
        for node in &cluster.nodes {
            eventually("the round in the status", || {
                node.status("secret_round").filter(|shown| shown == round)
            });
        }
    }
    load.stop(&cluster);
    assert_ne!(compare(&cluster).len(), 0);
}
