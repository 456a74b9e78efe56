//! `Server` and its clients in the process of a program that embeds them.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

#[cfg(feature = "tls")]
#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod access;
mod async_machines;
mod backups;
mod barriers;
mod credentials;
mod embedded;
mod following;
mod formation;
mod fronts;
mod futures;
mod host_folders;
mod host_metrics;
mod host_remote;
mod host_transports;
mod image_contexts;
mod imports;
mod initial_states;
mod leadership;
mod ledgers;
mod locks;
mod mistakes;
mod mixed;
mod network;
mod remote;
mod remote_admin;
mod remote_guards;
mod remote_limits;
mod remote_outages;
mod replaced;
mod restores;
mod retries;
mod starts;
mod stops;
mod stores;
mod submitted;
#[path = "../support/mod.rs"]
mod support;
mod transports;
mod upgrades;
mod versions;
mod warnings;
mod watching;
