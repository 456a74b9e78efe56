//! Clusters on virtual networks and disks, and the tools that run and explain them.

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod alone;
mod comparison;
mod conformance;
mod courses;
mod degradation;
mod explorer;
mod graphs;
mod groups;
mod incident;
mod incident_evidence;
mod incident_page;
mod links;
mod mangled;
mod own_code;
mod registers;
mod remote;
mod salvage;
mod scenarios;
mod seeds;
mod simulation;
