//! `raft-kv` under faults and upgrades, checked with the tools of `raft-sim`.
//!
//! These tests run with `cargo test --test faults`, and not with a plain `cargo test`.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

mod clients;
mod disks;
mod floods;
mod histories;
mod links;
mod memory;
mod operations;
mod processes;
mod processor;
mod proxied_cluster;
mod proxies;
mod recordings;
mod replay;
mod salvaged;
mod simulated_kv;
mod summaries;
#[path = "../support/mod.rs"]
mod support;
mod torture;
mod upgrade;
mod wiped_disks;
