//! The addresses of the client ports of all hosts, which each host tells the others.
//!
//! Invariant: a host repeats its address with each pulse until the other one has confirmed it, and again whenever their link has
//! been down.

use alloc::string::String;
use alloc::vec::Vec;

use crate::connectivity::Connectivity;
use crate::groups::protocol::link::Link;
use crate::groups::protocol::packet::Content;
use crate::groups::{Groups, GroupsOutput};
use crate::membership::change::ADDRESS_BYTES_MAX;
use crate::primitives::NodeId;
use crate::replica::StateMachine;

/// Link timeouts after which a host that has not advertised an address counts as having no client
/// port. A program opens its port right after its start.
const ADVERTISE_TIMEOUTS: u64 = 4;

impl<S: StateMachine> Groups<S> {
    /// Tells the other hosts the address of this one's client port. From now on, [`GroupsOutput::AddressesChanged`] reports each
    /// change of [`Groups::client_addresses`] or [`Groups::connectivity`].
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

    /// Returns which hosts this one reaches, and whose client ports it still has to learn.
    #[must_use]
    pub fn connectivity(&self) -> Connectivity {
        Connectivity {
            reached: self.links_with(Self::is_reached).count(),
            unreached: self.links_with(Self::is_unreached).collect(),
            unnamed: self.links_with(Self::is_unnamed).collect(),
        }
    }

    /// Tells the driver if [`Groups::connectivity`] has changed. It is called once in each
    /// `pulse_interval`, and allocates nothing otherwise.
    pub(super) fn follow_connectivity(&mut self) {
        if self.address.is_none() {
            return;
        }
        let known = &self.connectivity;
        let is_same =
            |condition, hosts: &[NodeId]| self.links_with(condition).eq(hosts.iter().copied());
        let has_changed = self.links_with(Self::is_reached).count() != known.reached
            || !is_same(Self::is_unreached, &known.unreached)
            || !is_same(Self::is_unnamed, &known.unnamed);
        if has_changed {
            self.report_addresses();
        }
    }

    fn links_with(&self, condition: fn(&Self, &Link) -> bool) -> impl Iterator<Item = NodeId> {
        let links = self.links.iter();
        links.filter_map(move |(host, link)| condition(self, link).then_some(*host))
    }

    const fn is_reached(&self, link: &Link) -> bool {
        link.is_up()
    }

    fn is_unreached(&self, link: &Link) -> bool {
        let is_new = self.now < link.created + self.options.link_timeout;
        link.is_listed() && !link.is_up() && !is_new
    }

    fn is_unnamed(&self, link: &Link) -> bool {
        let due = link.up_since + self.options.link_timeout.times(ADVERTISE_TIMEOUTS);
        let has_no_port = link.is_up() && self.now >= due;
        link.is_listed() && link.address.is_none() && !has_no_port
    }

    /// Sends the address to the hosts that have not confirmed it. It is called once in each `pulse_interval`.
    pub(super) fn repeat_address(&mut self) {
        let Some(address) = &self.address else {
            return;
        };

        let mut messages = Vec::new();
        for (host, link) in &self.links {
            if link.is_up() && !link.knows_our_address {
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

    /// Tells the driver that [`Groups::client_addresses`] or [`Groups::connectivity`] may have changed.
    pub(super) fn report_addresses(&mut self) {
        // A driver that advertises nothing may not know this output.
        if self.address.is_some() {
            self.connectivity = self.connectivity();
            self.outbox.push(GroupsOutput::AddressesChanged);
        }
    }
}
