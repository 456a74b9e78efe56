//! The public types that a driver exchanges with a host.
//!
//! Read first: `host.rs`.

pub(super) mod host;
pub(super) mod procedures;
