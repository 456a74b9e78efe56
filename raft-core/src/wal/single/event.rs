//! The results of the log of one replica.

use alloc::string::String;

use crate::event::Input;
use crate::primitives::Index;
use crate::wal::disk::DiskError;

/// A result of a [`LogLane`](super::lane::LogLane), for
/// [`Replica::complete`](crate::replica::Replica::complete).
#[derive(Debug)]
#[non_exhaustive]
pub enum LaneEvent {
    /// An input for the replica: `Persisted`, `PersistedAhead`, `Wiped` or `LogRead`.
    Input(Input),
    /// There is no space for another segment and the next snapshot, so the replica takes one now.
    /// Writes go on until the current segment is full.
    RunningOut,
    /// Commands wait until this many bytes are free. It is repeated when the number changes. For a
    /// bare node, that is `Input::StorageFull`.
    Full(u64),
    /// The disk has space again, after one of the two events above. For a bare node, that is
    /// `Input::StorageAvailable`.
    Available,
    /// Information for operators, from a worker.
    Warning(LogWarning),
    /// The worker has stopped for good, so the replica halts. For a bare node, that is
    /// `Input::StorageFailed`.
    Failed(DiskError),
}

/// Trouble of the disk after which a [`LogWorker`](crate::engine::LogWorker) goes on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogWarning {
    /// The first of a series of failed writes or reads. The worker fails if the series lasts for ten
    /// seconds, unless its cause is a [shortage](crate::wal::Disk::is_shortage).
    #[error("an operation of the log failed; the log is intact, trying again")]
    Retrying(#[source] DiskError),
    /// The first of a series of failures to prepare the next segment, apart from a full disk.
    #[error("cannot prepare the next segment of the log; trying again")]
    NotPrepared(#[source] DiskError),
    /// Until the next write, damage to the last records would be taken for a torn tail.
    #[error("cannot write the idle marker of the log")]
    NoIdleMarker(#[source] DiskError),
    /// Entries that the node needs cannot be read, so it halts.
    #[error("the log is damaged")]
    Damaged {
        /// The file with the first entry of the read.
        file: String,
        /// That entry.
        index: Index,
    },
    /// Entries that a snapshot covers cannot be read.
    #[error("an old part of the log is damaged; peers receive a snapshot")]
    OldPartDamaged {
        /// The file with the first entry of the read.
        file: String,
        /// That entry.
        index: Index,
    },
}

impl From<LogWarning> for LaneEvent {
    fn from(warning: LogWarning) -> Self {
        Self::Warning(warning)
    }
}
