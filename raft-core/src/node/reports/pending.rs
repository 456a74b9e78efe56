//! The node's view of its store and of its driver: the state that has to be stored, and the
//! completions that it waits for.
//!
//! Tests of a runtime compare this view before a crash with the one after the next start.

use core::fmt;
use core::hash::{Hash, Hasher};

use crate::log::TermRuns;
use crate::membership::configuration::Configurations;
use crate::node::{Node, Status};
use crate::primitives::HardState;

/// An [`Action`](crate::Action) whose completion the driver has not reported yet.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PendingAction {
    /// The node waits for `Input::Wiped`.
    Wipe,
    /// The node waits for `Input::Persisted`.
    Persist,
    /// The node waits for `Input::SnapshotRestored`.
    RestoreSnapshot,
    /// The node waits for `Input::Applied`.
    Apply,
    /// The node waits for `Input::LogRead`.
    ReadLog,
    /// The node waits for `Input::SnapshotTaken`.
    TakeSnapshot,
    /// The node waits for `Input::SnapshotReceived` or `Input::SnapshotFailed`.
    ReceiveSnapshot,
}

/// Names the action, and the report that completes it.
impl fmt::Display for PendingAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let report = match self {
            Self::Wipe => "`Wiped` with the new id",
            Self::Persist => "`Persisted` with the id, the `store` and `boot` of the write",
            Self::RestoreSnapshot => "`SnapshotRestored` with the id of the snapshot",
            Self::Apply => "`Applied` with the index of the last entry, of any kind",
            Self::ReadLog => "`LogRead` with the ticket",
            Self::TakeSnapshot => "`SnapshotTaken` with the result of `snapshot_meta`",
            Self::ReceiveSnapshot => "`SnapshotReceived`, or `SnapshotFailed` after a timeout",
        };
        write!(f, "`Action::{self:?}`, which ends with {report}")
    }
}

/// The node of a status. It is neither printed nor hashed with the status.
#[derive(Clone, Copy)]
pub(in crate::node) struct Whole<'a>(pub(in crate::node) &'a Node);

impl fmt::Debug for Whole<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl Hash for Whole<'_> {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

impl<'a> Status<'a> {
    /// Returns the current term, vote and promise, durable or not, with the commit index of the
    /// latest write.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.node.0.hard_state.get()
    }

    /// Returns whether the current identity, term, vote and promise were reported as durable.
    #[must_use]
    pub fn is_hard_state_durable(&self) -> bool {
        self.node.0.persistence.hard_state_is_durable()
    }

    /// Returns whether the node has nothing to write, and all of its writes were reported as
    /// durable.
    #[must_use]
    pub fn is_persisted(&self) -> bool {
        let writes = &self.node.0.persistence;
        !writes.is_writing() && !writes.has_unwritten(self.last.index)
    }

    /// Returns the terms of all entries in the log, durable or not.
    #[must_use]
    pub fn terms(&self) -> &'a TermRuns {
        self.node.0.log.terms()
    }

    /// Returns the configuration at the start of the log, and those in the log.
    #[doc(hidden)]
    pub const fn configurations(&self) -> &'a Configurations {
        &self.node.0.log.get().configurations
    }

    /// Returns whether the node waits for the completion of an action of this kind.
    #[must_use]
    pub fn waits_for(&self, action: PendingAction) -> bool {
        self.pending_actions().any(|pending| pending == action)
    }

    /// Returns the kinds of actions whose completion the node waits for. If a node makes no
    /// progress, look here first.
    pub fn pending_actions(&self) -> impl Iterator<Item = PendingAction> + use<> {
        let node = self.node.0;
        let cold = &*node.cold;
        let snapshots = node.snapshots();
        let restores = cold.restores.running().is_some();
        let applies = !restores && node.apply.applied < node.apply.handed;
        let kinds = [
            (PendingAction::Wipe, cold.emptying.is_some()),
            (PendingAction::Persist, node.persistence.is_writing()),
            (PendingAction::RestoreSnapshot, restores),
            (PendingAction::Apply, applies),
            (PendingAction::ReadLog, !cold.log_reads.is_empty()),
            (PendingAction::TakeSnapshot, snapshots.is_taking()),
            (PendingAction::ReceiveSnapshot, snapshots.is_receiving()),
        ];
        let kinds = kinds.into_iter();
        kinds.filter_map(|(kind, is_pending)| is_pending.then_some(kind))
    }
}
