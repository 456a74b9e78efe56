//! Options, tasks and events of the shared log.

use alloc::boxed::Box;

use crate::action::{CompactLog, Persist, ReadLog};
use crate::error::OptionsError;
use crate::event::Input;
use crate::node::Restored;
use crate::primitives::{Identity, ReplicaId};

/// The size of a segment is a multiple of this, the usual size of a block.
const SEGMENT_UNIT_BYTES: u64 = 4 << 10;
/// The largest legal `segment_bytes`. Offsets in a segment are stored in 32 bits.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The least number of segments in `log_bytes_max`. Cleaning needs sealed segments besides the one that is being written.
const SEGMENTS_MIN: u64 = 4;
/// The largest legal `log_bytes_max`, far below the sizes at which sums of it overflow.
const LOG_BYTES_MAX: u64 = 1 << 50;

/// Options of the shared log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedWalOptions {
    /// Size of a segment. It is larger if the state of all replicas and one record take more than half of it.
    ///
    /// Default 64 MiB; legal 4 KiB to 1 GiB, in multiples of 4 KiB.
    pub segment_bytes: u64,
    /// Size of all segments above which the oldest one is emptied. Retained entries are limited to half of it.
    /// Lower it on one host at a time: replicas above the limit take no commands until they compact.
    ///
    /// Default 1 GiB; legal four segments to 1 PiB.
    pub log_bytes_max: u64,
}

impl Default for SharedWalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            log_bytes_max: 1 << 30,
        }
    }
}

impl SharedWalOptions {
    /// Checks every field against its legal range.
    ///
    /// # Errors
    ///
    /// The field out of range, with its value and the range.
    pub const fn validate(&self) -> Result<(), OptionsError> {
        let Self {
            segment_bytes,
            log_bytes_max,
        } = *self;

        let is_in_range = SEGMENT_UNIT_BYTES <= segment_bytes && segment_bytes <= SEGMENT_BYTES_MAX;
        if !is_in_range || !segment_bytes.is_multiple_of(SEGMENT_UNIT_BYTES) {
            return Err(OptionsError {
                option: "segment_bytes (a multiple of 4096)",
                value: segment_bytes,
                low: SEGMENT_UNIT_BYTES,
                high: SEGMENT_BYTES_MAX,
            });
        }

        let log_bytes_min = SEGMENTS_MIN * segment_bytes;
        if log_bytes_max < log_bytes_min || log_bytes_max > LOG_BYTES_MAX {
            return Err(OptionsError {
                option: "log_bytes_max",
                value: log_bytes_max,
                low: log_bytes_min,
                high: LOG_BYTES_MAX,
            });
        }
        Ok(())
    }
}

/// A task of one replica.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SharedTask {
    /// Create a store without entries: a blank one, or one with a hard state, a base and a snapshot.
    Open(Box<Restored>),
    /// Make a write durable. If it changes the identity, the replica's id stays that of the opening.
    Persist(Persist),
    /// Compact the replica's log. That is durable with the next sync.
    Compact(CompactLog),
    /// Read entries back.
    Read(ReadLog),
    /// Delete the store. Its tasks that wait for space are dropped, and later ones are ignored.
    Delete,
    /// Note whether the replica can take a snapshot, which all can at first. Those that cannot share one limit, so that they
    /// leave space for the others. A replica reports that as [`Output::CanCompact`](crate::replica::Output::CanCompact).
    CanCompact(bool),
}

/// A result for the driver.
#[derive(Debug)]
#[non_exhaustive]
pub enum SharedEvent {
    /// A new store is durable. The replica's id consists of the group, the store and the boot of this value.
    Opened(Box<Restored>),
    /// A store was not created, because there is no space or the group has one.
    Refused(Identity),
    /// An input for a replica: `Persisted`, `PersistedAhead`, `LogRead`, `StorageFull` or `StorageAvailable`.
    Input(ReplicaId, Input),
    /// The replica retains too much: pass [`LaneEvent::RunningOut`](crate::wal::LaneEvent::RunningOut) to its `complete`.
    MakeRoom(ReplicaId),
    /// A deletion is durable.
    Deleted(ReplicaId),
}

/// The space that a shared log takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedSpace {
    /// Length of all segments, and of the spare.
    pub file_bytes: u64,
    /// Length of the files that are kept for a full disk.
    pub reserve_bytes: u64,
    /// Size of the records with entries that some replica retains.
    pub retained_bytes: u64,
    /// Size of the records that cleaning has written since the log was opened.
    pub copied_bytes: u64,
}
