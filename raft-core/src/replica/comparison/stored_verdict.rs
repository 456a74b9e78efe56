//! The verdict about a replica's own state, for drivers that keep it across restarts.
//!
//! Invariant: a stored verdict is no dead end. It ends like any other, and `Input::Solo` sets it aside.

use alloc::vec::Vec;

use crate::replica::{Replica, StateMachine};
use crate::types::{ClusterId, Index};

impl<S: StateMachine> Replica<S> {
    /// Returns the entry after which the state was found to [be wrong](Replica::is_wrong), while it is.
    ///
    /// Store it whenever it begins or ends, for example with [`SnapshotStore::store_verdict`](crate::wal::SnapshotStore::store_verdict),
    /// and pass it to [`Replica::recall_verdict`] at the next start. Otherwise a restart of all members erases the verdict,
    /// and this replica serves until the leader's first comparison has ended.
    #[must_use]
    pub fn verdict(&self) -> Option<Index> {
        let verdicts = &self.comparison.as_ref().filter(|_| self.is_wrong)?.verdicts;
        let own = verdicts.get(&self.node.identity().member);
        own.map(|verdict| verdict.divergence.index)
    }

    /// Takes the state for wrong, as the [verdict](Replica::verdict) before this start did, until a comparison finds it equal.
    ///
    /// Call it after [`Replica::compare_states`]. It has no effect without comparisons, or without other voters. This may be
    /// the last copy of the state, so `Input::Solo` is accepted until a comparison confirms the verdict.
    pub fn recall_verdict(&mut self, index: Index) {
        let (own, status) = (self.node.identity().member, self.node.status());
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

    /// Ends a verdict from before the start, because an operator has asked this member of `cluster` to go on alone.
    #[cold]
    pub(crate) fn set_recalled_verdict_aside(&mut self, cluster: ClusterId) {
        let identity = self.node.identity();
        if let Some(comparison) = &mut self.comparison
            && comparison.is_recalled
            && cluster == identity.cluster
        {
            comparison.verdicts.remove(&identity.member);
            self.follow_verdict();
        }
    }
}
