//! The state of the peers: their progress, their lease promises, and the delay of their votes.
//!
//! Read first: `progress.rs`, then `leader_view.rs`.
//!
//! Invariant: none of these types names `Node`.

mod append_limit;
mod by_member;
mod heartbeat_pace;
mod inflight;
mod leader_view;
mod lease_promise;
mod progress;
mod vote_wait;

pub(super) use self::append_limit::append_bytes_max;
pub(super) use self::by_member::ByMember;
pub(super) use self::heartbeat_pace::Need;
pub use self::inflight::Inflight;
pub(super) use self::leader_view::{HeartbeatCommits, LeaderView, is_majority};
pub(super) use self::lease_promise::{Promise, Rounds, worth};
pub(super) use self::progress::Progress;
pub use self::progress::ProgressState;
pub(super) use self::vote_wait::{Stretch, VoteWait};
