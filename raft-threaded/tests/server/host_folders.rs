//! The data folder of a host: its lock, and a file system without inodes.

#![cfg(feature = "tls")]

use std::fs;

use raft_threaded::{StartError, inspect_host};

use crate::host_remote::fixture::{init_single_host, start_single_host};
use crate::support::{FEW_INODES, NO_INODES, eventually, own_file_system, take_inodes};

#[test]
fn the_folder_of_a_host_stays_locked_without_its_lock_file() {
    let folder = tempfile::tempdir().unwrap();
    let options = init_single_host(folder.path());
    let _host = start_single_host(&options).unwrap();
    let lock = options.data.join("lock");
    fs::remove_file(&lock).unwrap();
    for refused in [
        start_single_host(&options).map(drop),
        inspect_host(&options.data, drop),
    ] {
        assert!(matches!(refused, Err(StartError::InUse { .. })));
    }
    assert!(!lock.exists());
}

#[test]
fn a_host_without_inodes_says_so_at_its_start_and_in_its_status() {
    let Some(mounted) = own_file_system(FEW_INODES) else {
        return;
    };
    let options = init_single_host(&mounted);
    let others = take_inodes(&mounted);
    let said = start_single_host(&options)
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(said.contains(NO_INODES), "{said}");

    fs::remove_dir_all(others).unwrap();
    let host = start_single_host(&options).unwrap();
    take_inodes(&mounted);
    let limit = eventually("the limit", || host.status()?.disk_limit);
    assert!(limit.contains(NO_INODES), "{limit}");
}
