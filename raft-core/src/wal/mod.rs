//! Storage: write-ahead logs and snapshot files, over a small [`Disk`] trait.
//!
//! | task | items |
//! | --- | --- |
//! | supply the files | [`Disk`], [`DiskError`] |
//! | create and open the log of one store | [`Wal`]: [`Wal::create`], [`Wal::recover`], [`WalOptions`], [`RecoveryError`] |
//! | let an engine do all work on it | [`Storage::files`](crate::engine::Storage::files), [`LogWarning`] |
//! | write, read and compact it yourself | [`Wal::append`], [`Wal::sync`], [`Wal::try_read`], [`Wal::compact`] |
//! | keep that working on a full disk | [`LogLane`], [`LogTask`], [`LaneEvent`] |
//! | keep the stores of many groups in one log | [`SharedWal`], [`SharedWalOptions`], [`SharedTask`], [`SharedEvent`] |
//! | handle the errors of that log | [`SharedWal::review`], [`SharedReview`] |
//! | write, read, send and receive snapshots | [`SnapshotStore`], [`SnapshotReader`], [`Chunk`], [`SnapshotError`] |
//! | verify and restore a backup | [`verify_backup`], [`restore_backup`], [`restore_backup_with`], [`RESTORE_TERM_STEP`] |
//! | list the records of a log and find damage | [`inspect`], [`InspectedFile`], [`InspectedSegment`], [`InspectedRecord`], [`InspectedSnapshot`] |
//! | do the same for a shared log | [`SharedWal::inspect`], [`InspectedHostFile`] |
//! | make a new store from damaged logs | [`salvage()`], [`Salvaged`], [`Contradiction`], [`SalvageError`] |
//! | report the versions of the formats | [`LOG_VERSION`], [`SNAPSHOT_VERSION`] |
//!
//! This crate has no implementation of [`Disk`]. `raft-threaded` has `FileDisk` and `MemoryDisk`.
//!
//! ```
//! use raft_core::wal::{Disk, DiskError, RecoveryError, Wal, WalOptions};
//! use raft_core::{Configuration, Identity, Input, Persist, Restored};
//!
//! /// Creates the log of a new cluster with one voter, and opens it. The node starts from the `Restored`.
//! fn create<D: Disk>(mut disk: D, identity: Identity) -> Result<(Wal<D>, Restored), RecoveryError> {
//!     Wal::create(&mut disk, identity, &Configuration::of_voters([identity.member]))?;
//!     // Every later start calls only this.
//!     Wal::recover(disk, WalOptions::default())
//! }
//!
//! /// Makes the writes of a node durable with one sync. Returns the input that tells the node so.
//! fn store<D: Disk>(wal: &mut Wal<D>, writes: &[Persist]) -> Result<Option<Input>, DiskError> {
//!     for write in writes {
//!         wal.append(write)?;
//!     }
//!     wal.sync()?;
//!     Ok(writes.last().map(Persist::persisted))
//! }
//! ```
//!
//! The guide describes every byte of [the log](crate::guide::log_format) and of [the shared log](crate::guide::shared_log_format),
//! and [every crash window](crate::guide::log_recovery).
//!
//! Invariant: one sync makes all records before it durable, and a record is durable as a whole or not at all. Data
//! that may be in the page cache only is synced again before it is used. Damage to synced data is reported, never
//! dropped.

// Each module imports only earlier ones: `disk`, `segments`, `snapshots`, `space`, `creation`, the two logs `single` and
// `shared`, which do not know each other, and `inspection`, `salvage` and `backup`, for files that no node has open.
mod backup;
mod creation;
mod disk;
mod inspection;
mod salvage;
mod segments;
mod shared;
mod single;
mod snapshots;
mod space;

pub(crate) use self::backup::{create_store, first_meta};
pub use self::backup::{restore_backup, restore_backup_with, verify_backup};
pub use self::disk::{Disk, DiskError};
pub use self::inspection::shared::InspectedHostFile;
pub use self::inspection::{
    InspectedFile, InspectedRecord, InspectedSegment, InspectedSnapshot, inspect,
};
pub use self::salvage::{Contradiction, SalvageError, Salvaged, salvage};
pub use self::segments::error::RecoveryError;
pub use self::shared::{SharedEvent, SharedReview, SharedTask, SharedWal, SharedWalOptions};
pub use self::single::Wal;
pub use self::single::event::{LaneEvent, LogWarning};
pub use self::single::lane::LogLane;
pub use self::single::options::WalOptions;
pub use self::single::task::LogTask;
pub use self::snapshots::error::SnapshotError;
pub use self::snapshots::image::SnapshotReader;
pub(crate) use self::snapshots::image::write_snapshot;
pub use self::snapshots::store::{Chunk, SnapshotStore};
pub use crate::recovery_term::RESTORE_TERM_STEP;

// For the other crates of this project, and for tests.
#[doc(hidden)]
pub use self::{
    creation::{IMPORTING, SALVAGING},
    segments::stats::WalStats,
    segments::witness::is_witness,
    shared::SharedSpace,
    single::worker::WalWorker,
};

/// Version of the format of log files.
pub const LOG_VERSION: u16 = segments::segment::VERSION;
/// Version of the format of snapshot files.
pub const SNAPSHOT_VERSION: u16 = snapshots::file::VERSION;
