//! Upgrades of a cluster that has almost reached its configured quota.

use std::path::Path;

use super::{programs, replace, write};
use crate::support::{Cluster, Promise, RAFT_KV, ask, eventually, free_port, get, reply_to, shown};

const QUOTA_MIB: u64 = 4;

/// Adds keys until the nodes count 95 % of their quota.
fn fill(cluster: &Cluster, value_bytes: usize) {
    let value = "v".repeat(value_bytes);
    // About a hundredth of the quota.
    let batch = 30_000 / (value_bytes + 64);
    let counted = || cluster.nodes[0].status("data_bytes")?.parse::<u64>().ok();
    let mut names = (0..).map(|number| format!("key:{number:08}"));
    while eventually("the size of the data", counted) < (QUOTA_MIB << 20) * 95 / 100 {
        let keys = Vec::from_iter(names.by_ref().take(batch));
        let mut words = vec!["MSET"];
        words.extend(keys.iter().flat_map(|key| [key.as_str(), &value]));
        assert_eq!(reply_to(cluster, 0, &words), "OK");
    }
}

fn upgrade_with_values_of(value_bytes: usize) {
    let _processor = crate::processor::share();
    let _promise =
        Promise("a configured quota admits what it admitted in the last release".to_string());
    let programs = programs();
    let mut cluster = Cluster::new(3);
    let probes = [(); 3].map(|()| free_port());
    for (node, port) in cluster.nodes.iter_mut().zip(probes) {
        node.program.clone_from(&programs[0]);
        node.flags.push(format!("--quota-mib={QUOTA_MIB}"));
        node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
    }
    cluster.start_all();
    write(&cluster, 0, &["SET", "lock", "mine", "EX", "3600"]);
    fill(&cluster, value_bytes);

    for (round, program) in programs[1..].iter().enumerate() {
        for (place, probe) in probes.into_iter().enumerate() {
            replace(&mut cluster, place, program);
            eventually("a plain `ok`", || {
                (get(probe, "/ready")?.1 == "ok\n").then_some(())
            });
            for node in 0..3 {
                let new = format!("new:{round}:{place}:{node}");
                assert_eq!(reply_to(&cluster, node, &["SET", &new, "1"]), "OK");
                assert_eq!(
                    reply_to(&cluster, node, &["EXPIRE", "lock", "3600"]),
                    "(integer) 1"
                );
            }
        }
    }

    // The quota is still in force.
    replace(&mut cluster, 0, Path::new(RAFT_KV));
    write(&cluster, 0, &["SET", "large", &"v".repeat(2 << 20)]);
    ask(&cluster, 0, &["APPEND", "large", "v"], |reply| {
        shown(&reply).find("OOM")
    });
}

/// Regression: the same data counted 1.4 times as much. Each node was ready, and after the second
/// one no write succeeded.
#[test]
fn a_cluster_with_large_values_is_upgraded_at_95_percent_of_its_quota() {
    upgrade_with_values_of(4_100);
}

#[test]
fn a_cluster_with_small_values_is_upgraded_at_95_percent_of_its_quota() {
    upgrade_with_values_of(1);
}
