//! The lock of a data folder, when an operator deletes, replaces or moves things.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use raft_core::{ClusterId, NodeId};
use raft_threaded::Force;

use crate::support::{
    Client, Cluster, Value, check, done, free_port, has_only_mark, lock_as_other_machine, run, set,
};

/// Returns the files of a folder, with the times of their last changes.
fn files(folder: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let entries = fs::read_dir(folder).unwrap().flatten();
    entries
        .map(|entry| (entry.path(), entry.metadata().unwrap().modified().unwrap()))
        .collect()
}

/// Checks that each command finds a folder in use.
fn check_all_refused(data: &Path) {
    let new = data.with_file_name("new");
    let ports = format!(
        "--peer-addr 127.0.0.1:{} --client-addr 127.0.0.1:{}",
        free_port(),
        free_port()
    );
    for command in [
        &format!("serve {ports} --data"),
        &format!("serve {ports} --join --id 1 --data"),
        &format!("wal salvage --id 1 --to {}", new.display()),
        "wal verify",
        "wal dump",
        "solo --force --data",
        "reset --force --data",
    ] {
        let words: Vec<&str> = command.split(' ').chain(data.to_str()).collect();
        let ran = run(&words);
        assert!(
            !ran.success && ran.err.contains("is in use"),
            "{command}: {}",
            ran.err
        );
    }
    assert!(has_only_mark(&new));
}

/// Regression: after `lock` was deleted, a second process opened the log. The node went on
/// acknowledging writes, and its next start dropped all of them.
#[test]
fn a_folder_stays_locked_if_its_lock_file_is_deleted_or_replaced() {
    let mut cluster = Cluster::started(1);
    let data = cluster.nodes[0].data.clone();
    assert!(lock_as_other_machine(&data).is_none());
    fs::remove_file(data.join("lock")).unwrap();
    check_all_refused(&data);
    set(&cluster, 0, "deleted");
    assert!(!data.join("lock").exists());

    fs::write(data.join("lock"), "").unwrap();
    check_all_refused(&data);
    set(&cluster, 0, "replaced");
    assert!(lock_as_other_machine(&data).is_none());
    cluster.nodes[0].stop();
    cluster.start_all();
    check(&cluster, 0, "deleted");
    check(&cluster, 0, "replaced");
}

#[test]
fn a_process_on_another_machine_keeps_its_folder() {
    let cluster = Cluster::new(1);
    let data = &cluster.nodes[0].data;
    let _other = lock_as_other_machine(data).unwrap();
    let before = files(data);
    check_all_refused(data);
    assert_eq!(files(data), before);
}

/// The node went on in the segment that was moved away, and its next start lacked those writes.
#[test]
fn a_node_stops_when_another_folder_takes_the_place_of_its_own() {
    for is_idle in [false, true] {
        let mut cluster = Cluster::started(1);
        set(&cluster, 0, "kept");
        let moved = cluster.folder.path().join("moved");
        let node = &mut cluster.nodes[0];
        let mut client = Client::connect(node.client).unwrap();
        fs::rename(&node.data, &moved).unwrap();
        fs::create_dir(&node.data).unwrap();
        if !is_idle {
            assert_ne!(client.call(&["SET", "lost", "1"]).ok(), Some(Value::ok()));
        }
        assert!(!node.end().success());
        assert!(node.log().contains("deleted or moved"), "{}", node.log());
        node.data = moved;
        cluster.start_all();
        check(&cluster, 0, "kept");
    }
}

/// A refused `solo` or `reset` rewrote the end of the log, and each reader created a lock file.
#[test]
fn readers_and_refused_commands_change_no_file() {
    let cluster = Cluster::new(3);
    let data = &cluster.nodes[0].data;
    fs::remove_file(data.join("lock")).unwrap();
    let before = files(data);
    done(&["wal", "verify", data.to_str().unwrap()]);
    raft_threaded::solo_stopped(data, None, Force::No).unwrap_err();
    raft_threaded::solo_stopped(data, Some(ClusterId(1)), Force::Yes).unwrap_err();
    raft_threaded::reset_stopped(data, Force::No).unwrap_err();
    raft_threaded::init_joiner(NodeId(1), data).unwrap_err();
    assert_eq!(files(data), before);
}

/// A node could start in the target of a restore, and a second restore removed the first's files.
#[test]
fn the_target_of_a_restore_is_locked() {
    let cluster = Cluster::started(1);
    set(&cluster, 0, "kept");
    let [backup, data] = ["backup", "restored"].map(|name| cluster.folder.path().join(name));
    done(&[
        "backup",
        "--to",
        &cluster.nodes[0].to(),
        backup.to_str().unwrap(),
    ]);
    let node = (NodeId(1), "127.0.0.1:1");
    let mut errors = Vec::new();
    let restored = raft_threaded::restore_backup_with(&backup, node, &data, |_, _, _| {
        let joined = raft_threaded::init_joiner(NodeId(2), &data);
        errors.push(joined.unwrap_err().to_string());
        let second = raft_threaded::restore_backup(&backup, node, &data);
        errors.push(second.unwrap_err().to_string());
        Ok(())
    });
    restored.unwrap();
    assert!(!errors.is_empty());
    assert!(
        errors.iter().all(|error| error.contains("is in use")),
        "{errors:?}"
    );
}
