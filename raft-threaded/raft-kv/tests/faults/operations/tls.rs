//! Encrypted clusters in which one node has the wrong files.

use crate::support::{Authority, Cluster, eventually, free_port, get};

/// Regression: all files of a node were replaced by those of another authority. The node was ready until its next restart,
/// because its connections remained.
#[test]
fn a_node_with_files_of_another_authority_is_not_ready() {
    let mut cluster = Cluster::new(3);
    let [right, wrong] = ["ca", "other"].map(|name| Authority::new(cluster.folder.path(), name));
    for node in &mut cluster.nodes {
        let id = node.id;
        right.equip(node, id);
    }
    let (file, port) = (cluster.folder.path().join("own.pem"), free_port());
    std::fs::copy(&right.file, &file).unwrap();
    let node = &mut cluster.nodes[2];
    node.flags[0] = format!("--tls-ca={}", file.display());
    node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
    for node in &mut cluster.nodes {
        node.start();
    }
    let data = cluster.nodes[2].data.clone();
    let wait_for = |ready: &str, refused: &str| {
        eventually(ready, || {
            let ((_, why), (_, metrics)) = (get(port, "/ready")?, get(port, "/metrics")?);
            let refused = format!("raft_certificate_refused {refused}\n");
            (why.starts_with(ready) && metrics.contains(&refused)).then_some(())
        });
    };
    wait_for("ok", "0");
    for (authority, ready, refused) in [
        (&wrong, "no other node accepts a new connection", "1"),
        (&right, "ok", "0"),
    ] {
        std::fs::copy(&authority.file, &file).unwrap();
        authority.certify(&data, &["raft-node-3", "127.0.0.1"]);
        wait_for(ready, refused);
    }
}
