//! Learns the client ports of further hosts, which each host tells its clients unasked.
//!
//! Invariant: a host has the same index in all groups. An address from the options is never forgotten, and a learned one only
//! when no host with a link names it.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Client;
use super::links::Host;
use super::servers::is_loopback;
use crate::NodeId;
use crate::remote::format::calls::take;

impl Client {
    /// Handles the list of ports that the host with this index has sent. A mere sign of life has none.
    pub(super) fn learn_hosts(&mut self, teller: usize, mut list: Bytes) {
        let list =
            take::<Vec<(NodeId, String)>>(&mut list).filter(|_| self.options.follows_members);
        let Some(mut list) = list else {
            return;
        };
        let given = self.options.nodes.len();
        // The loopback address of another machine would lead to some program on this one, which would get the password.
        let allows_loopback = self.options.nodes.iter().any(|given| is_loopback(given));
        list.retain(|(_, address)| allows_loopback || !is_loopback(address));
        self.hosts[teller].named = list;

        let mut named = self.named_addresses();
        for index in given..self.hosts.len() {
            let host = &mut self.hosts[index];
            let is_forgotten = !named.remove(&host.address);
            if core::mem::replace(&mut host.is_forgotten, is_forgotten) != is_forgotten {
                self.update_groups(index);
            }
        }
        for address in named {
            self.add_host(address);
        }
    }

    /// Returns the addresses that the hosts with a link name, apart from those of the hosts in the options.
    fn named_addresses(&self) -> BTreeSet<String> {
        let given = &self.hosts[..self.options.nodes.len()];
        // A host in the options may advertise another spelling of its address.
        let is_given = |node: NodeId, address: &String| {
            let mut hosts = given.iter();
            hosts.any(|host| host.id == Some(node) || host.address == *address)
        };
        let tellers = self.hosts.iter().filter(|host| host.has_link());
        let named = tellers.flat_map(|host| &host.named);
        let others = named.filter(|(node, address)| !is_given(*node, address));
        others.map(|(_, address)| address.clone()).collect()
    }

    /// Handles a host that cannot be reached. Another address that is named for its id may then be a new one.
    pub(super) fn look_elsewhere(&mut self, index: usize) {
        if self.hosts[index].id.take().is_none() {
            return;
        }
        let mut named = self.named_addresses();
        for host in self.hosts.iter().filter(|host| !host.is_forgotten) {
            named.remove(&host.address);
        }
        named.into_iter().for_each(|address| self.add_host(address));
    }

    /// Adds a host, in the place of a forgotten one if there is any.
    fn add_host(&mut self, address: String) {
        let is_free = |index: &usize| {
            self.hosts[*index].is_forgotten && self.links.values().all(|link| link.server != *index)
        };
        let index = (0..self.hosts.len())
            .find(is_free)
            .unwrap_or(self.hosts.len());
        match self.hosts.get_mut(index) {
            Some(forgotten) => *forgotten = Host::at(address),
            None => self.hosts.push(Host::at(address)),
        }
        self.update_groups(index);
    }

    fn update_groups(&mut self, index: usize) {
        let host = &self.hosts[index];
        for (_, group) in self.groups.iter_mut().filter(|(key, _)| key.is_some()) {
            group
                .servers
                .set_host(index, &host.address, host.is_forgotten);
        }
    }
}
