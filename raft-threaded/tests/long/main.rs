//! Hosts, and servers whose state machines fail, are slow or change their types, in the process of
//! a program that embeds them.
//!
//! These tests run with `cargo test --test long`, and not with a plain `cargo test`.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod failures;
mod hosts;
mod large_states;
#[path = "../server/mixed.rs"]
mod mixed;
mod options;
mod remote_hosts;
mod slow_machine;
#[path = "../support/mod.rs"]
mod support;
mod types;
mod upgrades;
