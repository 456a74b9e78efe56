//! A host that cannot read an old segment, or has lost a snapshot.

use std::fs;
use std::path::{Path, PathBuf};

use raft_core::GroupId;
use raft_core::replica::Described;
use raft_threaded::ClientError;

use super::Hosts;
use crate::support::eventually;

fn newest_segment(data: &Path) -> PathBuf {
    let files = fs::read_dir(data)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let segments = files.filter(|file| file.extension().is_some_and(|ending| ending == "wal"));
    segments.max().unwrap()
}

/// Regression: cleaning dropped the error and tried for ever. The writes of all groups hung, with "the disk stalls".
#[test]
fn a_segment_that_cannot_be_opened_stops_the_host_with_its_name() {
    let mut hosts = Hosts::new(1);
    let options = hosts.options.get_mut(&1).unwrap();
    options.log.segment_bytes = 64 << 10;
    options.log.log_bytes_max = 256 << 10;
    let data = options.data.clone();
    let mut hosts = hosts.with_groups(2);
    hosts.add(1, 0, 1);
    let old = newest_segment(&data);
    while newest_segment(&data) == old {
        hosts.add(1, 1, 1);
    }
    fs::remove_file(&old).unwrap();
    fs::create_dir(&old).unwrap();
    let host = hosts.running.remove(&1).unwrap();
    let client = host.client(GroupId(1)).unwrap();
    eventually("the host stops", || {
        matches!(client.propose(Described(1)), Err(ClientError::Stopped)).then_some(())
    });
    // Regression: clients learned of the stop before the host reported it.
    assert!(host.is_stopped());
    let said = host.shutdown().unwrap_err().to_string();
    let name = old.file_name().unwrap().to_str().unwrap();
    assert!(said.contains(name), "{said}");
}

/// Regression: only the next start noticed, and could not run the replica.
#[test]
fn a_deleted_snapshot_is_replaced() {
    let mut hosts = Hosts::new(1).with_groups(1);
    hosts.add(1, 0, 2);
    let backup = hosts.folder.path().join("backup");
    hosts.client(1, 0).backup(&backup).unwrap();
    // The log of a restored group begins after its snapshot.
    hosts.host(1).restore(GroupId(1), &backup).unwrap();
    assert_eq!(hosts.sum(1, 1), 2);
    let folder = hosts.options[&1].data.join("snapshots/1");
    let snapshot = || {
        let mut files = fs::read_dir(&folder)
            .unwrap()
            .flatten()
            .map(|entry| entry.path());
        files.find(|file| file.extension().is_some_and(|ending| ending == "snap"))
    };
    fs::remove_file(snapshot().unwrap()).unwrap();
    eventually("a new snapshot", snapshot);
    assert_eq!(hosts.add(1, 1, 1), 3);
    hosts.stop(1);
    hosts.start(1);
    assert_eq!(hosts.sum(1, 1), 3);
}
