//! Options, tasks and events of the shared log.

use alloc::boxed::Box;

use crate::action::{CompactLog, Persist, ReadLog};
use crate::error::OptionsError;
use crate::event::Input;
use crate::node::Restored;
use crate::types::{Identity, ReplicaId};

/// Options of the shared log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedWalOptions {
    /// Size of a segment. It is larger if the state of all replicas and one record take more than half of it.
    ///
    /// Default 64 MiB; legal 4 KiB to 1 GiB, in multiples of 4 KiB.
    pub segment_bytes: u64,
    /// Size of all segments above which the oldest one is emptied. Retained entries are limited to half of it.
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
        let (value, low, high) = (self.segment_bytes, 4 << 10, 1 << 30);
        if value < low || value > high || !value.is_multiple_of(4 << 10) {
            let option = "segment_bytes (a multiple of 4096)";
            return Err(OptionsError {
                option,
                value,
                low,
                high,
            });
        }
        let (value, low, high) = (self.log_bytes_max, 4 * self.segment_bytes, 1 << 50);
        if value < low || value > high {
            let option = "log_bytes_max";
            return Err(OptionsError {
                option,
                value,
                low,
                high,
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
    /// leave space for the others. [`Replica::take_log_notice`](crate::replica::Replica::take_log_notice) returns this task.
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
    /// The replica retains too much: call [`Replica::make_room`](crate::replica::Replica::make_room).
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
