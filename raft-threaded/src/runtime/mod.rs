//! The threads that drive a replica, its log and its snapshots. The first page of the crate lists them.

mod address_changes;
pub(crate) mod answers;
pub(crate) mod around;
mod attaching;
mod audit;
mod busy;
pub(crate) mod calls;
pub(crate) mod clock;
mod creation;
pub(crate) mod driver;
mod ending;
pub(crate) mod front;
pub(crate) mod host;
pub(crate) mod inbox;
#[cfg(test)]
mod inbox_tests;
pub(crate) mod lane;
pub(crate) mod leader_changes;
pub(crate) mod log_stats;
pub(crate) mod log_thread;
mod machine_job;
mod news;
pub(crate) mod order;
mod read_ahead;
mod receive_failures;
mod relay;
pub(crate) mod replica_thread;
mod request;
pub(crate) mod snapshot_thread;
pub(crate) mod snapshots;
pub(crate) mod socket;
mod sync;
pub(crate) mod waiter;
