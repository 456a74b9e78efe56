//! Keeping a healthy node in the lead: gray failures, priorities and leadership transfer.
//!
//! Read first: `transfer.rs`, then `handover.rs`, which carries out the decisions of these files.
//!
//! | file | decides |
//! | --- | --- |
//! | `own_health.rs` | whether this node is fit to lead, and how long it holds back after trouble |
//! | `fitness.rs` | when a follower reports its fitness, and when it asks for leadership |
//! | `disk_lag.rs` | when a leader's disk is much slower than those of a majority |
//! | `successors.rs` | which voter a leader hands over to |
//! | `obstacles.rs` | when a leader that is heard, but cannot commit, gives way |
//!
//! `readiness.rs` has the rule that says when a replica can serve.

mod backoff;
pub(super) mod disk_lag;
pub(super) mod fitness;
pub(super) mod handover;
pub(super) mod obstacles;
pub(super) mod own_health;
pub(super) mod readiness;
pub(super) mod successors;
pub(super) mod transfer;
