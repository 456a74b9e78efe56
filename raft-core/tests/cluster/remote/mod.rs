//! A remote client and the ports of hosts, driven by hand. The tests script the replicas.

mod backups;
mod client_links;
mod client_outcomes;
mod clusters;
mod host_choice;
mod host_clusters;
mod injected_frames;
mod network;
mod passwords;
mod port;
mod requests;
mod script;
mod serving;
mod subscribers;
