//! The disk and the state machine: writes, applying, snapshots, and disks that fill up or lose
//! data.
//!
//! Read first: `persist.rs` and `apply.rs`, the two lanes of the driver.

pub(super) mod apply;
mod boots;
mod full_disks;
mod persist;
mod rollback;
pub(super) mod snapshot;
