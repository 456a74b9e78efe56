//! `raft-kv wal verify` accepts the data folders of hosts.
//!
//! `raft-threaded` records that data, and each `data/*/hosts` is a link to its folder.

use std::fs;
use std::path::Path;

use super::hosts::{self, HOSTS};
use super::releases::BEFORE_951E40C;
use super::support::{copy, done};

fn verify(folder: &Path) {
    for host in HOSTS {
        let data = folder.join(format!("host-{host}"));
        done(&["wal", "verify", data.to_str().unwrap()]);
    }
}

#[test]
fn the_hosts_of_every_released_version_pass_verification() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/data");
    for release in fs::read_dir(releases).unwrap() {
        let release = release.unwrap();
        if !BEFORE_951E40C.contains(&release.file_name().to_str().unwrap()) {
            let folder = tempfile::tempdir().unwrap();
            copy(&release.path().join("hosts"), folder.path());
            verify(folder.path());
        }
    }
}

#[test]
fn the_hosts_of_this_version_pass_verification() {
    let folder = tempfile::tempdir().unwrap();
    let written = folder.path().join("hosts");
    hosts::write(&written);
    verify(&written);
}
