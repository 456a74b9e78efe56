//! Whole clusters in one process: replicas with real logs on a virtual network.

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod api;
mod faults;
mod groups;
mod histories;
mod journals;
mod operators;
#[cfg(feature = "processors")]
mod processors;
mod recordings;
#[cfg(test)]
mod remote;
mod sessions;
#[cfg(feature = "described")]
mod simple;
mod snapshots;
mod versions;
