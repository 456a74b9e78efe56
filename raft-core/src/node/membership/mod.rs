//! The members of a cluster: joining, joint consensus, and the versions on which they agree.
//!
//! Read first: `changes.rs`.

pub(super) mod changes;
pub(super) mod identity;
pub(super) mod upgrade;
mod voter_probe;
