//! Whole clusters in one process: replicas with real logs on a virtual network.

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod api;
mod groups;
mod histories;
#[cfg(feature = "processors")]
mod processors;
#[cfg(test)]
mod remote;
mod servers;
mod sessions;
#[path = "../sizes/mod.rs"]
mod sizes;
