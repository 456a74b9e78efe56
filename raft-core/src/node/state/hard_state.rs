//! The current term and the vote: all changes of a node's hard state.
//!
//! Read first: Figure 2, "Persistent state on all servers".
//!
//! Invariant: each change of the term, the vote or the promise schedules a write. Other modules can
//! only read the fields.

use core::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::node::storage::pending_writes::Persistence;
use crate::primitives::{HardState, Index, Member, Span, Term};

/// The hard state of a node, durable or not.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct CurrentHardState(HardState);

impl Deref for CurrentHardState {
    type Target = HardState;

    #[inline]
    fn deref(&self) -> &HardState {
        &self.0
    }
}

impl CurrentHardState {
    pub(in crate::node) const fn restored(hard_state: HardState) -> Self {
        Self(hard_state)
    }

    pub(in crate::node) const fn get(&self) -> HardState {
        self.0
    }

    /// Enters a later term. The vote belongs to the old one (S8), and so do the messages that wait
    /// for the disk.
    pub(in crate::node) fn enter_term(&mut self, term: Term, persistence: &mut Persistence) {
        assert!(term > self.0.term, "the current term never decreases");
        self.0.term = term;
        self.0.voted_for = None;
        persistence.forget_withheld();
        persistence.hard_state_changed();
    }

    /// Records the vote of the current term.
    pub(in crate::node) fn vote(&mut self, voted_for: Member, persistence: &mut Persistence) {
        self.0.voted_for = Some(voted_for);
        persistence.hard_state_changed();
    }

    /// Records the length of a lease promise, if no earlier one was as long (S43).
    pub(in crate::node) fn note_promise(&mut self, length: Span, persistence: &mut Persistence) {
        if length > self.0.promised {
            self.0.promised = length;
            persistence.hard_state_changed();
        }
    }

    /// Sets the value that the disk gets as its commit index. That need not be durable (S11), so
    /// this schedules no write. A caller that relies on the value has to schedule one.
    pub(in crate::node) const fn set_stored_commit(&mut self, commit: Index) {
        self.0.commit = commit;
    }

    /// Forgets everything. Only a blank store may do so, because it has promised nothing.
    pub(in crate::node) fn reset(&mut self, persistence: &mut Persistence) {
        self.0 = HardState::default();
        persistence.hard_state_changed();
    }
}
