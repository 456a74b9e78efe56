//! The lock of a `FileDisk`, when an operator deletes, replaces or moves things.

use std::fs;

use raft_core::wal::{Disk, DiskError};
use raft_threaded::FileDisk;

use crate::support::lock_as_other_machine;

#[test]
fn no_sync_succeeds_after_another_machine_has_opened_the_log() {
    for has_ended in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut disk = FileDisk::open(folder.path()).unwrap();
        fs::remove_file(folder.path().join("lock")).unwrap();
        let file = disk.create("spare").unwrap();
        disk.rename("spare", "01.wal").unwrap();
        disk.sync(&file).unwrap();

        let other = lock_as_other_machine(folder.path()).unwrap();
        if has_ended {
            fs::write(folder.path().join("02.wal"), "").unwrap();
            other.unlock().unwrap();
        }
        let said = disk.sync(&file).unwrap_err().to_string();
        assert!(said.contains("another process has opened"), "{said}");
        other.unlock().unwrap();
        disk.sync(&file).unwrap_err();
        disk.rename("01.wal", "02.wal").unwrap_err();
    }
}

#[test]
fn the_files_of_a_folder_that_has_taken_the_place_are_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let [data, moved] = ["data", "moved"].map(|name| folder.path().join(name));
    fs::create_dir(&data).unwrap();
    let mut disk = FileDisk::open(&data).unwrap();
    fs::rename(&data, &moved).unwrap();
    fs::create_dir(&data).unwrap();
    fs::hard_link(moved.join("lock"), data.join("lock")).unwrap();
    fs::write(data.join("spare"), "other").unwrap();
    for result in [
        disk.open("spare").map(drop),
        disk.create("spare").map(drop),
        disk.rename("spare", "01.wal"),
        disk.remove("spare"),
    ] {
        assert!(matches!(result, Err(DiskError::NotFound { .. })));
    }
    assert_eq!(fs::read(data.join("spare")).unwrap(), b"other");
}
