//! The addresses of the client ports of all hosts, which each host tells the others.
//!
//! Invariant: a host repeats its address with each pulse until the other one has confirmed it, and again whenever their link has
//! been down.

use alloc::string::String;
use alloc::vec::Vec;

use crate::membership::change::ADDRESS_BYTES_MAX;
use crate::replica::StateMachine;
use crate::types::NodeId;

use super::packet::Content;
use super::{Groups, GroupsOutput};

impl<S: StateMachine> Groups<S> {
    /// Tells the other hosts the address of this one's client port. From now on, [`GroupsOutput::AddressesChanged`] reports each
    /// change of [`Groups::client_addresses`].
    pub fn advertise(&mut self, address: String) {
        self.address = Some(address);
        for link in self.links.values_mut() {
            link.knows_address = false;
        }
        self.report_addresses();
    }

    /// Returns the addresses that this host and the linked ones have advertised.
    pub fn client_addresses(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let others = self.links.iter().map(|(host, link)| (*host, &link.address));
        let all = others.chain([(self.node, &self.address)]);
        all.filter_map(|(host, address)| Some((host, address.as_deref()?)))
    }

    /// Sends the address to the hosts that have not confirmed it. It is called with each pulse.
    pub(super) fn repeat_address(&mut self) {
        let Some(address) = &self.address else {
            return;
        };
        let links = self.links.iter();
        let unaware =
            links.filter(|(_, link)| link.is_up() && link.has_procedures() && !link.knows_address);
        let messages = unaware.map(|(host, _)| (*host, Content::Advertise(address.clone())));
        for (host, message) in Vec::from_iter(messages) {
            self.send(host, message);
        }
    }

    pub(super) fn on_advertise(&mut self, host: NodeId, address: String) {
        let link = self.links.get_mut(&host);
        let Some(link) = link.filter(|_| address.len() <= ADDRESS_BYTES_MAX) else {
            return;
        };
        if link.address.replace(address.clone()).as_ref() != Some(&address) {
            self.report_addresses();
        }
        self.send(host, Content::Advertised(address));
    }

    pub(super) fn on_advertised(&mut self, host: NodeId, address: String) {
        if let Some(link) = self.links.get_mut(&host) {
            link.knows_address = self.address == Some(address);
        }
    }

    pub(super) fn report_addresses(&mut self) {
        // A driver that advertises nothing may not know this output.
        if self.address.is_some() {
            self.outbox.push(GroupsOutput::AddressesChanged);
        }
    }
}
