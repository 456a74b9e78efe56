//! The data of every release opens whole, and the flags, commands and metrics of the latest
//! one work.
//!
//! Each folder in `data` is named after the commit that wrote it. `.ci/compat/record` adds one at a release.

#![cfg(feature = "raft-kv")]
#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test that cannot go on has failed, and looks only at what it is about"
)]

mod agreed;
mod backups;
mod breaks;
mod bytes;
mod database;
mod formation;
mod histories;
mod host_backups;
mod hosts;
mod kv;
mod lifetimes;
mod names;
mod processors;
mod program;
mod recent_writes;
mod stores;
#[path = "../support/mod.rs"]
mod support;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use raft_core::wal::{InspectedFile, WalOptions};
use raft_core::{EntryId, NodeId, Options};
use raft_threaded::{InitialMember, ServerOptions, init};

use support::{Promise, copy, free_port};

/// Small files, of which there are several, and a log that begins after its latest snapshot.
fn options(data: &Path, port: u16) -> ServerOptions {
    ServerOptions {
        node: Options {
            compact_keep_bytes: 0,
            ..Options::default()
        },
        log: WalOptions {
            segment_bytes: 4 << 10,
            ..WalOptions::default()
        },
        ..ServerOptions::new(data, SocketAddr::from(([127, 0, 0, 1], port)))
    }
}

/// Makes the data folder of a cluster of one node, and returns how its server is started.
fn begin(data: PathBuf) -> ServerOptions {
    let port = free_port();
    let options = options(&data, port);
    let address = format!("127.0.0.1:{port}");
    let node = NodeId(1);
    init(&[InitialMember {
        node,
        data,
        address,
    }])
    .unwrap();
    options
}

/// Compares everything in a data folder with its checksums, and returns how many segments there are. The log has to begin
/// behind the snapshot: else it would have everything, and nobody would notice that the snapshot cannot be read.
fn verify(data: &Path) -> usize {
    let (mut segments, mut begins_after, mut snapshot_is_needed) = (0, None, false);
    raft_threaded::inspect(data, |file| match file {
        InspectedFile::Segment(segment) => {
            assert_eq!(segment.damage, None, "{}", segment.file);
            let mut bases = segment.records.iter().filter_map(|record| record.base);
            begins_after = bases.next_back().or(begins_after);
            segments += 1;
        }
        InspectedFile::Snapshot(snapshot) => {
            assert_eq!(snapshot.damage, None, "{}", snapshot.id);
            snapshot_is_needed |= snapshot.is_needed;
        }
    })
    .unwrap();
    assert!(snapshot_is_needed && begins_after > Some(EntryId::ZERO));
    segments
}

/// A kind of data, which has a folder of its own in the data of each release.
struct Data {
    folder: &'static str,
    /// Its name in a broken promise.
    title: &'static str,
    /// The releases that could not write it yet.
    lacking: &'static [&'static str],
    write: fn(&Path),
    /// Opens a copy of the folder, because opening changes it.
    check: fn(&Path),
}

const BEFORE_9B253B3: &[&str] = &["56d1120"];
const BEFORE_951E40C: &[&str] = &["56d1120", "9b253b3"];
const BEFORE_A9A3493: &[&str] = &["56d1120", "9b253b3", "951e40c"];
const BEFORE_C518E6F: &[&str] = &["56d1120", "9b253b3", "951e40c", "a9a3493"];

const DATA: [Data; 14] = [
    Data {
        folder: "kv",
        title: "the log and the snapshots of raft-kv",
        lacking: &[],
        write: kv::write,
        check: kv::check,
    },
    Data {
        folder: "program",
        title: "the data of a program with serde types",
        lacking: &[],
        write: program::write,
        check: program::check,
    },
    Data {
        folder: "processors",
        title: "the data of named processors",
        lacking: &[],
        write: processors::write,
        check: processors::check,
    },
    Data {
        folder: "agreed",
        title: "version 1 of the commands of raft-kv",
        lacking: BEFORE_9B253B3,
        write: agreed::write,
        check: agreed::check,
    },
    Data {
        folder: "backups",
        title: "backups",
        lacking: BEFORE_9B253B3,
        write: backups::write,
        check: backups::check,
    },
    Data {
        folder: "lifetimes",
        title: "version 2 of the commands of raft-kv",
        lacking: BEFORE_951E40C,
        write: lifetimes::write,
        check: lifetimes::check,
    },
    Data {
        folder: "histories",
        title: "histories",
        lacking: BEFORE_951E40C,
        write: histories::write,
        check: histories::check,
    },
    Data {
        folder: "hosts",
        title: "the shared log and the snapshots of a host",
        lacking: BEFORE_951E40C,
        write: hosts::write,
        check: hosts::check,
    },
    Data {
        folder: "host-backups",
        title: "the folders of backup_all",
        lacking: BEFORE_A9A3493,
        write: host_backups::write,
        check: host_backups::check,
    },
    Data {
        folder: "interrupted-backup",
        title: "the clusters in the list of an interrupted backup_all",
        lacking: BEFORE_C518E6F,
        write: host_backups::write_interrupted,
        check: host_backups::check_interrupted,
    },
    Data {
        folder: "recent-writes",
        title: "version 3 of the commands of raft-kv",
        lacking: BEFORE_C518E6F,
        write: recent_writes::write,
        check: recent_writes::check,
    },
    Data {
        folder: "formation",
        title: "the records of nodes with a list of peers",
        lacking: BEFORE_C518E6F,
        write: formation::write,
        check: formation::check,
    },
    Data {
        folder: "stores",
        title: "the sessions and the cluster in a state machine's own store",
        lacking: BEFORE_C518E6F,
        write: stores::write,
        check: stores::check,
    },
    Data {
        folder: "database",
        title: "the rows of a log in a database",
        lacking: BEFORE_C518E6F,
        write: database::write,
        check: database::check,
    },
];

#[test]
fn data_written_by_every_released_version_opens_whole() {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/data");
    let mut versions = 0;
    for version in std::fs::read_dir(all).unwrap() {
        let version = version.unwrap();
        let name = version.file_name().into_string().unwrap();
        for data in DATA.iter().filter(|data| !data.lacking.contains(&&*name)) {
            let _promise = Promise(format!(
                "the data of release {name} opens whole in every later version: {}. This change \
                 needs a migration, or must keep the bytes.",
                data.title
            ));
            let folder = tempfile::tempdir().unwrap();
            copy(&version.path().join(data.folder), folder.path());
            (data.check)(folder.path());
        }
        versions += 1;
    }
    assert!(versions > 0, "no data of any released version");
}

/// Writes the data of the next release. It is kept if `RAFT_DATA` names a folder.
#[test]
fn data_written_by_this_version_opens_whole() {
    for data in DATA {
        let folder = tempfile::tempdir().unwrap();
        let written = folder.path().join(data.folder);
        (data.write)(&written);
        if let Some(kept) = std::env::var_os("RAFT_DATA") {
            copy(&written, &Path::new(&kept).join(data.folder));
        }
        (data.check)(&written);
    }
}
