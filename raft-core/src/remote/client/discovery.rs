//! Learns the client ports of further hosts, which each host tells its clients unasked.
//!
//! A host is a node with replicas of many groups. It sends its list after its welcome, and whenever the list changes. `Client::hosts`
//! begins with the hosts in the options. A host has a link from the moment at which the client begins to connect, not only after
//! the welcome. Only the link that the groups share counts: not a silent one.
//!
//! Invariant: a host has the same index in all groups. An address from the options is never forgotten, and a learned one only
//! when no host with a link names it, or when it turns out to be another spelling of a host in the options.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Client;
use super::links::{Host, NamedPort};
use super::servers::is_loopback;
use crate::NodeId;
use crate::collections::map_of;
use crate::remote::format::calls::{take, take_connectivity};
use crate::remote::link_id::LinkId;

impl Client {
    /// Handles the message that a host sends unasked: the list of ports, and the report of its links.
    pub(super) fn learn_hosts(&mut self, link: LinkId, mut message: Bytes) {
        // A mere sign of life has no list.
        let Some(list) = take::<Vec<(NodeId, String)>>(&mut message) else {
            return;
        };
        let ids = map_of(list.iter().map(|(node, address)| (address.clone(), *node)));
        if self.options.follows_members {
            self.learn_ports(self.links[&link].server, list);
        }
        for host in &mut self.hosts {
            host.named_as = ids.get(&host.address).copied().or(host.named_as);
        }
        // The driver of the port need not report its links.
        if let Some(report) = take_connectivity(&mut message) {
            self.learn_connectivity(link, report);
        }
    }

    /// Takes the list of ports of the host with the index `sender`. Adds the hosts that are new, and
    /// forgets the learned ones that no host names any more.
    fn learn_ports(&mut self, sender: usize, list: Vec<(NodeId, String)>) {
        // The loopback address of another machine would lead to some program on this one, which would get the password.
        let allows_loopback = self.options.nodes.iter().any(|given| is_loopback(given));
        self.hosts[sender].named = list
            .into_iter()
            .map(|(node, address)| NamedPort { node, address })
            .filter(|port| allows_loopback || !is_loopback(&port.address))
            .collect();

        // The learned hosts follow those from the options. After this loop, only the addresses of new hosts are left.
        let mut named = self.named_addresses();
        for index in self.options.nodes.len()..self.hosts.len() {
            let host = &mut self.hosts[index];
            let is_forgotten = !named.remove(&host.address);
            if host.is_forgotten != is_forgotten {
                host.is_forgotten = is_forgotten;
                self.update_groups(index);
            }
        }
        for address in named {
            self.add_host(address);
        }
    }

    /// Returns the addresses that the hosts with a link name, apart from those of the hosts in the options.
    ///
    /// A host keeps its last list when its link ends, so that list counts again while the client reconnects. The id of a host is known only
    /// from its welcome. Until then, another spelling of its address counts as a further host.
    fn named_addresses(&self) -> BTreeSet<String> {
        let given = &self.hosts[..self.options.nodes.len()];
        let mut addresses = BTreeSet::new();
        for sender in self.hosts.iter().filter(|host| host.has_link()) {
            for port in &sender.named {
                // The id counts, too: a host in the options may advertise another spelling of its address.
                let is_given = given
                    .iter()
                    .any(|host| host.id == Some(port.node) || host.address == port.address);
                if !is_given {
                    addresses.insert(port.address.clone());
                }
            }
        }
        addresses
    }

    /// Forgets the id of a host that cannot be reached, and adds the addresses that were left out for that id. They counted as other
    /// spellings of its address, but the host may have moved there.
    /// Called when a connection to the host could not be opened, or has gone silent.
    pub(super) fn look_elsewhere(&mut self, index: usize) {
        if self.hosts[index].id.take().is_none() {
            return;
        }
        let mut named = self.named_addresses();
        for host in self.hosts.iter().filter(|host| !host.is_forgotten) {
            named.remove(&host.address);
        }
        for address in named {
            self.add_host(address);
        }
    }

    /// Adds a host, in the place of a forgotten one if there is any.
    fn add_host(&mut self, address: String) {
        // A link names its host by the index, so the place is free only after the last link has ended.
        let is_free = |index: &usize| {
            self.hosts[*index].is_forgotten && self.links.values().all(|link| link.server != *index)
        };
        let index = match (0..self.hosts.len()).find(is_free) {
            Some(free) => {
                self.hosts[free] = Host::at(address);
                free
            }
            None => {
                self.hosts.push(Host::at(address));
                self.hosts.len() - 1
            }
        };
        self.update_groups(index);
    }

    /// Copies the host with this index into the servers of each group. A cluster of servers, whose key is `None`, has no hosts.
    fn update_groups(&mut self, index: usize) {
        let host = &self.hosts[index];
        for (key, group) in &mut self.groups {
            if key.is_some() {
                group
                    .servers
                    .set_host(index, &host.address, host.is_forgotten);
            }
        }
    }
}
