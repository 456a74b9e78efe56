//! The write-ahead log: a file format and its recovery, over a small [`Disk`].
//!
//! Read first: `docs/wal-format.md`, which describes every byte and every crash window.
//!
//! Invariant: one sync makes all records before it durable, and a record is durable as a whole or not at all. Data
//! that may be in the page cache only is synced again before it is used. Damage to synced data is reported, never
//! dropped.

mod creation;
mod disk;
mod segments;
mod shared;
mod single;
mod snapshots;
mod space;
mod tools;

pub use self::disk::{Disk, DiskError};
pub use self::segments::error::RecoveryError;
pub use self::segments::stats::WalStats;
pub use self::shared::{
    SharedEvent, SharedReview, SharedSpace, SharedTask, SharedWal, SharedWalOptions,
};
pub use self::single::Wal;
pub use self::single::lane::{LaneEvent, LogLane};
pub use self::single::options::WalOptions;
pub use self::single::task::LogTask;
pub use self::snapshots::error::SnapshotError;
pub use self::snapshots::image::SnapshotReader;
pub(crate) use self::snapshots::image::write_snapshot;
pub use self::snapshots::store::{Chunk, SnapshotStore};
pub use self::tools::backup::{
    RESTORE_TERM_STEP, restore_backup, restore_backup_with, verify_backup,
};
pub use self::tools::inspection::{
    InspectedFile, InspectedRecord, InspectedSegment, InspectedSnapshot, inspect,
};
pub use self::tools::salvage::{Contradiction, SalvageError, Salvaged, salvage};
pub use self::tools::shared_inspection::InspectedHostFile;

/// Version of the format of log files.
pub const LOG_VERSION: u16 = segments::segment::VERSION;
/// Version of the format of snapshot files.
pub const SNAPSHOT_VERSION: u16 = snapshots::file::VERSION;
