//! `raft-kv` as users see it: real processes, their command line and their Redis clients.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod access;
mod attachments;
mod backups;
mod bench;
mod checks;
mod cli;
mod client_limits;
mod commands;
mod comparisons;
mod credentials;
mod crowds;
mod deleted;
mod deploy;
mod detached;
mod disk_limits;
mod expiry;
mod folders;
mod formation;
mod hosts;
mod init;
mod limits;
mod local;
mod locks;
mod membership;
mod metrics;
mod monitoring;
mod moves;
mod outages;
mod pipelines;
mod pipes;
mod quota;
mod reads;
mod reasons;
mod released;
mod replaced;
mod routines;
mod secrets;
mod serve;
mod snapshots;
mod solo;
mod stopped;
#[path = "../support/mod.rs"]
mod support;
mod tls;
mod user_ids;

use support::sizes;
