//! The addresses of peers: those in the configuration, and those that came with their messages.

use alloc::string::String;

use crate::collections::VecMap;
use crate::membership::configuration::Configuration;
use crate::primitives::Member;

/// The most nodes outside the configuration whose addresses are kept.
const GUESTS_MAX: usize = 64;

/// A report of the transport about an address, from the weaker claim to the stronger one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Messages to it may have been lost.
    Unreachable,
    /// The process there has ended.
    Down,
}

#[derive(Debug, Default)]
pub(super) struct AddressBook(VecMap<Member, Addresses>);

/// The addresses of a member.
#[derive(Debug, Default)]
struct Addresses {
    configured: Option<String>,
    told: Option<String>,
    /// The reports about these addresses since the last message of the member.
    faults: VecMap<String, Fault>,
}

impl AddressBook {
    pub(super) fn configure(&mut self, configuration: &Configuration) {
        for known in self.0.values_mut() {
            known.configured = None;
        }
        for (member, address) in &configuration.addresses {
            self.0.get_or_default(*member).configured = Some(address.clone());
        }
    }

    /// Notes that a node is alive, and stores the address for replies to it.
    pub(super) fn told(&mut self, member: Member, address: String) {
        if let Some(known) = self.0.get_mut(&member) {
            known.faults.clear();
        }
        if address.is_empty() {
            return;
        }
        let guests = self.0.values().filter(|known| known.configured.is_none());
        if guests.count() >= GUESTS_MAX && !self.0.contains_key(&member) {
            self.0.retain(|_, known| known.configured.is_some());
        }
        self.0.get_or_default(member).told = Some(address);
    }

    /// Returns the distinct addresses of a member. Either may be outdated.
    pub(super) fn of(&self, member: Member) -> impl Iterator<Item = &String> {
        self.0.get(&member).into_iter().flat_map(Addresses::all)
    }

    /// Notes a report, and returns the members whose addresses have all failed with it.
    pub(super) fn report(
        &mut self,
        address: &str,
        fault: Fault,
    ) -> impl Iterator<Item = (Member, Fault)> {
        let members = self.0.iter_mut();
        members.filter_map(move |(member, known)| Some((*member, known.report(address, fault)?)))
    }
}

impl Addresses {
    fn all(&self) -> impl Iterator<Item = &String> {
        let configured = self.configured.as_ref();
        let told = self.told.as_ref().filter(|told| Some(*told) != configured);
        configured.into_iter().chain(told)
    }

    /// Notes a report. Returns the fault of the member if the address is one of its own, and all of
    /// them have failed: an outdated address fails while the member is healthy.
    fn report(&mut self, address: &str, fault: Fault) -> Option<Fault> {
        let address = self.all().find(|own| *own == address)?.clone();
        let mut faults = core::mem::take(&mut self.faults);
        faults.retain(|reported, _| self.all().any(|own| own == reported));
        faults.insert(address, fault);
        self.faults = faults;
        // An address without a report gives `None`, which is the least value.
        self.all().map(|own| self.faults.get(own).copied()).min()?
    }
}
