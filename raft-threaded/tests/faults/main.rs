//! `raft-kv` and hosts under faults and upgrades, checked with the tools of `raft-sim`.
//!
//! These tests run with `cargo test --test faults`, and not with a plain `cargo test`.

#![cfg(feature = "raft-kv")]
#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

mod clients;
mod floods;
mod full_disks;
mod histories;
mod hosts;
mod links;
mod logged;
mod memory;
mod operations;
mod processes;
mod processor;
mod recordings;
mod salvaged;
mod simulated_kv;
mod summaries;
#[path = "../support/mod.rs"]
mod support;
mod torture;
mod upgrade;
mod watchers;
mod wiped_disks;
