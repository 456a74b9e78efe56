//! Servers and hosts under faults and upgrades, checked with the tools of `raft-sim`.
//!
//! These tests run with `cargo test --test faults`, and not with a plain `cargo test`.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

#[expect(dead_code, reason = "the tests of raft-kv use all faults")]
mod disks;
mod full_disks;
mod histories;
mod hosts;
mod logged;
mod processor;
#[expect(dead_code, reason = "the tests of raft-kv use all faults")]
mod proxies;
mod recordings;
mod replay;
#[path = "../support/mod.rs"]
mod support;
mod upgrade;
mod watchers;
