//! Data is private by default, and the start says what is open.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use raft_core::NodeId;
use raft_threaded::init_joiner;

use crate::support::{Authority, Cluster, check, done, set, wait_for_log};

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

/// Checks that only the owner has access to a file, or to a folder and all in it.
pub(crate) fn check_private(path: &Path) {
    let expected = if path.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(mode(path), expected, "{}", path.display());
    for entry in fs::read_dir(path).into_iter().flatten() {
        check_private(&entry.unwrap().path());
    }
}

/// Regression: every user of the machine could read the log and the snapshots.
#[test]
fn every_command_creates_private_files_and_folders() {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "key");
    let joiner = cluster.add_joiner();
    let (to, place) = (cluster.nodes[0].to(), cluster.nodes[joiner].place());
    let folder = cluster.folder.path().to_path_buf();
    let path = |name: &str| folder.join(name).display().to_string();
    done(&["backup", "--to", &to, &path("backup")]);
    done(&["record", "--to", &to, &path("recording")]);
    done(&["attach", "--to", &to, &place]);
    check(&cluster, joiner, "key");
    for node in &mut cluster.nodes {
        node.stop();
        assert!(!node.log().contains("chmod"), "{}", node.log());
    }
    let (old, new) = (path("node-1"), path("salvaged"));
    done(&["restore", "--data", &path("a/b"), &place, &path("backup")]);
    done(&["wal", "salvage", "--id=1", "--to", &new, &old]);
    done(&["solo", "--data", &new, "--force"]);
    for name in ["node-1", "node-2", "backup", "recording", "a", "salvaged"] {
        check_private(&folder.join(name));
    }
}

#[test]
fn a_folder_that_others_can_read_gets_a_warning_and_keeps_its_mode() {
    let mut cluster = Cluster::new(1);
    let data = cluster.nodes[0].data.clone();
    fs::set_permissions(&data, Permissions::from_mode(0o750)).unwrap();
    cluster.start_all();
    wait_for_log(&cluster, 0, &format!("chmod 700 '{}'", data.display()));
    assert_eq!(mode(&data), 0o750);
}

#[test]
fn links_at_temporary_names_are_not_followed() {
    let mut cluster = Cluster::new(1);
    let folder = cluster.folder.path().to_path_buf();
    let other = folder.join("other");
    fs::write(&other, "kept").unwrap();
    fs::set_permissions(&other, Permissions::from_mode(0o600)).unwrap();
    let [soft, hard, locked] = ["soft", "hard", "locked"].map(|name| folder.join(name));
    for data in [&soft, &hard, &locked] {
        fs::create_dir(data).unwrap();
    }
    symlink(&other, soft.join("fresh")).unwrap();
    init_joiner(NodeId(2), &soft).unwrap();
    fs::hard_link(&other, hard.join("fresh")).unwrap();
    init_joiner(NodeId(2), &hard).unwrap();
    symlink(folder.join("missing"), locked.join("lock")).unwrap();
    init_joiner(NodeId(2), &locked).unwrap_err();
    assert!(!folder.join("missing").exists());

    symlink(&other, cluster.nodes[0].data.join("spare")).unwrap();
    cluster.start_all();
    set(&cluster, 0, "key");
    assert!(fs::read(&other).unwrap() == b"kept");
}

/// Regression: a node with a password let any cluster attach it, and did not say so.
#[test]
fn a_password_without_tls_warns_of_the_peer_port() {
    for (has_password, has_tls) in [(true, false), (true, true), (false, false)] {
        let mut cluster = Cluster::new(1);
        let (folder, node) = (cluster.folder.path(), &mut cluster.nodes[0]);
        if has_tls {
            Authority::new(folder, "ca").equip(node, 1);
        }
        if has_password {
            let file = folder.join("password");
            fs::write(&file, "sesame").unwrap();
            let flag = format!("--require-pass-file={}", file.display());
            node.flags.push(flag);
        }
        node.start();
        wait_for_log(&cluster, 0, "serving");
        let said = cluster.nodes[0].log();
        let warns = |line: &str| line.contains("WARN") && line.contains("protect the peer port");
        assert_eq!(said.lines().any(warns), has_password && !has_tls, "{said}");
    }
}

/// Regression: the first file stayed, so the corrected command failed too.
#[test]
fn a_wrong_name_for_one_secret_leaves_none() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name).display().to_string();
    let [secret, password, misplaced] = ["secret", "password", "missing/password"].map(path);
    crate::support::refused(&["secret", &secret, &misplaced]);
    done(&["secret", &secret, &password]);
    crate::support::refused(&["secret", &secret, &password]);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
}
