//! The verdict about a replica's own state, for drivers that keep it across restarts.
//!
//! Invariant: a stored verdict is no dead end. It ends like any other, and `Input::Solo` sets it aside.

use alloc::vec::Vec;

use crate::event::{Event, Input};
use crate::primitives::Index;
use crate::replica::{Replica, StateMachine};

impl<S: StateMachine> Replica<S> {
    /// Returns the entry after which the state was found to be wrong, while it is.
    pub(crate) fn verdict(&self) -> Option<Index> {
        let verdicts = &self.comparison.as_ref().filter(|_| self.is_wrong)?.verdicts;
        let own = verdicts.get(&self.node.identity().member);
        own.map(|verdict| verdict.divergence.index)
    }

    /// Takes the state for wrong, as the verdict before this start did, until a comparison finds it equal.
    pub(crate) fn recall_verdict(&mut self, index: Index) {
        // The driver has this verdict in its store, and has to learn if it no longer holds.
        self.is_stored_wrong = Some(true);
        let own = self.node.identity().member;
        let status = self.node.status();
        let voters = status.configuration.voters.iter().copied();
        let others: Vec<_> = voters.filter(|member| *member != own).collect();
        if let Some(comparison) = &mut self.comparison
            && !others.is_empty()
        {
            let alert = comparison.differ(index, Vec::from([own]), others);
            comparison.is_recalled = true;
            self.judged(alert);
        }
    }

    /// Passes `Input::Solo` to the node, which judges it as if there were no verdict from before the start. If it is accepted,
    /// the next drain forgets all comparisons of the former cluster.
    #[cold]
    pub(crate) fn handle_solo(&mut self, solo: Event) {
        let before = self.node.identity();
        let is_recalled = self.is_wrong
            && self
                .comparison
                .as_ref()
                .is_some_and(|comparison| comparison.is_recalled);
        if is_recalled {
            self.tell(Input::StateJudged { is_wrong: false });
        }
        self.node.handle(solo);
        if is_recalled && self.node.identity() == before {
            self.tell(Input::StateJudged { is_wrong: true });
        }
    }
}
