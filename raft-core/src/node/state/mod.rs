//! The state of a node: who may change it, and how it is restored, kept small, saved and checked.
//!
//! Read first: Figure 2, "State". `hard_state.rs` has all changes of the term and the vote,
//! `role.rs` those of the role, and `log.rs` those of the log and the commit index. Their types
//! give other modules only read access. Only a new node may call their constructors, which
//! `.ci/layers` checks.

mod checkpoint;
pub(super) mod cold;
pub(super) mod hard_state;
pub(super) mod invariants;
pub(super) mod leader;
pub(super) mod log;
pub(super) mod restored;
pub(super) mod role;
