//! Hosts with many groups. The tests play the network, the disks and the threads of the state machines.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

mod balancing;
mod budgets;
mod busy;
mod campaigns;
mod creation;
mod extensions;
mod host;
mod idle;
mod links;
mod live_procedures;
mod membership;
mod nodes;
mod overlapping_procedures;
mod packets;
mod permits;
mod procedure_steps;
mod procedures;
mod random;
mod rosters;
mod scenarios;
mod sick;
mod stores;
mod successors;
mod twins;
mod versions;
mod wire;
mod world;
mod wrong_states;
