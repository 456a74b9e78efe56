//! Chooses the hosts that take the replicas of a drain.
//!
//! Each group chooses when its turn comes, and again after its *target* has failed. So the choice
//! reflects the failures and the moves of the groups before it.
//!
//! Invariant: a host that has failed is only preferred less. Each group may still try it.

use alloc::collections::BTreeSet;

use crate::collections::{VecMap, sort_by_key};
use crate::primitives::NodeId;

use super::inventory::{Inventory, Stores};

/// The load and the failures of the hosts that may take replicas.
#[derive(Debug, Default)]
pub(super) struct Targets {
    /// The number of replicas on each host, including those that groups have reserved.
    replicas: VecMap<NodeId, usize>,
    /// The hosts that have failed to take a replica, and have not taken one since.
    failed: BTreeSet<NodeId>,
}

impl Targets {
    /// Counts the replicas in an inventory of all groups.
    pub(super) fn new(inventory: &Inventory) -> Self {
        let mut targets = Self::default();
        for (host, _) in inventory.groups.values().flat_map(Stores::iter) {
            *targets.replicas.get_or_default(host) += 1;
        }
        targets
    }

    /// Sorts hosts in the order in which a group prefers them: those that answer and are open, have
    /// not failed, already have its store, and have the fewest replicas.
    pub(super) fn sort(&self, hosts: &mut [NodeId], stores: &Stores, inventory: &Inventory) {
        sort_by_key(hosts, |host| {
            let is_unusable = !inventory.has_answered(*host) || inventory.closed.contains(host);
            let lacks_store = !stores.has_at(*host, |view| view.store.is_some());
            let replicas = self.replicas.get(host).copied();
            (
                is_unusable,
                self.failed.contains(host),
                lacks_store,
                replicas,
            )
        });
    }

    /// Counts a replica that a host is about to get. Otherwise all groups would choose the same host.
    pub(super) fn reserve(&mut self, host: NodeId) {
        *self.replicas.get_or_default(host) += 1;
    }

    /// Takes back a replica that a host has not got.
    pub(super) fn release(&mut self, host: NodeId) {
        let replicas = self.replicas.get_or_default(host);
        *replicas = replicas.saturating_sub(1);
    }

    pub(super) fn note_failure(&mut self, host: NodeId) {
        self.failed.insert(host);
    }

    pub(super) fn note_success(&mut self, host: NodeId) {
        self.failed.remove(&host);
    }
}
