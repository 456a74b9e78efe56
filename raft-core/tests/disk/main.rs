//! The log and the snapshots on simulated disks, and the bytes of all formats.

mod folder;
mod golden;
mod shared;
#[path = "../sizes/mod.rs"]
mod sizes;
mod wal;
