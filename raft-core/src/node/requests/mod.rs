//! Requests of clients: proposals, reads and control requests, and their forwarding to the leader.
//!
//! Read first: `pending.rs`, then `proposals.rs`. `reads.rs` has ReadIndex, `leases.rs` has lease
//! reads, and `staleness.rs` has the age of the state for stale reads.
//!
//! | keeps the state, and decides | carries out |
//! | --- | --- |
//! | `table.rs` | `pending.rs` |
//! | `outgoing.rs`, `numbers.rs`, `repetition.rs`, `leader_wait.rs`: at the sender | `forwarding.rs` |
//! | `incoming.rs`, `replies.rs`: at the leader | `forwarded.rs` |

mod control;
mod forward_window;
mod forwarded;
pub(super) mod forwarding;
pub(super) mod freshness;
mod ids;
pub(super) mod incoming;
pub(super) mod leader_wait;
mod leases;
pub(super) mod numbers;
pub(super) mod outgoing;
mod pending;
pub(super) mod proposal_queue;
pub(super) mod proposals;
pub(super) mod read_queue;
mod reads;
mod repetition;
mod replies;
pub(super) mod staleness;
pub(super) mod table;
