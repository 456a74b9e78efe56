//! Tells the client ports of this host the addresses of those of all hosts.

use std::collections::BTreeMap;

use raft_core::NodeId;

use super::Replicas;
use crate::runtime::group::SendMachine;
use crate::types::address::complete_address;

/// Gets each new list of addresses.
pub(crate) type Listener = Box<dyn Fn(Vec<(NodeId, String)>) + Send>;

#[derive(Default)]
pub(super) struct Addresses {
    /// The addresses at which hosts reach each other.
    pub(super) of_peers: BTreeMap<NodeId, String>,
    listeners: Vec<Listener>,
}

impl<S: SendMachine> Replicas<S> {
    /// Advertises a client port. If its address is `:port`, the others add the name at which they reach this host.
    pub(crate) fn advertise(&mut self, address: String, listener: Listener) {
        self.addresses.listeners.push(listener);
        self.groups.advertise(address);
    }

    pub(super) fn publish_addresses(&self) {
        let complete = |(host, address): (NodeId, &str)| {
            let of_peers = self.addresses.of_peers.get(&host);
            Some((host, complete_address(address, of_peers)?))
        };
        for listener in &self.addresses.listeners {
            listener(
                self.groups
                    .client_addresses()
                    .filter_map(complete)
                    .collect(),
            );
        }
    }
}
