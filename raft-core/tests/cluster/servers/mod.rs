//! Replicas with real logs on simulated time, whose disks and links the tests make slow, full or
//! lossy.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

mod full_disks;
mod lost_forwards;
mod slow_leaders;
mod world;
