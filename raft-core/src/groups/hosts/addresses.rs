//! The addresses of the client ports of all hosts, which each host tells the others.
//!
//! Invariant: a host repeats its address with each pulse until the other one has confirmed it, and again whenever their link has
//! been down.

use alloc::string::String;
use alloc::vec::Vec;

use crate::groups::protocol::packet::Content;
use crate::groups::{Groups, GroupsOutput};
use crate::membership::change::ADDRESS_BYTES_MAX;
use crate::replica::StateMachine;
use crate::types::NodeId;

impl<S: StateMachine> Groups<S> {
    /// Tells the other hosts the address of this one's client port. From now on, [`GroupsOutput::AddressesChanged`] reports each
    /// change of [`Groups::client_addresses`].
    pub fn advertise(&mut self, address: String) {
        self.address = Some(address);
        for link in self.links.values_mut() {
            link.knows_our_address = false;
        }
        self.report_addresses();
    }

    /// Returns the addresses that this host and the linked ones have advertised.
    pub fn client_addresses(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let others = self.links.iter().map(|(host, link)| (*host, &link.address));
        let all = others.chain([(self.node, &self.address)]);
        // Hosts that have advertised no address are left out.
        all.filter_map(|(host, address)| Some((host, address.as_deref()?)))
    }

    /// Sends the address to the hosts that have not confirmed it. It is called once in each `pulse_interval`.
    pub(super) fn repeat_address(&mut self) {
        let Some(address) = &self.address else {
            return;
        };

        let mut messages = Vec::new();
        for (host, link) in &self.links {
            // `Advertise` came with the version that brought procedures. An older host could not decode it.
            if link.is_up() && link.has_procedures() && !link.knows_our_address {
                messages.push((*host, Content::Advertise(address.clone())));
            }
        }
        for (host, message) in messages {
            self.send(host, message);
        }
    }

    /// Stores the address of a linked host, and confirms it. An address that is too long is ignored.
    pub(in crate::groups) fn on_advertise(&mut self, host: NodeId, address: String) {
        let Some(link) = self.links.get_mut(&host) else {
            return;
        };
        if address.len() > ADDRESS_BYTES_MAX {
            return;
        }

        if link.address.as_ref() != Some(&address) {
            link.address = Some(address.clone());
            self.report_addresses();
        }
        // A repetition is confirmed too, because the earlier confirmation may have been lost.
        self.send(host, Content::Advertised(address));
    }

    /// Handles the confirmation of a host. One that names an earlier address of this host lets the repetitions go on.
    pub(in crate::groups) fn on_advertised(&mut self, host: NodeId, address: String) {
        if let Some(link) = self.links.get_mut(&host) {
            link.knows_our_address = self.address == Some(address);
        }
    }

    /// Tells the driver that [`Groups::client_addresses`] may have changed.
    pub(super) fn report_addresses(&mut self) {
        // A driver that advertises nothing may not know this output.
        if self.address.is_some() {
            self.outbox.push(GroupsOutput::AddressesChanged);
        }
    }
}
