//! Support for hosts with many groups: idle groups, limits on campaigns, and fewer cache misses.
//!
//! Read first: `claims.rs`. `forecast.rs` and `prefetch.rs` are only optimisations.

pub(super) mod campaigns;
pub(super) mod claims;
mod forecast;
mod heartbeats;
mod prefetch;
pub(super) mod replica;
