//! The roster: the hosts that a host knows, and those that the operator has made it forget.
//!
//! Hosts merge their rosters whenever these differ (`hosts/known_hosts.rs`). Merges give the same
//! result in any order, so no host has to be up during a change.
//!
//! Invariant: an entry is never removed, and its number of changes only grows. So an old list or an
//! old roster cannot undo a change. The only exception is a forgotten host that lists itself.

use serde::{Deserialize, Serialize};

use crate::codec::value_bytes;
use crate::collections::VecMap;
use crate::primitives::NodeId;

/// The most entries that a roster takes from other hosts. It bounds the memory that they can take.
const ENTRIES_MAX: usize = 4_096;

/// The hosts that a host knows, and those that it has forgotten. A driver stores it in any format
/// of Serde: see [`Groups::restore_hosts`](crate::groups::Groups::restore_hosts).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Roster {
    entries: VecMap<NodeId, Entry>,
}

/// The state of one host. Of two entries for a host, the greater one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Entry {
    /// How often the host was forgotten or listed again.
    changes: u64,
    is_forgotten: bool,
}

/// What a message between hosts says about the roster of its sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::groups) struct RosterNote {
    pub(in crate::groups) digest: u32,
    /// The roster itself, unless the receiver is known to have the same.
    pub(in crate::groups) roster: Option<Roster>,
}

impl Roster {
    /// Returns the hosts that are not forgotten, in ascending order.
    pub fn known(&self) -> impl Iterator<Item = NodeId> {
        let entries = self.entries.iter();
        entries.filter_map(|(host, entry)| (!entry.is_forgotten).then_some(*host))
    }

    /// Returns whether a host was known, and was taken off the list since.
    #[must_use]
    pub fn has_forgotten(&self, host: NodeId) -> bool {
        let entry = self.entries.get(&host);
        entry.is_some_and(|entry| entry.is_forgotten)
    }

    /// Adds a host that has no entry. One that is forgotten stays so.
    pub(in crate::groups) fn add(&mut self, host: NodeId) {
        self.entries.get_or_default(host);
    }

    /// Makes these the known hosts, and forgets all others but `own`.
    pub(in crate::groups) fn replace(&mut self, hosts: &[NodeId], own: NodeId) {
        // The others do not listen to a forgotten host, so it would take groups that no inventory
        // finds. It is listed again through one of them, unless none remains.
        let keeps_another = self
            .known()
            .any(|host| host != own && hosts.contains(&host));
        for host in hosts {
            self.add(*host);
        }
        for (host, entry) in &mut self.entries {
            let is_listed = hosts.contains(host);
            // A list need not include its own host.
            if *host == own && (!is_listed || keeps_another) {
                continue;
            }
            if *host == own && entry.is_forgotten {
                // This counts as no change, so any host that it lists later can undo it.
                *entry = Entry::default();
            } else if entry.is_forgotten == is_listed {
                entry.is_forgotten = !is_listed;
                entry.changes = entry.changes.saturating_add(1);
            }
        }
    }

    /// Takes the entries of another roster that are missing here, or are later.
    pub(in crate::groups) fn merge(&mut self, other: &Self) {
        for (host, theirs) in &other.entries {
            if self.entries.len() < ENTRIES_MAX || self.entries.contains_key(host) {
                let entry = self.entries.get_or_default(*host);
                *entry = (*entry).max(*theirs);
            }
        }
    }

    /// Returns a checksum, by which two hosts notice that their rosters differ.
    pub(in crate::groups) fn digest(&self) -> u32 {
        crc32fast::hash(&value_bytes(self))
    }
}
