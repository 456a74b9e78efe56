//! Commands that work on the data folder of a stopped node.

use crate::support::{Cluster, done, newest_segment, refused, set};

/// Regression: a log records the commit index only occasionally. The command reported all entries after the last record
/// as possibly uncommitted: thirty thousand, of which only eight were.
#[test]
fn solo_on_a_stopped_node_warns_of_uncommitted_entries() {
    let mut cluster = Cluster::started(3);
    for key in ["a", "b", "c"] {
        set(&cluster, 0, key);
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    let data = cluster.nodes[0].data.display().to_string();
    let said = done(&["solo", "--data", &data, "--force"]);
    assert!(
        said.contains("were kept; some of the last ones may never have been committed")
            && said.contains("records the commit index only occasionally"),
        "{said}"
    );
}

#[test]
fn solo_on_the_only_voter_warns_of_no_uncommitted_entries() {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    cluster.nodes[0].kill();
    let data = cluster.nodes[0].data.display().to_string();
    let said = done(&["solo", "--data", &data]);
    let address = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    let expected = format!(
        "the node is a cluster of its own now\nnew nodes will reach it at {address}; once it runs, \
         `raft-kv move` changes that\n"
    );
    assert_eq!(said, expected);
}

/// A start reads only part of the log, so operators need a command that verifies all of it.
#[test]
fn logs_of_stopped_nodes_can_be_verified_and_dumped() {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    let data = cluster.nodes[0].data.display().to_string();
    let said = refused(&["wal", "verify", &data]);
    assert!(said.contains("in use"), "{said}");
    cluster.nodes[0].stop();
    let said = done(&["wal", "verify", &data]);
    assert!(said.lines().all(|line| line.ends_with("whole")), "{said}");
    let said = done(&["wal", "dump", "--entries", &data]);
    assert!(
        said.contains("command, ") && said.contains("vote for node 1"),
        "{said}"
    );
    let segment = newest_segment(&cluster.nodes[0].data);
    let mut bytes = std::fs::read(&segment).unwrap();
    // This byte is in the first record.
    bytes[150] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let said = refused(&["wal", "verify", &data]);
    assert!(said.contains("must not vote"), "{said}");
}

#[test]
fn the_log_of_a_host_can_be_verified_and_dumped() {
    use raft_core::groups::ReplicaId;
    use raft_core::wal::{SharedTask, SharedWal, SharedWalOptions};
    use raft_core::{
        ClusterId, Configuration, GroupId, Identity, Member, NodeId, Restored, StorageId,
    };

    let folder = tempfile::tempdir().unwrap();
    let (node, group, store, cluster) = (NodeId(1), GroupId(7), StorageId(5), ClusterId(3));
    let mut disk = raft_threaded::FileDisk::open(folder.path()).unwrap();
    SharedWal::create(&mut disk, node, cluster).unwrap();
    let (mut wal, _) = SharedWal::recover(disk, SharedWalOptions::default()).unwrap();
    let identity = Identity {
        group,
        cluster,
        member: Member { node, store },
    };
    let restored = Box::new(Restored::new(identity, Configuration::default()));
    let boot = wal.boot();
    wal.push(ReplicaId { group, store, boot }, SharedTask::Open(restored));
    wal.close().unwrap();
    let data = folder.path().display().to_string();
    let said = done(&["wal", "dump", &data]);
    assert!(said.contains("open     group 7: cluster"), "{said}");
    done(&["wal", "verify", &data]);
    let segment = newest_segment(folder.path());
    let mut bytes = std::fs::read(&segment).unwrap();
    // This byte is in the first record.
    bytes[150] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let said = refused(&["wal", "verify", &data]);
    assert!(said.contains("damaged"), "{said}");
}
