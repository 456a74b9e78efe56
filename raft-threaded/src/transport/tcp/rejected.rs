//! Machines whose connections this node has rejected lately, to tell why a member there sends nothing.

use std::collections::BTreeMap;
use std::net::IpAddr;

use raft_core::{Span, Time};

/// The time for which a rejection is known. Members connect again every second.
const LATELY: Span = Span::from_millis(5_000);
/// Maximum number of machines that are remembered.
const REMEMBERED_MAX: usize = 256;

/// The reason and the time of the last rejection, by machine.
#[derive(Debug, Default)]
pub(crate) struct Rejected(BTreeMap<IpAddr, (String, Time)>);

impl Rejected {
    pub(super) fn note(&mut self, machine: IpAddr, why: String, now: Time) {
        self.0.retain(|_, (_, at)| now < *at + LATELY);
        if self.0.len() < REMEMBERED_MAX {
            self.0.insert(machine, (why, now));
        }
    }

    /// Returns the reason of the last rejection of a machine that fits.
    pub(crate) fn last(&self, fits: impl Fn(IpAddr) -> bool, now: Time) -> Option<String> {
        let lately = self.0.iter().filter(|(_, (_, at))| now < *at + LATELY);
        let fitting = lately.filter(|(machine, _)| fits(**machine));
        let last = fitting.map(|(_, (why, at))| (at, why)).max();
        last.map(|(_, why)| why.clone())
    }
}
