//! Checks of `raft-core` itself that no program with its own state machine needs.
//!
//! Each has a subcommand of `raft-sim`.

pub mod degradation;
pub mod explore;
pub mod graphs;

pub use crate::simulation::formation;
