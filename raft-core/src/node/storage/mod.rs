//! The disk and the state machine: writes, applying, snapshots, and disks that fill up or lose
//! data.
//!
//! Read first: `persist.rs` and `apply.rs`, the two lanes of the driver.
//!
//! | decides | carries out |
//! | --- | --- |
//! | `snapshot_state.rs`, `offers.rs`, `compaction.rs` | `snapshot.rs` |
//! | `disk_state.rs`, `full_disks.rs` | `space.rs` |
//! | `rollback.rs`, `loss_mark.rs`, `boots.rs` | `recovery.rs` |

pub(super) mod apply;
pub(super) mod boots;
mod compaction;
pub(super) mod disk_state;
pub(super) mod full_disks;
mod loss_mark;
mod offers;
pub(super) mod pending_writes;
mod persist;
mod recovery;
pub(super) mod restores;
pub(super) mod rollback;
mod snapshot;
pub(super) mod snapshot_state;
mod space;
