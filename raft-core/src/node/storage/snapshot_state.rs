//! The snapshots that a node has, and those that it has asked its driver to take or to fetch.

use serde::{Deserialize, Serialize};

use crate::action::{Action, Alert};
use crate::collections::lazy_box::Initial;
use crate::primitives::{EntryId, Member, NodeId, SnapshotTicket, Span, Time};

use super::compaction::Compaction;

/// State of snapshots; a young group has none.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Snapshots {
    latest: Option<EntryId>,
    durable: Option<EntryId>,
    /// The snapshot that is being fetched.
    fetch: Option<Fetch>,
    failed_source: Option<NodeId>,
    /// When the snapshot that the driver was asked to take is overdue, or that alert is repeated.
    overdue: Option<Time>,
    pub(in crate::node) compaction: Compaction,
}

/// A snapshot that this node fetches.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Fetch {
    ticket: SnapshotTicket,
    at_least: EntryId,
    source: NodeId,
}

impl Initial for Snapshots {
    const INITIAL: &'static Self = &Self {
        latest: None,
        durable: None,
        fetch: None,
        failed_source: None,
        overdue: None,
        compaction: Compaction::NEW,
    };
}

impl Snapshots {
    /// Returns the latest snapshot that the node took or installed, even if its mark is not
    /// durable.
    pub(crate) const fn latest(&self) -> Option<EntryId> {
        self.latest
    }

    /// Returns the latest snapshot whose mark is durable.
    pub(crate) const fn durable(&self) -> Option<EntryId> {
        self.durable
    }

    /// Returns the size of the last snapshot file that was taken or transferred; 0 if it is
    /// unknown.
    pub(crate) const fn file_bytes(&self) -> u64 {
        self.compaction.snapshot_bytes()
    }

    /// Returns the node from which the last fetch failed.
    pub(crate) const fn failed_source(&self) -> Option<NodeId> {
        self.failed_source
    }

    /// Returns whether the driver was asked to take a snapshot, and has not reported one.
    pub(in crate::node) const fn is_taking(&self) -> bool {
        self.overdue.is_some()
    }

    /// Returns whether the driver was asked to fetch a snapshot, and has not reported the result.
    pub(in crate::node) const fn is_receiving(&self) -> bool {
        self.fetch.is_some()
    }

    /// Records a snapshot that was taken, installed, or found at the start.
    pub(in crate::node) const fn note_latest(&mut self, id: EntryId) {
        self.latest = Some(id);
        self.overdue = None;
    }

    pub(in crate::node) const fn note_durable(&mut self, id: EntryId) {
        self.durable = Some(id);
    }

    /// Returns the action for a peer that needs a snapshot while there is none: first a request to
    /// the driver, and then an alert after each `timeout`.
    pub(super) fn demand(&mut self, peer: Member, now: Time, timeout: Span) -> Option<Action> {
        let action = match self.overdue {
            None => Action::TakeSnapshot,
            Some(due) if due <= now => Action::Alert(Alert::SnapshotOverdue { peer }),
            Some(_) => return None,
        };
        self.overdue = Some(now + timeout);
        Some(action)
    }

    /// Returns whether an offer should begin a fetch.
    pub(super) fn accepts_offer(&mut self, id: EntryId, source: NodeId) -> bool {
        if self
            .fetch
            .is_some_and(|fetch| fetch.at_least.index >= id.index)
        {
            return false;
        }
        // The leader names different sources in turn. Skip the one that failed last: if fetches
        // time out at the interval of the offers, this node would otherwise always ask the same
        // source.
        self.failed_source.take() != Some(source)
    }

    pub(super) const fn begin_fetch(
        &mut self,
        ticket: SnapshotTicket,
        at_least: EntryId,
        source: NodeId,
    ) {
        self.fetch = Some(Fetch {
            ticket,
            at_least,
            source,
        });
    }

    /// Ends the fetch with this ticket, and returns the entry that its snapshot has to contain.
    pub(super) fn complete_fetch(&mut self, ticket: SnapshotTicket) -> Option<EntryId> {
        let fetch = self.fetch.take_if(|fetch| fetch.ticket == ticket)?;
        Some(fetch.at_least)
    }

    /// Ends a failed fetch. The leader repeats its offer, and another node may have the snapshot.
    pub(super) fn fail_fetch(&mut self, ticket: SnapshotTicket) {
        if let Some(fetch) = self.fetch.take_if(|fetch| fetch.ticket == ticket) {
            self.failed_source = Some(fetch.source);
        }
    }

    /// Forgets the fetch and its sources, which belong to another cluster.
    pub(in crate::node) fn forget_fetch(&mut self) {
        self.fetch = None;
        self.failed_source = None;
    }
}
