//! A start removes only what is known to be left over, and notices a log that has lost its end.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::replica::{Outbox, Simple};
use raft_core::{GroupId, NodeId};
use raft_threaded::{Force, Host};

use super::{Hosts, Sum};
use crate::support::{copy, log};

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// Returns the last file in a folder whose name has this part.
fn last_file(folder: &Path, part: &str) -> PathBuf {
    let mut names = names(folder).into_iter();
    folder.join(names.rfind(|name| name.contains(part)).unwrap())
}

impl Hosts {
    fn data(&self) -> PathBuf {
        self.options[&1].data.clone()
    }

    fn snapshots(&self) -> PathBuf {
        self.data().join("snapshots")
    }

    fn create_with_snapshot(&self, group: u64, sum: u64) {
        self.host(1).create(GroupId(group), &[NodeId(1)]).unwrap();
        self.add(1, group, sum);
        self.client(1, group).snapshot().unwrap();
    }

    fn restart(&mut self) {
        self.stop(1);
        self.start(1);
    }

    fn start_error(&self) -> String {
        let started = Host::<Simple<Sum>>::start(self.options[&1].clone(), |_| None);
        started.unwrap_err().to_string()
    }
}

/// Returns a stopped host whose newest segment alone has group 2, and the deletion of group 1.
fn host_with_a_late_group() -> Hosts {
    let mut hosts = Hosts::new(1).with_groups(2);
    hosts.restart();
    hosts.host(1).delete(GroupId(1), Force::Yes).unwrap();
    hosts.create_with_snapshot(2, 7);
    hosts.stop(1);
    hosts
}

/// Returns a running host that has the snapshot of group 2, but not its store. Its folder had no witness, as those of earlier
/// releases.
fn host_with_unknown_snapshots() -> Hosts {
    let mut hosts = host_with_a_late_group();
    fs::remove_file(last_file(&hosts.data(), ".wal")).unwrap();
    fs::remove_file(last_file(&hosts.data(), "newest-")).unwrap();
    hosts.start(1);
    hosts
}

/// Regression: the host started, revived a deleted replica, and removed the only copy of a group.
#[test]
fn a_start_without_the_newest_segment_is_refused_until_it_is_back() {
    let mut hosts = host_with_a_late_group();
    let segment = last_file(&hosts.data(), ".wal");
    let away = hosts.folder.path().join("away");
    fs::rename(&segment, &away).unwrap();
    let said = hosts.start_error();
    let name = segment.file_name().unwrap().to_str().unwrap();
    assert!(
        said.contains(name) && said.contains("put it back"),
        "{said}"
    );
    assert!(!said.contains("salvage"), "{said}");
    fs::rename(&away, &segment).unwrap();
    hosts.start(1);
    assert_eq!(hosts.sum(1, 2), 7);
    assert!(hosts.host(1).client(GroupId(1)).is_err());
}

#[test]
fn a_host_that_has_lost_all_segments_is_not_advised_to_begin_again() {
    let hosts = host_with_a_late_group();
    for name in names(&hosts.data())
        .iter()
        .filter(|name| name.ends_with(".wal"))
    {
        fs::remove_file(hosts.data().join(name)).unwrap();
    }
    let said = hosts.start_error();
    assert!(said.contains("put the files back"), "{said}");
}

#[test]
fn unknown_snapshots_are_kept_and_their_group_can_be_restored_from_them() {
    log();
    let hosts = host_with_unknown_snapshots();
    assert!(log().contains("replicas that the log does not know"));
    let snapshot = last_file(&hosts.snapshots().join("2"), ".snap");
    let backup = hosts.folder.path().join("backup");
    fs::copy(snapshot, &backup).unwrap();
    // A restore that fails removes only its own files.
    let missing = hosts.folder.path().join("missing");
    hosts.host(1).restore(GroupId(2), &missing).unwrap_err();
    assert_eq!(names(&hosts.snapshots()), ["2.unknown-1"]);
    hosts.host(1).restore(GroupId(2), &backup).unwrap();
    assert_eq!(hosts.sum(1, 2), 7);
    assert_eq!(names(&hosts.snapshots()), ["2", "2.unknown-1"]);
}

#[test]
fn a_new_store_neither_uses_nor_removes_unknown_snapshots() {
    let mut hosts = host_with_unknown_snapshots();
    let unknown = names(&hosts.snapshots().join("2"));
    // The first name for them is taken.
    copy(
        &hosts.snapshots().join("2"),
        &hosts.snapshots().join("2.unknown-1"),
    );
    hosts.create_with_snapshot(2, 1);
    hosts.restart();
    assert_eq!(hosts.sum(1, 2), 1);
    hosts.host(1).delete(GroupId(2), Force::Yes).unwrap();
    hosts.restart();
    assert_eq!(names(&hosts.snapshots()), ["2.unknown-1", "2.unknown-2"]);
    assert_eq!(names(&hosts.snapshots().join("2.unknown-2")), unknown);
}

#[test]
fn a_start_removes_the_snapshot_of_an_interrupted_restore() {
    let mut hosts = Hosts::new(1).with_groups(0);
    hosts.create_with_snapshot(0, 7);
    hosts.stop(1);
    let (from, crashed) = (hosts.snapshots(), hosts.folder.path().join("crashed"));
    // The program is asked for a machine after the snapshot is written, and before the log has the store.
    let to = crashed.clone();
    let machine = move |group| {
        if group == GroupId(1) {
            copy(&from, &to);
            return None;
        }
        Some(Simple(Sum(0, Outbox::default(), Arc::default())))
    };
    let host = Host::start(hosts.options[&1].clone(), machine).unwrap();
    let backup = last_file(&hosts.snapshots().join("0"), ".snap");
    host.restore(GroupId(1), &backup).unwrap_err();
    host.shutdown().unwrap();
    assert_eq!(names(&hosts.snapshots()), ["0"]);

    copy(&crashed, &hosts.snapshots());
    assert!(last_file(&hosts.snapshots().join("1"), ".snap").exists());
    hosts.start(1);
    assert_eq!(names(&hosts.snapshots()), ["0"]);
}

#[test]
fn a_start_completes_a_deletion_only_if_the_log_has_it() {
    let mut hosts = Hosts::new(1).with_groups(0);
    (0..2).for_each(|group| hosts.create_with_snapshot(group, 7));
    // The removal of the folder fails, because a file has taken its place.
    let (folder, away) = (
        hosts.snapshots().join("1"),
        hosts.folder.path().join("away"),
    );
    fs::rename(&folder, &away).unwrap();
    fs::write(&folder, "").unwrap();
    hosts.host(1).delete(GroupId(1), Force::Yes).unwrap();
    hosts.stop(1);
    fs::remove_file(&folder).unwrap();
    fs::rename(&away, &folder).unwrap();
    // The deletion of group 0 has got no further than its mark.
    fs::write(hosts.snapshots().join("0.leftover"), "").unwrap();
    hosts.start(1);
    assert_eq!(names(&hosts.snapshots()), ["0"]);
    assert_eq!(hosts.sum(1, 0), 7);
}

#[test]
fn a_replica_is_deleted_even_if_its_mark_cannot_be_created() {
    let hosts = Hosts::new(1).with_groups(0);
    hosts.create_with_snapshot(0, 7);
    // A stand-in for a disk without space for a name.
    fs::create_dir(hosts.snapshots().join("0.leftover")).unwrap();
    hosts.host(1).delete(GroupId(0), Force::Yes).unwrap();
    assert!(!hosts.snapshots().join("0").exists());
}
