//! `raft-kv wal verify` on the data folder of a host.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use raft_core::replica::Serde;
use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::{Force, Host, HostOptions, init_host};

use crate::support::{Counter, PATIENCE, done, free_port, newest_segment, refused};

const HOST: NodeId = NodeId(1);

fn start(data: &Path) -> Host<Counter> {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut options = HostOptions::new(data, address, [(HOST, address.to_string())]);
    options.log.segment_bytes = 64 << 10;
    Host::start(options, |_| Some(Counter::default())).unwrap()
}

/// Creates a group, and writes to it.
fn create(host: &Host<Counter>, group: GroupId) {
    host.create(group, &[HOST]).unwrap();
    let client = host.client(group).unwrap().with_timeout(PATIENCE);
    client.propose(Serde(2)).unwrap();
}

/// Creates the data folder of a host with a group, and starts the host.
fn new_host(data: &Path, group: GroupId) -> Host<Counter> {
    init_host(HOST, ClusterId(7), data).unwrap();
    let host = start(data);
    create(&host, group);
    host
}

#[test]
fn verify_finds_a_damaged_snapshot_of_a_group() {
    let folder = tempfile::tempdir().unwrap();
    let (data, backup) = (folder.path().join("host"), folder.path().join("backup"));
    let host = new_host(&data, GroupId(0));
    host.client(GroupId(0)).unwrap().backup(&backup).unwrap();
    // The log of a restored group begins after its snapshot.
    host.restore(GroupId(1), &backup).unwrap();
    host.shutdown().unwrap();
    let verify = ["wal", "verify", data.to_str().unwrap()];
    assert!(done(&verify).contains("group 1: snapshot"));

    let mut files = fs::read_dir(data.join("snapshots/1")).unwrap();
    let snapshot = files.next().unwrap().unwrap().path();
    let mut bytes = fs::read(&snapshot).unwrap();
    bytes[20] ^= 1;
    fs::write(snapshot, bytes).unwrap();
    assert!(refused(&verify).contains("may need: 1"));
}

#[test]
fn verify_asks_for_the_newest_segment_of_a_host_and_advises_no_salvage() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("host");
    // Group 0 stays, and keeps the first segment in use.
    let host = new_host(&data, GroupId(0));
    create(&host, GroupId(1));
    host.shutdown().unwrap();
    // A start begins a new segment, which alone has these changes.
    let host = start(&data);
    host.delete(GroupId(1), Force::Yes).unwrap();
    create(&host, GroupId(2));
    host.client(GroupId(2)).unwrap().snapshot().unwrap();
    host.shutdown().unwrap();

    let segment = newest_segment(&data);
    fs::remove_file(&segment).unwrap();
    let said = refused(&["wal", "verify", data.to_str().unwrap()]);
    let name = segment.file_name().unwrap().to_str().unwrap();
    assert!(
        said.contains(name) && said.contains("put it back"),
        "{said}"
    );
    assert!(!said.contains("salvage"), "{said}");
}
