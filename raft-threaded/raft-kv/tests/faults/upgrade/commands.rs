//! The commands of one version of `raft-kv` with the nodes and backups of another.

use std::path::Path;

use super::programs;
use crate::support::{Cluster, Promise, RAFT_KV, check, done_with, set};

/// The program `operator` inspects a node of the program `server`, and makes a new cluster from its backup.
fn operate(operator: &Path, server: &Path) {
    let mut cluster = Cluster::new(1);
    super::install(&mut cluster.nodes[0], server);
    cluster.start_all();
    set(&cluster, 0, "saved");
    let to = cluster.nodes[0].to();
    assert!(done_with(operator, &["status", "--to", &to]).contains("leader"));
    assert!(done_with(operator, &["members", "--to", &to]).contains("voter"));
    done_with(operator, &["snapshot", "--to", &to]);

    let backup = cluster.folder.path().join("backup").display().to_string();
    done_with(operator, &["backup", "--to", &to, &backup]);
    let node = &mut cluster.nodes[0];
    node.stop();
    node.data = cluster.folder.path().join("restored");
    let data = format!("--data={}", node.data.display());
    done_with(operator, &["restore", &data, &node.place(), &backup]);
    super::install(node, operator);
    node.start();
    check(&cluster, 0, "saved");
}

#[test]
fn commands_work_with_the_nodes_and_backups_of_the_other_version() {
    let _promise = Promise(
        "the commands of a released version work with the nodes of this one, and the other way round. Each restores the \
         backups of the other."
            .to_string(),
    );
    let (released, today) = (&programs()[0], Path::new(RAFT_KV));
    operate(released, today);
    operate(today, released);
}
