//! Clients and administrators of hosts in other processes. `server/host_remote` has the short tests.

#![cfg(feature = "tls")]

mod all_groups;
mod descriptors;
#[path = "../../server/host_remote/fixture.rs"]
mod fixture;
mod live;
mod operating;
