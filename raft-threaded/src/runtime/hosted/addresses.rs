//! Tells the client ports of this host the addresses of those of all hosts.
//!
//! This code, including the listeners, runs on the driving thread: whenever the list of hosts is set, or `Groups` reports that an
//! advertised address or a link may have changed. The ports pass the list on to their clients.

use std::collections::BTreeMap;

use raft_core::{Connectivity, NodeId};

use super::Replicas;
use crate::address::{complete_address, parse_address};
use crate::runtime::group::SendMachine;

/// A function of a client port of this host. It gets the news after each change.
pub(crate) type Listener = Box<dyn Fn(HostNews) + Send>;

/// The state of the hosts that a client port passes on to its clients.
pub(crate) struct HostNews {
    /// The client ports of all hosts.
    pub(crate) ports: Vec<(NodeId, String)>,
    pub(crate) connectivity: Connectivity,
}

/// The addresses of the hosts, and the client ports that follow them.
#[derive(Default)]
pub(super) struct Addresses {
    /// The addresses at which hosts reach each other.
    pub(super) of_peers: BTreeMap<NodeId, String>,
    listeners: Vec<Listener>,
}

impl<S: SendMachine> Replicas<S> {
    /// Advertises a client port. If its address is `:port`, the others add the name at which they reach this host. The listener
    /// gets its first list after the next drain.
    pub(crate) fn advertise(&mut self, address: String, listener: Listener) {
        self.addresses.listeners.push(listener);
        self.groups.advertise(address);
    }

    /// Passes the present addresses of all client ports to each listener.
    pub(super) fn publish_addresses(&self) {
        for listener in &self.addresses.listeners {
            listener(HostNews {
                ports: self.client_addresses(),
                connectivity: self.groups.connectivity(),
            });
        }
    }

    /// Returns the address of the client port of each host. A host that advertises only `:port` gets the name at which its peers
    /// reach it, and is left out if that is not known.
    fn client_addresses(&self) -> Vec<(NodeId, String)> {
        let mut addresses = Vec::new();
        for (host, advertised) in self.groups.client_addresses() {
            // The address of a custom transport may contain no host name.
            let peer_address = self.addresses.of_peers.get(&host);
            let peer_address = peer_address.filter(|address| parse_address(address).is_ok());
            if let Some(address) = complete_address(advertised, peer_address) {
                addresses.push((host, address));
            }
        }
        addresses
    }
}
