//! A remote client and the ports of hosts, driven by hand. The tests script the replicas.

mod clusters;
mod network;
mod port;
mod requests;
mod subscribers;
