//! Tools that drive clusters by other means than the random plan of a seed. Each has a subcommand of `raft-sim`.

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
pub mod degradation;
pub mod explore;
pub mod formation;
pub mod graphs;
pub mod incident;
pub mod scenario;
