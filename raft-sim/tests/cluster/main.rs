//! Scenarios and single runs of clusters on virtual networks and disks.

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;
#[path = "../sizes/mod.rs"]
mod sizes;

mod alone;
mod courses;
#[cfg(feature = "cli")]
mod formation;
mod incident_evidence;
mod links;
mod machine_types;
mod mangled;
mod members;
mod registers;
#[cfg(feature = "cli")]
mod scenarios;
mod seeds;
