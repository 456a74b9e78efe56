//! The state of a node as a whole: how it is restored, kept small, saved and checked.
//!
//! Read first: `Node` in `node/mod.rs`.

mod checkpoint;
mod invariants;
pub(super) mod leader;
pub(super) mod rare;
pub(super) mod restored;
