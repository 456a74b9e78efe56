//! The commands of one version of `raft-kv` with the nodes and backups of another.

use std::path::Path;
use std::process::Command;

use super::{has_command, programs};
use crate::support::{Cluster, Promise, RAFT_KV, check, set};

/// Runs a command that has to succeed, and returns its output.
fn done(program: &Path, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{program:?} {arguments:?}: {error}"
    );
    String::from_utf8(output.stdout).unwrap()
}

/// The program `operator` inspects a node of the program `server`, and makes a new cluster from its backup.
fn operate(operator: &Path, server: &Path) {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].program = server.to_path_buf();
    cluster.start_all();
    set(&cluster, 0, "saved");
    let to = cluster.nodes[0].to();
    assert!(done(operator, &["status", "--to", &to]).contains("leader"));
    assert!(done(operator, &["members", "--to", &to]).contains("voter"));
    done(operator, &["snapshot", "--to", &to]);
    if !has_command(operator, "backup") || !has_command(server, "backup") {
        return;
    }

    let backup = cluster.folder.path().join("backup").display().to_string();
    done(operator, &["backup", "--to", &to, &backup]);
    let node = &mut cluster.nodes[0];
    node.stop();
    node.data = cluster.folder.path().join("restored");
    let data = format!("--data={}", node.data.display());
    done(operator, &["restore", &data, &node.place(), &backup]);
    node.program = operator.to_path_buf();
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
