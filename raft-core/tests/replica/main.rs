//! Single replicas: requests, snapshots and messages of peers. The test plays the disk and the peers.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod admin;
mod barriers;
mod catching_up;
mod clock;
mod comparisons;
mod containment;
mod deadlines;
mod directory;
mod durable_machine;
mod encoded;
mod encodings;
mod events;
mod fetching;
mod formation;
mod formed_clusters;
mod founders;
mod image_contexts;
mod imports;
mod journal;
mod listed_nodes;
mod machines;
mod members;
mod notifications;
mod outages;
mod recordings;
mod reports;
mod requests;
mod restores;
mod session_records;
#[path = "../sizes/mod.rs"]
mod sizes;
mod snapshots;
mod subject;
mod tasks;
mod timeouts;
mod transfers;
mod variants;
mod versions;
