//! Support for the replica that drives a node, and for hosts with many groups.
//!
//! Read first: `claims.rs`. It and `heartbeats.rs` decide when a group is idle, and `idle.rs`
//! carries that out. `forecast.rs` and `prefetch.rs` are only optimisations.

pub(super) mod campaigns;
pub(super) mod claims;
pub(super) mod forecast;
pub(super) mod heartbeats;
mod idle;
pub(crate) mod prefetch;
pub(super) mod replica;
