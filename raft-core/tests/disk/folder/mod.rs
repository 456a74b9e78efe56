//! The files in a data folder: segments of the log, snapshots and backups.

mod backups;
mod inspection;
mod next_snapshot;
mod salvage;
mod small_disk;
mod snapshots;
