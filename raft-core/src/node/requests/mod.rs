//! Requests of clients: proposals, reads and control requests, and their forwarding to the leader.
//!
//! Read first: `table.rs`, then `proposals.rs`. `reads.rs` has ReadIndex, and `leases.rs` has lease
//! reads.

mod control;
pub(super) mod forwarding;
mod leases;
pub(super) mod numbers;
pub(super) mod outgoing;
mod proposals;
mod reads;
pub(super) mod table;
