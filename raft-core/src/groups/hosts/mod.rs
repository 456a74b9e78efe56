//! A host's view of the other hosts: which it knows, and their links, claims, client addresses
//! and versions.
//!
//! Read first: `claims.rs`.

mod addresses;
pub(super) mod agreements;
mod claims;
pub(super) mod host_index;
pub(super) mod known_hosts;
