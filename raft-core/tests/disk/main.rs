//! The log and the snapshots on simulated disks, and the bytes of all formats.

mod engine;
mod folder;
mod golden;
mod released_messages;
mod shared;
#[path = "../sizes/mod.rs"]
mod sizes;
mod wal;
