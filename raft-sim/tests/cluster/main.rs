//! Clusters on virtual networks and disks, and the tools that run and explain them.

mod alone;
mod comparison;
mod conformance;
mod courses;
mod explorer;
mod graphs;
mod incident;
mod incident_page;
mod mangled;
mod own_code;
mod registers;
mod salvage;
mod scenarios;
mod seeds;
mod simulation;
