//! Data structures of the node.
//!
//! Invariant: none of them names `Node`.

pub(crate) mod append_limit;
pub(crate) mod backoff;
pub(crate) mod by_member;
pub(crate) mod carrier;
pub(crate) mod forward_window;
pub(crate) mod freshness;
pub(crate) mod heartbeat_pace;
pub(crate) mod inflight;
pub(crate) mod lazy_box;
pub(crate) mod leader_view;
pub(crate) mod lease_promise;
pub(crate) mod number_limits;
pub(crate) mod pending_writes;
pub(crate) mod progress;
pub(crate) mod proposal_queue;
pub(crate) mod raft_log;
pub(crate) mod read_queue;
pub(crate) mod reserved;
pub(crate) mod short_queue;
pub(crate) mod spare_envelopes;
pub(crate) mod vote_wait;
