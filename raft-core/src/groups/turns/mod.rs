//! Scheduling: which replica is drained next, and where its outputs go.
//!
//! Read first: `serve.rs`.

pub(super) mod batch;
pub(super) mod prefetch;
pub(super) mod schedule;
pub(super) mod serve;
