//! Nodes and clusters that are filled up to a large quota. `raft_kv/quota.rs` has the short tests.

use crate::support::{Cluster, limit_memory, reply_to, says, set, with_little_memory};

#[test]
fn no_single_write_exceeds_the_allowance() {
    let _processor = crate::processor::share();
    let (_cluster, mut client) = with_little_memory();
    // With their pages, these leave less than 1 MiB.
    for key in 0..26 {
        assert_eq!(
            says(&mut client, &format!("SETRANGE large:{key} 999999 x")),
            "(integer) 1000000"
        );
    }
    let reply = says(&mut client, "SETRANGE a 8388600 x");
    assert!(reply.starts_with("(error) OOM "), "{reply}");
    let pairs: Vec<String> = (0..120_000).map(|key| format!("{key} 1")).collect();
    let reply = says(&mut client, &format!("MSET {}", pairs.join(" ")));
    assert!(reply.starts_with("(error) OOM "), "{reply}");
    assert_eq!(says(&mut client, "SET a 1"), "OK");
}

/// Regression: a node with more room let the lifetimes triple the data of the others.
#[test]
fn the_allowance_of_the_other_voters_counts() {
    let _processor = crate::processor::share();
    let mut cluster = Cluster::new(2);
    limit_memory(&mut cluster, 1);
    cluster.start_all();
    set(&cluster, 0, "ready");
    let key = |number: u32| format!("{number}{}", "k".repeat(512 << 10));
    let mut keys = 0;
    while reply_to(&cluster, 0, &["SET", &key(keys), "1"]) == "OK" {
        keys += 1;
    }
    let refusal = (0..keys)
        .map(|number| reply_to(&cluster, 0, &["EXPIRE", &key(number), "999"]))
        .position(|reply| reply.contains("OOM"));
    assert!(
        refusal.is_some_and(|place| place > 0),
        "{refusal:?} of {keys}"
    );
}

/// Regression: it took the size of its data during the replay for the limit of its peers.
#[test]
fn a_restarted_node_of_a_full_cluster_sets_lifetimes() {
    let _processor = crate::processor::share();
    let mut cluster = Cluster::new(3);
    for node in &mut cluster.nodes {
        node.flags.push("--quota-mib=24".to_string());
    }
    cluster.start_all();
    set(&cluster, 2, "ready");
    cluster.nodes[2].kill();
    let (value, mut keys) = ("x".repeat(512 << 10), 0);
    while reply_to(&cluster, 0, &["SET", &keys.to_string(), &value]) == "OK" {
        keys += 1;
    }
    cluster.nodes[2].start();
    assert_eq!(reply_to(&cluster, 2, &["EXISTS", "0"]), "(integer) 1");
    assert_eq!(
        reply_to(&cluster, 2, &["EXPIRE", "0", "999"]),
        "(integer) 1"
    );
}
