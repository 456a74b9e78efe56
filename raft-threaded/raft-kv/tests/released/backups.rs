//! Backups of `raft-kv`, with a session and an agreed version.

use std::path::Path;

use super::kv::{ask, carry_out, start};
use super::options;
use super::support::{Client, Cluster, done, free_port};

const BACKUP: &str = "kv.backup";

const WRITES: &str = r#"
    MSET plain value empty '' more größer -> OK
    SET ends 1 PXAT 4102444800123 -> OK
    RAFT.ONCE SESSION 1 LOWEST 1 INCR visits -> (integer) 1
"#;

const STATE: &str = r#"
    DBSIZE -> (integer) 5
    MGET plain empty more ends visits -> ["value" "" "größer" "1" "1"]
    PEXPIRETIME ends -> (integer) 4102444800123
    SET next 3 PXAT 4102444800789 -> OK
    PEXPIRETIME next -> (integer) 4102444800789
"#;

pub(super) fn write(folder: &Path) {
    std::fs::create_dir_all(folder).unwrap();
    let cluster = Cluster::started(1);
    let node = &cluster.nodes[0];
    let mut client = Client::connect(node.client).unwrap();
    ask(&mut client, "RAFT.AGREE");
    carry_out(&mut client, WRITES);
    let backup = folder.join(BACKUP);
    done(&["backup", "--to", &node.to(), backup.to_str().unwrap()]);
}

pub(super) fn check(folder: &Path) {
    let (backup, data, port) = (folder.join(BACKUP), folder.join("node-7"), free_port());
    let (flag, node) = (
        format!("--data={}", data.display()),
        format!("7=127.0.0.1:{port}"),
    );
    done(&["restore", &flag, &node, backup.to_str().unwrap()]);
    let (_server, mut client) = start(options(&data, port));
    carry_out(&mut client, STATE);
}
