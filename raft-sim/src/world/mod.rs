//! The simulated world: servers with disks and clocks, and the network between them.

mod alone;
mod calls;
mod capacity;
mod clock;
mod cluster;
mod disk;
mod events;
mod faults;
mod hangs;
mod host_requests;
mod hosts;
mod lifecycle;
mod machine_store;
mod network;
mod operator;
mod outputs;
mod port_work;
mod processes;
mod programs;
mod recordings;
mod requests;
mod server;
mod sessions;
mod setup;
mod shared_log;
mod snapshot_lane;
mod steps;
mod subscribers;
mod traffic;

mod mechanism;

pub(crate) use self::capacity::{Loss, Traffic, time_of};
pub(crate) use self::clock::TRUE_RATE;
pub use self::cluster::Cluster;
pub(crate) use self::disk::DiskTraits;
pub use self::disk::{MemoryDisk, MemoryFile};
pub(crate) use self::hosts::Hosting;
pub(crate) use self::machine_store::MachineStore;
pub(crate) use self::mechanism::World;
pub use self::network::Network;
pub(crate) use self::port_work::WorkDone;
pub use self::server::Death;
pub(crate) use self::sessions::Heard;
pub use self::sessions::Repeat;
pub(crate) use self::setup::{CLUSTER, Setup, WAL_OPTIONS};
