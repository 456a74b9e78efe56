//! Released versions: every later one opens their data whole, and knows their names of flags, metrics and commands.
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
mod bytes;
mod kv;
mod names;
mod processors;
mod program;
#[path = "../support/mod.rs"]
mod support;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use raft_core::wal::{InspectedFile, WalOptions};
use raft_core::{EntryId, NodeId, Options};
use raft_threaded::{Seat, ServerOptions, init};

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
    init(&[Seat {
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

/// Opens all folders of one version, which are copies: opening them changes them.
fn check(folder: &Path) {
    bytes::check(&folder.join("kv"));
    kv::check(&folder.join("kv"));
    program::check(&folder.join("program"));
    processors::check(&folder.join("processors"));
    // The first release had neither agreements nor backups.
    if !folder.ends_with("56d1120") {
        bytes::check(&folder.join("agreed"));
        agreed::check(&folder.join("agreed"));
        backups::check(&folder.join("backups"));
    }
}

#[test]
fn data_written_by_every_released_version_opens_whole() {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/data");
    let mut versions = 0;
    for version in std::fs::read_dir(data).unwrap() {
        let version = version.unwrap();
        let name = version.file_name().into_string().unwrap();
        let _promise = Promise(format!(
            "data written by the released version ({name}) opens whole in every later version, and later versions write \
             what {name} can read. This change needs a migration, or must keep the bytes."
        ));
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join(name);
        copy(&version.path(), &folder);
        check(&folder);
        versions += 1;
    }
    assert!(versions > 0, "no data of any released version");
}

/// What the next release is to write; it stays in the folder that `RAFT_DATA` names.
#[test]
fn data_written_by_this_version_opens_whole() {
    let folder = tempfile::tempdir().unwrap();
    let written = folder.path().join("written");
    kv::write(&written.join("kv"));
    program::write(&written.join("program"));
    processors::write(&written.join("processors"));
    agreed::write(&written.join("agreed"));
    backups::write(&written.join("backups"));
    if let Some(data) = std::env::var_os("RAFT_DATA") {
        copy(&written, Path::new(&data));
    }
    check(&written);
}
