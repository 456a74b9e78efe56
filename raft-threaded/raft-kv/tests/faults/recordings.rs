//! Recordings of running nodes.

use raft_core::Term;
use raft_sim::incident::Incident;

use crate::replay::{read, replayed};
use crate::support::{Cluster, done, refused, set};

#[test]
fn every_node_of_a_cluster_can_be_recorded_and_replayed() {
    let cluster = Cluster::new(3).with_short_timeout().start();
    cluster.wait_for_leader();
    (0..50).for_each(|number| set(&cluster, number % 3, &format!("key-{number}")));
    for node in 0..3 {
        let file = cluster.folder.path().join(format!("{node}.rec"));
        let (to, name) = (cluster.nodes[node].to(), file.display().to_string());
        let said = done(&["record", "--to", &to, &name]);
        assert!(said.contains("bytes of events"), "{said}");
        assert!(refused(&["record", "--to", &to, &name]).contains("the file exists"));
        let (reason, term) = replayed(&file);
        assert_eq!(reason, "an operator asked for it");
        assert!(term > Term(0));
        let bytes = std::fs::read(&file).unwrap();
        assert!(!bytes.windows(4).any(|part| part == b"key-"));
    }
}

#[test]
fn a_transfer_has_the_order_as_its_only_reason() {
    let cluster = Cluster::new(3).with_short_timeout().start();
    let leader = cluster.wait_for_leader();
    let next = (leader + 1) % 3;
    let (to, node) = (cluster.nodes[leader].to(), (next + 1).to_string());
    done(&["transfer", "--to", &to, "--node", &node]);
    set(&cluster, next, "key");
    let recordings = (0..3).map(|node| {
        let file = cluster.folder.path().join(format!("{node}.rec"));
        let (to, name) = (cluster.nodes[node].to(), file.display().to_string());
        done(&["record", "--to", &to, &name]);
        (name, read(&file))
    });
    let summary = Incident::new(recordings).to_string();
    let asked = leader + 1;
    let expected = format!(": node {asked} received an order to transfer leadership");
    let is_sole = |line: &str| line.contains(", term ") && line.ends_with(&expected);
    assert!(summary.lines().any(is_sole), "{summary}");
}
