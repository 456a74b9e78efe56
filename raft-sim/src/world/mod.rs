//! The simulated world: servers with disks and clocks, and the network between them.
//!
//! Read first: `state.rs`, whose [`World`] executes single steps, and `cluster.rs`, whose [`Cluster`] schedules them.

mod alone;
mod calls;
mod capacity;
mod clock;
mod cluster;
mod computer;
mod effects;
mod engine_outputs;
mod event_loop;
mod faults;
mod forming;
mod group;
mod hangs;
mod host_requests;
mod hosts;
mod inputs;
mod lifecycle;
mod log_lane;
mod log_thread;
mod network;
mod operator;
mod outputs;
pub(crate) mod player;
mod port_work;
mod procedures;
mod processes;
mod programs;
mod recordings;
mod requests;
mod server;
mod sessions;
mod setup;
mod shared_log;
#[cfg(test)]
mod slow_clusters;
mod snapshot_lane;
mod state;
mod state_costs;
mod status;
mod steps;
mod subscribers;
mod traffic;

pub(crate) use self::capacity::{Loss, Traffic, time_of};
pub(crate) use self::clock::TRUE_RATE;
pub use self::cluster::Cluster;
pub(crate) use self::forming::{Listing, Sign, Volume};
pub(crate) use self::group::{Group, place_of};
pub(crate) use self::hosts::Hosting;
pub(crate) use self::lifecycle::Deletion;
pub use self::network::Network;
pub(crate) use self::port_work::WorkDone;
pub(crate) use self::procedures::Ending;
pub(crate) use self::sessions::Heard;
pub(crate) use self::setup::{CLUSTER, Setup, WAL_OPTIONS};
pub(crate) use self::state::World;
pub(crate) use self::state_costs::StateCosts;
