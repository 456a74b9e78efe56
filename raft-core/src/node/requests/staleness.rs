//! The age of the applied state, which stale reads report and limit.
//!
//! Read first: `parts/freshness.rs`.
//!
//! Invariant: a leader counts only from times at which a majority still followed it.

use crate::node::Node;
use crate::types::{Index, Round, Span, Time};

impl Node {
    /// Returns how long ago the applied state was known to be up to date, in the driver's time unit; `None` while that
    /// is unknown.
    ///
    /// On the leader, this is the time since it started the latest round that a majority confirmed and whose commit
    /// index is applied. On other nodes, it is the time since the arrival of a heartbeat whose read index is applied.
    /// The delay of the heartbeat is not included, so the state may be older by that much. On a [host](crate::groups), busy groups get
    /// these times from their appends.
    #[must_use]
    pub fn staleness(&self, at: Time) -> Option<Span> {
        self.freshness.age(self.now.max(at))
    }

    /// Records the index that the applied state must reach to be up to date. Late heartbeats are ignored.
    pub(in crate::node) fn note_read_index(&mut self, round: Round, index: Index) {
        let now = self.now;
        if let Some(follower) = self.role.as_follower_mut()
            && follower.round < round
        {
            follower.round = round;
            self.freshness.note(index, now, self.apply.applied);
        }
    }

    /// Does the same for the commit index in an append with new entries, once in a heartbeat interval. With claims, such appends
    /// replace the heartbeats.
    #[inline(always)]
    pub(in crate::node) fn note_commit_of_append(&mut self, commit: Index) {
        let is_due = self.claim.is_in_force()
            && self
                .freshness
                .age(self.now)
                .is_none_or(|age| age >= self.options.heartbeat_interval);
        // A new leader may not know which entries of earlier terms are committed.
        if is_due
            && self.freshness.awaits().is_none()
            && self.log.term(commit) == Some(self.hard_state.term)
        {
            self.freshness.note(commit, self.now, self.apply.applied);
        }
    }

    /// Updates the age of a leader's state from its commits. An entry that was appended after a round follows all
    /// that were committed then.
    pub(in crate::node) fn note_commits_since_round(&mut self) {
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        if !self.claim.is_in_force() {
            return;
        }
        let (last, at) = leader.last_at_round;
        let is_passed = self.log.commit_index > last;
        if is_passed && last >= leader.noop {
            self.freshness
                .note(self.log.commit_index, at, self.apply.applied);
        }
        // A commit may take several rounds.
        if is_passed || last == self.log.last().index {
            leader.last_at_round = (self.log.last().index, self.now);
        }
    }

    /// Updates the age of the applied state from the latest round that a majority has confirmed.
    pub(in crate::node) fn note_confirmed(&mut self) {
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        if self.log.commit_index < leader.noop {
            return;
        }
        let confirmed = self
            .leader_view()
            .and_then(|view| view.of_majority(Some(self.now), |peer| peer.confirmed));
        if let Some(Some(confirmed)) = confirmed {
            let applied = self.apply.applied;
            self.freshness
                .note(self.log.commit_index, confirmed, applied);
        }
    }
}
