//! The node as drivers and operators see it: status, fencing tokens, and why the leader changed.
//!
//! Read first: `status.rs`.

pub(super) mod diagnostics;
pub(super) mod leader_change;
pub(super) mod leadership;
pub(super) mod pending;
mod reasons;
pub(super) mod refused;
pub(super) mod slow_links;
pub(super) mod status;
