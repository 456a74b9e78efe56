//! The client and the port of [`raft_core::remote`] on simulated links.
//!
//! Read first: [`site`], which runs them beside a cluster. [`clients`] and [`ports`] are their drivers, [`faults`] and [`outages`] disturb them,
//! and [`safety`] and [`progress`] check them.

mod call;
mod clients;
mod cluster_client;
mod coverage;
mod faults;
mod handles;
mod link;
mod outages;
mod ports;
mod progress;
mod safety;
mod site;

pub use self::handles::{Pending, RemoteClient, RemoteCluster};
