//! The state of a node as a whole: how it is restored, kept small, saved and checked.
//!
//! Read first: `Node` in `node/mod.rs`.

mod checkpoint;
pub(super) mod cold;
mod invariants;
pub(super) mod leader;
pub(super) mod restored;
