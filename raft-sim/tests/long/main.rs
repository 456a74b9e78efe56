//! Tests that simulate whole runs, seed after seed. They run with `cargo test --test long`, and not with a plain `cargo test`.

mod command;
mod comparison;
mod conformance;
#[cfg(feature = "cli")]
mod degradation;
#[cfg(feature = "cli")]
mod explorer;
#[cfg(feature = "cli")]
mod graphs;
mod groups;
mod incident;
mod incident_page;
mod own_code;
#[path = "../commands/program.rs"]
mod program;
mod remote;
mod salvage;
mod simulation;
