//! A host's view of the other hosts: which it knows, and their links, claims and client addresses.
//!
//! Read first: `claims.rs`.

mod addresses;
mod claims;
pub(super) mod host_index;
pub(super) mod known_hosts;
