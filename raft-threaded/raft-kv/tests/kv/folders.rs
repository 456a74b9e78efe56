//! Data folders with unusual names, mounts and leftovers of interrupted commands.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::{
    Client, Cluster, Value, check, copy, done, has_only_mark, own_file_system, raft_kv, run, set,
};
use raft_core::NodeId;
use raft_threaded::{InitialMember, StartError};

use crate::sizes::sized;

/// Returns a cluster with one stopped node, which has one key.
fn stopped() -> Cluster {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "kept");
    cluster.nodes[0].stop();
    cluster
}

/// Checks that the salvaged node starts as a cluster of its own and has the key.
fn check_salvaged(cluster: &mut Cluster, to: &Path) {
    let data = to.display().to_string();
    let ran = run(&["solo", "--data", &data, "--force"]);
    assert!(ran.success, "{}", ran.err);
    cluster.nodes[0].data = to.to_path_buf();
    cluster.start_all();
    check(cluster, 0, "kept");
    cluster.nodes[0].stop();
}

/// Regression: if the target was the root of a file system, `.`, or a name with a trailing slash, the last step failed
/// after all data was copied, and the leftovers made the next attempt fail too.
#[test]
fn a_log_can_be_salvaged_into_any_empty_folder() {
    let targets = [("disk", "../disk"), ("new", "new/"), ("here", ".")];
    for (name, to) in targets.into_iter().take(sized(1, 3)) {
        let mut cluster = stopped();
        let folder = cluster.folder.path().join(name);
        let from = cluster.nodes[0].data.clone();
        let inside = cluster.folder.path().join("here");
        fs::create_dir_all(&inside).unwrap();
        // `mkfs` creates `lost+found`, and an interrupted attempt leaves `salvaging`.
        if name == "disk" {
            fs::create_dir_all(folder.join("lost+found")).unwrap();
            fs::create_dir_all(folder.join("salvaging")).unwrap();
            fs::write(
                folder.join("salvaging").join("00000000000000000001.wal"),
                "half",
            )
            .unwrap();
        }
        let to = if name == "new" { "../new/" } else { to };
        let ran = raft_kv()
            .args(["wal", "salvage", "--id=1", "--to", to])
            .arg(&from)
            .current_dir(&inside)
            .output()
            .unwrap();
        assert!(ran.status.success(), "{to}: {ran:?}");
        assert!(!folder.join("salvaging").exists(), "{to}");
        check_salvaged(&mut cluster, &folder);
    }
}

#[test]
fn a_failed_salvage_leaves_only_its_mark() {
    let cluster = stopped();
    let (to, other) = (
        cluster.folder.path().join("new"),
        cluster.folder.path().join("other"),
    );
    fs::create_dir(&other).unwrap();
    fs::write(other.join("00000000000000000001.wal"), "no log").unwrap();
    for from in [other, cluster.folder.path().join("missing")] {
        let arguments = ["wal", "salvage", "--id=1", "--to"];
        let ran = raft_kv()
            .args(arguments)
            .args([&to, &from])
            .output()
            .unwrap();
        assert!(!ran.status.success(), "{ran:?}");
        assert!(has_only_mark(&to), "{from:?}");
    }
}

/// File systems are often read-only after a device error, and so are mounted copies of volumes.
#[test]
fn a_read_only_folder_can_be_verified_and_salvaged() {
    let Some(mounted) = own_file_system("-t tmpfs") else {
        return;
    };
    let cluster = stopped();
    copy(&cluster.nodes[0].data, &mounted.join("node"));
    let mut remount = Command::new("mount");
    remount.args(["-o", "remount,bind,ro"]).arg(&mounted);
    assert!(remount.status().unwrap().success());
    let data = mounted.join("node").display().to_string();
    let to = cluster.folder.path().join("new").display().to_string();
    done(&["wal", "verify", &data]);
    done(&["wal", "dump", &data]);
    done(&["wal", "salvage", "--id", "1", "--to", &to, &data]);
}

/// Regression: such a file system counted as full. All writes failed after the first sixty, and no recording was saved.
#[test]
fn a_file_system_that_reports_no_size_takes_writes() {
    let Some(mounted) = own_file_system("-t tmpfs -o size=0") else {
        return;
    };
    let mut cluster = Cluster::within(&mounted, 1);
    cluster.start_all();
    let node = &mut cluster.nodes[0];
    let mut client = Client::connect(node.client).unwrap();
    let value = "x".repeat(4_000);
    for key in 0..300 {
        let reply = client.call(&["set", &key.to_string(), &value]);
        assert_eq!(reply.unwrap(), Value::ok(), "write {key}");
    }
    let status = done(&["status", "--to", &node.to()]);
    assert!(!status.contains("disk space"), "{status}");
    done(&["check", &node.to()]);
    node.stop();
    assert!(!node.log().contains("the disk"), "{}", node.log());
    let mut history = fs::read_dir(node.data.join("history")).unwrap().flatten();
    assert!(history.any(|file| file.file_name().to_string_lossy().ends_with("-stop.rec")));
}

/// Regression: the folders of an interrupted `init` were not a cluster, but also prevented another `init`.
#[test]
fn an_interrupted_init_can_be_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().display().to_string();
    let nodes = ["1=db1:7101", "2=db2:7101", "3=db3:7101"];
    let init = |nodes: &[&str]| run(&[&["init", "--dir", &dir], nodes].concat());
    let whole = init(&nodes);
    assert!(whole.success, "{}", whole.err);
    fs::remove_dir_all(folder.path().join("node-3")).unwrap();
    let second = folder.path().join("node-2");
    let segment = second.join("00000000000000000001.wal");
    fs::rename(segment, second.join("fresh")).unwrap();
    let again = init(&nodes);
    assert_eq!(
        (again.success, &again.out),
        (true, &whole.out),
        "{}",
        again.err
    );

    fs::remove_dir_all(folder.path().join("node-3")).unwrap();
    let other = init(&["1=db1:7101", "2=db2:7101", "3=db4:7101"]);
    assert!(other.err.contains("was already created"), "{}", other.err);
}

#[test]
fn duplicate_node_ids_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let seat = |port: u16| InitialMember {
        node: NodeId(1),
        data: folder.path().join(port.to_string()),
        address: format!("db1:{port}"),
    };
    let made = raft_threaded::init(&[seat(7101), seat(7102)]);
    assert!(
        matches!(made, Err(StartError::SameNode { node: NodeId(1) })),
        "{made:?}"
    );
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}

/// Regression: the data folder of a running node was deleted. The node acknowledged writes until the deleted segment was
/// full, then called its log intact and recommended a restart.
#[test]
fn a_node_stops_when_its_data_folder_is_deleted() {
    for is_idle in [false, true] {
        let mut cluster = Cluster::new(1);
        cluster.nodes[0].segment_bytes = None;
        cluster.start_all();
        set(&cluster, 0, "kept");
        let node = &mut cluster.nodes[0];
        let mut client = Client::connect(node.client).unwrap();
        // The node may still be creating the files of its reserve.
        while let Err(error) = fs::remove_dir_all(&node.data) {
            assert_eq!(error.kind(), std::io::ErrorKind::DirectoryNotEmpty);
        }
        if !is_idle {
            // The log looks for its file every 100 ms, and a segment has room for 8,192 syncs.
            let is_acknowledged = |_: &u32| {
                client
                    .call(&["SET", "lost", "1"])
                    .is_ok_and(|reply| reply == Value::ok())
            };
            assert!((0..4_096).take_while(is_acknowledged).count() < 4_096);
        }
        assert!(!node.end().success());
        let log = node.log();
        assert!(log.contains("files of this node were deleted"), "{log}");
        assert!(
            !log.contains("restart to recover") && !log.contains("intact"),
            "{log}"
        );
    }
}

/// Regression: the cluster sent the lost entries again in less than a second, and nothing remained to see.
#[test]
fn a_disk_that_lost_entries_is_reported_until_the_next_start() {
    let mut cluster = Cluster::started(3);
    cluster.nodes[2].stop();
    let (data, old) = (
        cluster.nodes[2].data.clone(),
        cluster.folder.path().join("old"),
    );
    copy(&data, &old);
    for losses in ["0", "1", "0"] {
        if losses == "1" {
            fs::remove_dir_all(&data).unwrap();
            copy(&old, &data);
        }
        cluster.nodes[2].start();
        set(&cluster, 0, losses);
        check(&cluster, 2, losses);
        assert_eq!(cluster.nodes[2].status("disk_losses").unwrap(), losses);
        cluster.nodes[2].stop();
    }
}

#[test]
fn the_start_says_how_the_log_is_synced() {
    let log = stopped().nodes[0].log();
    assert!(log.contains("the log is synced with "), "{log}");
}
