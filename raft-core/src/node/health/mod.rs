//! Keeping a healthy node in the lead: gray failures, priorities and leadership transfer.
//!
//! Read first: `transfer.rs`, then `fitness.rs`, which decides when to transfer and to which node.

pub(super) mod fitness;
pub(super) mod lost_messages;
pub(super) mod transfer;
