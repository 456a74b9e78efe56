//! Tests of single nodes: statements of the paper and the dissertation, and rules that other implementations got wrong.
//!
//! Rule numbers such as S44 are explained in `raft-core/docs/rules.md`, and bugs such as C04 in
//! `raft-sim/docs/planted-bugs.md`. Rules about the log, the replica and the simulator are tested there.
#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod ahead;
mod changes;
mod clocks;
mod compaction;
mod controls;
mod down;
mod election;
mod exchanges;
mod forwards;
mod full_disks;
mod group;
mod identity;
mod init;
mod installs;
mod joining;
mod leader_changes;
mod leader_wait;
mod leases;
mod links;
mod membership;
mod numbers;
mod offers;
mod options;
mod outcomes;
mod outsiders;
mod persistence;
mod priority;
mod reads;
mod removals;
mod replication;
mod reported;
mod requests;
mod restored;
mod rollback;
mod rules;
#[path = "../sizes/mod.rs"]
mod sizes;
mod snapshots;
mod solo;
mod staleness;
mod stall;
mod steady;
mod stories;
mod storms;
mod subject;
mod transfer;
