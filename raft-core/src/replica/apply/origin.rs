//! The cluster that a state machine's own store belongs to.
//!
//! Clusters that were created alike, or restored from one backup, have entries with the same ids. So a store names its
//! cluster, too. `Input::Solo` gives a log another cluster, and the store may lag behind that. It therefore also names the
//! members at its last entry, which the log has as well.
//!
//! Invariant: a store names a cluster only after the log has durably done so.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::{Buf, BufMut};

use crate::entry::{Entry, Payload};
use crate::membership::configuration::Configuration;
use crate::node::Restored;
use crate::primitives::{ClusterId, GroupId, Index};
use crate::replica::{Replica, StateMachine};
use crate::snapshot::SnapshotMeta;

/// The cluster and its members, as of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    group: GroupId,
    cluster: ClusterId,
    /// The result of [`sum_of_stores`].
    members: u128,
}

/// The relation of a store to the log beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kinship {
    /// The log continues the store.
    Own,
    /// The store may be that of the cluster before a restore or `Input::Solo`. The snapshot replaces it.
    Former,
    Foreign,
}

/// Returns a number that stands for the members of a configuration. The ids of stores are random.
fn sum_of_stores(configuration: &Configuration) -> u128 {
    let members = configuration.members().into_iter();
    members.fold(0, |sum, member| sum.wrapping_add(member.store.0))
}

impl Origin {
    const BYTES: usize = 40;

    pub(super) fn put(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.group.0);
        out.put_u128_le(self.cluster.0);
        out.put_u128_le(self.members);
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        (bytes.len() == Self::BYTES).then(|| Self {
            group: GroupId(bytes.get_u64_le()),
            cluster: ClusterId(bytes.get_u128_le()),
            members: bytes.get_u128_le(),
        })
    }

    /// Returns how a store with this origin, whose last entry is at `applied`, relates to a log.
    pub(super) fn kinship(self, applied: Index, log: &Restored) -> Kinship {
        let is_of_group = self.group == log.identity.group;
        if is_of_group && self.cluster == log.identity.cluster {
            return Kinship::Own;
        }
        let went_solo = is_of_group && goes_solo_after(applied, log);
        let snapshot = log.snapshot.as_ref();
        if let Some(snapshot) = snapshot.filter(|snapshot| applied <= snapshot.id.index) {
            // Both a restore and `Solo` make a configuration, and not before the last entry of the former cluster's store.
            if went_solo || applied <= snapshot.configured.index {
                return Kinship::Former;
            }
        } else if went_solo && self.members == sum_of_stores(configuration_at(applied, log)) {
            return Kinship::Own;
        }
        Kinship::Foreign
    }
}

fn configuration_at(index: Index, log: &Restored) -> &Configuration {
    let found = log.configurations.iter().rfind(|(at, _)| *at <= index);
    found.map_or(&log.configuration, |(_, configuration)| configuration)
}

/// Returns whether the log has an entry of `Input::Solo` after an index. No other change keeps none of the members.
fn goes_solo_after(index: Index, log: &Restored) -> bool {
    let mut later = log.configurations.iter().filter(|(at, _)| *at > index);
    later.any(|(at, configuration)| {
        let before = configuration_at(at.previous(), log);
        before.members().is_disjoint(&configuration.members())
    })
}

/// A configuration or a snapshot that the state machine is going to reach.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    index: Index,
    members: u128,
    /// The node's cluster, if the entry is known to belong to it.
    cluster: Option<ClusterId>,
}

/// The origin of the applied state, and its next changes in the order of their entries.
#[derive(Debug)]
pub(crate) struct Origins {
    present: Origin,
    changes: VecDeque<Change>,
    /// Whether the machine returned bytes of the replica at the start. One that drops them never has an agreement.
    pub(super) has_stored_bytes: bool,
}

impl Origins {
    /// Begins at the start of a log.
    pub(super) fn new(log: &Restored, has_stored_bytes: bool) -> Self {
        let present = Origin {
            group: log.identity.group,
            cluster: log.identity.cluster,
            members: sum_of_stores(&log.configuration),
        };
        let changes = VecDeque::new();
        Self {
            present,
            changes,
            has_stored_bytes,
        }
    }

    /// Returns the origin as of an entry that was just applied.
    pub(super) fn advance_to(&mut self, applied: Index) -> Origin {
        while let Some(change) = self.changes.front().copied()
            && change.index <= applied
        {
            self.changes.pop_front();
            self.present.members = change.members;
            self.present.cluster = change.cluster.unwrap_or(self.present.cluster);
        }
        self.present
    }
}

impl<S: StateMachine> Replica<S> {
    /// Notes the configurations among entries that the state machine is going to apply.
    #[inline]
    pub(crate) fn note_origin_of_entries(&mut self, entries: &[Entry]) {
        if !self.durable.exists() {
            return;
        }
        for entry in entries {
            if let Payload::Configuration(configuration) = &entry.payload {
                // During `Solo`, the node has its new identity before that is durable, and may still apply earlier entries.
                let identity = self.identity();
                let is_own = configuration.contains(identity.member);
                self.origin_changes.push(Change {
                    index: entry.id.index,
                    members: sum_of_stores(configuration),
                    cluster: is_own.then_some(identity.cluster),
                });
            }
        }
        self.pass_origin_changes();
    }

    /// Notes a snapshot that the state machine is going to restore. A blank node has joined its cluster with it.
    pub(crate) fn note_origin_of_snapshot(&mut self, snapshot: &SnapshotMeta) {
        if self.durable.exists() {
            self.origin_changes.push(Change {
                index: snapshot.id.index,
                members: sum_of_stores(&snapshot.configuration),
                cluster: Some(self.identity().cluster),
            });
            self.pass_origin_changes();
        }
    }

    /// Passes the changes on to the state machine's side, unless a task has that.
    pub(crate) fn pass_origin_changes(&mut self) {
        let executor = self.executor.as_mut();
        if let Some(origins) = executor.and_then(|executor| executor.origins.as_mut()) {
            origins.changes.extend(self.origin_changes.drain(..));
        }
    }
}
