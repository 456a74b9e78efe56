//! The creation of groups across hosts, and the checks that a group id is used only once.
//!
//! Read first: `calls.rs`.

pub(super) mod calls;
mod survey;
pub(super) mod twins;
