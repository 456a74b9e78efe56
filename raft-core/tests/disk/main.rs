//! The log and the snapshots on simulated disks, and the bytes of all formats.

mod folder;
mod golden;
mod reserve;
mod shared;
mod wal;
mod wal_changes;
