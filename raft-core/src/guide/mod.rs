//! The user guide, with one page for each topic.
//!
//! | page | contents |
//! | --- | --- |
//! | [`driving`] | write your own runtime: the driving loop, and the duties for each action |
//! | [`storing`] | keep the log in your own database |
//! | [`state_machine`] | determinism, speed, upgrades, time, sessions, large states |
//! | [`testing`] | test your state machine under crashes and partitions |
//! | [`membership`] | add, replace and remove nodes |
//! | [`reads`] | guarantees and costs of reads |
//! | [`watching`] | events of the state machine, and their subscribers |
//! | [`snapshots`] | when snapshots are taken, how they are sent, large states |
//! | [`many_groups`] | thousands of groups in one process |
//! | [`log_format`] | the format of the log files, and their use of disk space |
//! | [`log_recovery`] | how a start recovers the log; crashes, damage and salvage |
//! | [`shared_log_format`] | the log that the groups of a host share |
//! | [`from_raft_rs`] | a comparison with the crate `raft` and etcd's raft |
#![cfg_attr(
    feature = "processors",
    doc = " | [`from_consensual`] | a comparison with the Python package *consensual* |"
)]
//! | [`glossary`] | the terms of this documentation |
//!
//! `raft_threaded` has a complete runtime, with a guide for operators.

// A page in `docs/` defines its links as paths of files, which the HTML lacks. The first definition of a label counts, so the lines
// before such a page replace them with paths of items.

#[doc = include_str!("../../docs/driving.md")]
pub mod driving {}

#[doc = include_str!("../../docs/storing.md")]
pub mod storing {}

#[cfg_attr(
    not(feature = "described"),
    doc = "[`SimpleMachine`]: crate#features\n[`Described`]: crate#features\n[`Migrating`]: crate#features"
)]
#[cfg_attr(not(feature = "processors"), doc = "[`Processors`]: crate#features")]
#[doc = ""]
#[doc = include_str!("../../docs/state-machine.md")]
pub mod state_machine {}

// Its example needs `raft-sim`, which runs it as a doc test.
#[cfg(not(doctest))]
#[doc = include_str!("../../../raft-sim/docs/testing.md")]
pub mod testing {}

#[doc = include_str!("../../docs/membership.md")]
pub mod membership {}

#[doc = include_str!("../../docs/reads.md")]
pub mod reads {}

#[doc = include_str!("../../docs/watching.md")]
pub mod watching {}

#[doc = include_str!("../../docs/snapshots.md")]
pub mod snapshots {}

// Only its example needs the feature. Other pages link to it in every build.
#[cfg(any(feature = "described", not(doctest)))]
/// [shared-log]: shared_log_format
#[doc = ""]
#[doc = include_str!("../../docs/many-groups.md")]
pub mod many_groups {}

/// [recovery]: log_recovery
/// [witness]: log_recovery#a-missing-newest-segment
/// [shared-log]: shared_log_format
#[doc = ""]
#[doc = include_str!("../../docs/wal-format.md")]
pub mod log_format {}

/// [format]: log_format
/// [shared-log]: shared_log_format#starting
#[doc = ""]
#[doc = include_str!("../../docs/wal-recovery.md")]
pub mod log_recovery {}

/// [format]: log_format
/// [full-disk]: log_format#a-full-disk
/// [witness]: log_recovery#a-missing-newest-segment
#[doc = ""]
#[doc = include_str!("../../docs/shared-log-format.md")]
pub mod shared_log_format {}

#[doc = include_str!("../../docs/from-raft-rs.md")]
pub mod from_raft_rs {}

#[cfg(feature = "processors")]
#[doc = include_str!("../../docs/from-consensual.md")]
pub mod from_consensual {}

#[doc = include_str!("../../docs/glossary.md")]
pub mod glossary {}
