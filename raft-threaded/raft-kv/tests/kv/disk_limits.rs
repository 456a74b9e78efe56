//! Disks that refuse writes although they have free space.

use std::fs;
use std::process::Command;

use crate::support::{
    Client, Cluster, FEW_INODES, NO_INODES, RAFT_KV, Value, done, eventually, own_file_system, run,
    set, shown, take_inodes, wait_for_log,
};

#[track_caller]
fn check_names_inodes(command: &[&str]) {
    let ran = run(command);
    let said = ran.out + &ran.err;
    assert!(said.contains(NO_INODES), "{command:?}: {said}");
}

/// Regression: the status advised to free space, beside hundreds of free MiB.
#[test]
fn a_node_without_inodes_says_so_until_it_has_some() {
    let Some(mounted) = own_file_system(FEW_INODES) else {
        return;
    };
    let mut cluster = Cluster::within(&mounted, 1);
    cluster.start_all();
    set(&cluster, 0, "key");
    let to = cluster.nodes[0].to();
    let others = take_inodes(&mounted);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let value = "v".repeat(1_000_000);
    let refusal = eventually("a refusal", || {
        take_inodes(&mounted);
        let reply = shown(&client.call(&["SET", "large", &value]).unwrap());
        reply.contains("MISCONF").then_some(reply)
    });
    assert!(refusal.contains(NO_INODES), "{refusal}");
    check_names_inodes(&["status", "--to", &to]);
    check_names_inodes(&["check", &to]);
    wait_for_log(&cluster, 0, NO_INODES);
    take_inodes(&mounted);
    let new = mounted.join("new").display().to_string();
    check_names_inodes(&["init", "--dir", &new, "1=127.0.0.1:1"]);
    check_names_inodes(&["backup", "--to", &to, &new]);

    fs::remove_dir_all(others).unwrap();
    eventually("a write, and a status without the limit", || {
        let is_written = client.call(&["SET", "key", "1"]).unwrap() == Value::ok();
        (is_written && !done(&["status", "--to", &to]).contains(NO_INODES)).then_some(())
    });
}

/// A signal ended the process without a message.
#[test]
fn a_file_size_limit_is_named() {
    let cluster = Cluster::new(1);
    let script = r#"ulimit -f 64; exec "$0" solo --data "$1""#;
    let mut command = Command::new("sh");
    command
        .args(["-c", script, RAFT_KV])
        .arg(&cluster.nodes[0].data);
    let ran = command.output().unwrap();
    let said = String::from_utf8_lossy(&ran.stderr);
    assert_eq!(ran.status.code(), Some(1), "{said}");
    assert!(said.contains("file size limit"), "{said}");
}
