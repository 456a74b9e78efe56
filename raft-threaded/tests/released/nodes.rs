//! Nodes that write and open the data of releases.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use raft_core::wal::{InspectedFile, WalOptions};
use raft_core::{EntryId, NodeId, Options};
use raft_threaded::{InitialMember, ServerOptions, init};

use super::support::free_port;

/// Small files, of which there are several, and a log that begins after its latest snapshot.
pub(super) fn options(data: &Path, port: u16) -> ServerOptions {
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
pub(super) fn begin(data: PathBuf) -> ServerOptions {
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
pub(super) fn verify(data: &Path) -> usize {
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
