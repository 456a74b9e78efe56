//! Backups of running nodes, and new clusters made from them.

use std::net::Ipv4Addr;
use std::path::Path;

use crate::support::{
    Cluster, Counter, add, ask, check, done, eventually, free_port, has_only_mark, refused, run,
    set, shown, sum, times_out,
};
use raft_core::NodeId;
use raft_threaded::{InitialMember, Server, ServerOptions, StorageError, init, restore_backup};

#[test]
fn a_new_cluster_from_a_backup_has_every_earlier_write() {
    let mut cluster = Cluster::started(3);
    let (file, new) = (
        cluster.folder.path().join("monday"),
        cluster.folder.path().join("new"),
    );
    let (backup, data) = (
        file.display().to_string(),
        format!("--data={}", new.display()),
    );
    set(&cluster, 0, "early");
    let follower = (cluster.wait_for_leader() + 1) % 3;
    let to = cluster.nodes[follower].to();
    let said = done(&["backup", "--to", &to, &backup]);
    assert!(said.contains("has everything up to entry"), "{said}");
    assert!(!said.contains("missing"), "{said}");
    set(&cluster, 0, "late");

    let said = refused(&["backup", "--to", &to, &backup]);
    assert!(said.contains("the file exists"), "{said}");

    // The other two nodes remain a cluster, which still has the third one's address.
    cluster.nodes[2].stop();
    let place = cluster.nodes[2].place();
    let said = done(&["restore", &data, &place, &backup]);
    assert!(said.contains("in the new cluster"), "{said}");
    let said = refused(&["restore", &data, &place, &backup]);
    assert!(said.contains("new"), "{said}");
    cluster.nodes[2].data = new;
    cluster.nodes[2].start();
    check(&cluster, 2, "early");
    let late = ask(&cluster, 2, &["EXISTS", "late"], Some);
    assert_eq!(shown(&late), "(integer) 0");

    let joiner = cluster.add_joiner();
    let (to, place) = (cluster.nodes[2].to(), cluster.nodes[joiner].place());
    done(&["attach", "--to", &to, &place]);
    check(&cluster, joiner, "early");
    set(&cluster, 0, "the old cluster writes");
}

/// Checks that a node gives a backup only with `--stale`.
fn check_only_stale(cluster: &Cluster, node: usize) {
    let (to, path) = (cluster.nodes[node].to(), cluster.folder.path().join("b"));
    let file = path.to_str().unwrap();
    let ran = times_out(&["backup", "--to", &to, file], "--stale");
    assert_eq!(ran.code, Some(1), "{}{}", ran.out, ran.err);
    assert!(!path.exists(), "{}", ran.err);

    let said = done(&["backup", "--stale", "--to", &to, file]);
    assert!(said.contains("may be missing"), "{said}");
    let saved = std::fs::read(&path).unwrap();
    assert!(!run(&["backup", "--timeout=1", "--to", &to, file]).success);
    assert_eq!(std::fs::read(&path).unwrap(), saved);
    let said = done(&["backup", "--verify", file]);
    assert!(said.contains("is intact, and has 1 key:"), "{said}");
}

/// Regression: the backups of a detached node lacked all later writes, and the exit code was 0.
#[test]
fn a_detached_node_gives_only_a_stale_backup() {
    let cluster = Cluster::started(3);
    set(&cluster, 2, "early");
    done(&["detach", "--to", &cluster.nodes[0].to(), "3"]);
    eventually("the node to know that it was removed", || {
        (cluster.nodes[2].status("standing")? == "removed").then_some(())
    });
    set(&cluster, 0, "late");
    check_only_stale(&cluster, 2);
}

#[test]
fn a_node_without_a_majority_gives_only_a_stale_backup() {
    let mut cluster = Cluster::started(2);
    let leader = cluster.wait_for_leader();
    set(&cluster, leader, "early");
    cluster.nodes[1 - leader].kill();
    check_only_stale(&cluster, leader);
}

#[test]
fn a_backup_whose_snapshot_is_removed_goes_on_without_one() {
    let cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    let to = cluster.nodes[0].to();
    done(&["snapshot", "--to", &to]);
    // The node takes no other snapshot before it has noticed the loss.
    for entry in std::fs::read_dir(&cluster.nodes[0].data).unwrap() {
        let file = entry.unwrap().path();
        if file
            .extension()
            .is_some_and(|extension| extension == "snap")
        {
            std::fs::remove_file(file).unwrap();
        }
    }
    let path = cluster.folder.path().join("b");
    let file = path.to_str().unwrap();
    done(&["backup", "--to", &to, file]);
    assert!(done(&["backup", "--verify", file]).contains("has 1 key"));
}

#[test]
fn a_damaged_backup_fails_its_verification() {
    let cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    let (to, path) = (cluster.nodes[0].to(), cluster.folder.path().join("b"));
    let file = path.to_str().unwrap();
    refused(&["backup", "--verify", file]);
    done(&["backup", "--to", &to, file]);
    done(&["backup", "--verify", file]);
    assert_eq!(
        run(&["backup", "--verify", "--to", &to, file]).code,
        Some(2)
    );

    let whole = std::fs::read(&path).unwrap();
    let mut damaged = vec![Vec::new(), whole[..whole.len() - 1].to_vec()];
    for place in [0, whole.len() / 2, whole.len() - 1] {
        let mut bytes = whole.clone();
        bytes[place] ^= 1;
        damaged.push(bytes);
    }
    for bytes in damaged {
        std::fs::write(&path, bytes).unwrap();
        refused(&["backup", "--verify", file]);
    }
}

#[test]
fn an_embedding_program_can_back_up_and_restore_its_state() {
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (folder.path().join("old"), folder.path().join("new"));
    let seat = |data: &Path| InitialMember {
        node: NodeId(1),
        data: data.to_path_buf(),
        address: "127.0.0.1:7101".to_string(),
    };
    init(&[seat(&old)]).unwrap();
    let start = |data: &Path| {
        let listen = (Ipv4Addr::LOCALHOST, free_port()).into();
        Server::start(ServerOptions::new(data, listen), Counter::default()).unwrap()
    };
    let server = start(&old);
    let client = server.client();
    add(&client, 7);
    let file = folder.path().join("backup");
    client.backup(&file).unwrap();
    add(&client, 1);
    assert!(matches!(
        client.backup(&file),
        Err(StorageError::File { .. })
    ));

    let bytes = std::fs::read(&file).unwrap();
    let damaged = folder.path().join("damaged");
    std::fs::write(&damaged, &bytes[..bytes.len() - 1]).unwrap();
    let node = (NodeId(4), "127.0.0.1:7104");
    let refused = restore_backup(&damaged, node, &new);
    assert!(
        matches!(refused, Err(StorageError::Snapshot(_))),
        "{refused:?}"
    );
    std::fs::write(&damaged, "This is a letter, and was never a backup.").unwrap();
    let said = restore_backup(&damaged, node, &new)
        .unwrap_err()
        .to_string();
    assert!(said.contains("expected a snapshot, which begins"), "{said}");
    assert!(has_only_mark(&new));

    // The checksums are right, and the state is not that of `raft-kv`.
    crate::support::refused(&["backup", "--verify", file.to_str().unwrap()]);

    restore_backup(&file, node, &new).unwrap();
    let restored = start(&new);
    assert_eq!(sum(&restored.client()), (7, 1));

    // `raft-kv` finds no lifetimes in it, and changes nothing.
    let other = folder.path().join("other");
    done(&[
        "restore",
        "--data",
        other.to_str().unwrap(),
        "4=127.0.0.1:7104",
        file.to_str().unwrap(),
    ]);
    assert_eq!(sum(&start(&other).client()), (7, 1));
}
