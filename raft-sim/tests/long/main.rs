//! Tests that simulate whole runs, seed after seed. They run with `cargo test --test long`, and not with a plain `cargo test`.

mod comparison;
mod conformance;
mod degradation;
mod explorer;
mod graphs;
mod groups;
mod incident;
mod incident_page;
mod own_code;
mod remote;
mod salvage;
mod simulation;
