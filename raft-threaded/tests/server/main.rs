//! `Server` and its clients in the process of a program that embeds them.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod access;
mod async_machines;
mod async_sessions;
mod backups;
mod barriers;
mod embedded;
mod following;
mod formation;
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
mod sessions;
mod stores;
mod submitted;
#[path = "../support/mod.rs"]
mod support;
mod transports;
mod upgrades;
mod versions;
mod watching;
