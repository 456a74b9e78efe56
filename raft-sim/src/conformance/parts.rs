//! The optional parts of the contract, and the options that lead to them.

use raft_core::{Options, Span};

use crate::workload::Draw;

/// A part of the contract that a runtime may leave out. See [`Runtime::parts`](super::Runtime::parts).
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Part {
    /// Snapshots are taken, and restored after a start.
    Snapshots,
    /// The log is compacted, and a node that is behind installs a snapshot. Needs `Snapshots`. A driver without a replica
    /// can transfer it with `Body::FetchSnapshot` and `Body::SnapshotChunk`.
    Compaction,
    /// The membership changes, and a start restores the configurations.
    Membership,
    /// A node without a cluster joins one, a node becomes a cluster of one, and a start restores the new identity. Needs
    /// `Snapshots` and their transfer.
    Joining,
    /// A reset erases the store, and gives it a new id.
    Wipe,
    /// Entries that are not in memory are read from the log.
    LogReads,
    /// A start restores the lease promise.
    LeasePromises,
}

impl Part {
    /// All parts.
    pub const ALL: &[Self] = &[
        Self::Snapshots,
        Self::Compaction,
        Self::Membership,
        Self::Joining,
        Self::Wipe,
        Self::LogReads,
        Self::LeasePromises,
    ];
}

/// Returns options with which a short run reaches the parts.
pub(super) fn options(parts: &[Part], draw: &mut Draw) -> Options {
    let mut options = Options::default();
    options.append_bytes_max = draw.pick(&[300, options.append_bytes_max]);
    options.apply_bytes_max = draw.pick(&[300, options.apply_bytes_max]);
    for part in parts {
        match part {
            Part::Snapshots => options.snapshot_chunk_bytes = 256,
            Part::Compaction => options.compact_keep_bytes = 0,
            Part::LogReads => options.tail_bytes_max = draw.pick(&[0, 0, 300]),
            // A storage that rounds the promise changes this value.
            Part::LeasePromises => options.lease_promise = Span(200_000_123),
            Part::Membership | Part::Joining | Part::Wipe => {}
        }
    }
    options
}
