//! The log and the snapshots on simulated disks, and the bytes of all formats.

mod folder;
mod golden;
mod shared;
mod wal;
