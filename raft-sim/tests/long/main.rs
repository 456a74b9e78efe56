//! Tests that simulate whole runs, seed after seed. They run with `cargo test --test long`, and not with a plain `cargo test`.

mod command;
mod comparison;
mod conformance;
mod degradation;
mod explorer;
mod graphs;
mod groups;
mod incident;
mod incident_page;
mod own_code;
#[path = "../tools/program.rs"]
mod program;
mod remote;
mod salvage;
mod simulation;
