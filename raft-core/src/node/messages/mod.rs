//! The messages of a node: limits on their numbers, and their memory.
//!
//! Read first: `number_limits.rs`.
//!
//! Invariant: none of these types names `Node`.

pub(super) mod number_limits;
pub(super) mod spare_envelopes;
