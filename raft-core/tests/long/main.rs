//! Tests that simulate many faults or much time. They run with `cargo test --test long`, and not with a plain `cargo test`.

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod faults;
mod journals;
mod operators;
mod recordings;
mod reserve;
#[cfg(feature = "described")]
mod simple;
mod snapshots;
mod versions;
mod wal_changes;
