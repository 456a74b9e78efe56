//! The age of the applied state, which stale reads report and limit.
//!
//! Read first: `requests/freshness.rs`.
//!
//! Invariant: a leader counts only from times at which a majority still followed it.

use serde::{Deserialize, Serialize};

use crate::log::raft_log::RaftLog;
use crate::node::Node;
use crate::primitives::{Index, Round, Span, Time};

/// The end of a leader's log at an earlier round, until a later entry is committed.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct LogAtRound {
    /// Index 0 before the first round.
    last: Index,
    at: Time,
}

impl LogAtRound {
    /// Takes the log at a new round. Returns a time at which its commit index was up to date: an
    /// entry that was appended after a round follows all that were committed then.
    fn advance(&mut self, log: &RaftLog, noop: Index, now: Time) -> Option<Time> {
        let is_passed = log.commit_index > self.last;
        let proven = (is_passed && self.last >= noop).then_some(self.at);
        // A commit may take several rounds.
        if is_passed || self.last == log.last().index {
            self.last = log.last().index;
            self.at = now;
        }
        proven
    }
}

impl Node {
    /// Returns how long ago the applied state was known to be up to date, in the driver's time
    /// unit; `None` while that is unknown.
    ///
    /// On the leader, this is the time since it started the latest round that a majority confirmed
    /// and whose commit index is applied. On other nodes, it is the time since the arrival of a
    /// heartbeat whose read index is applied. The delay of the heartbeat is not included, so the
    /// state may be older by that much. On a [host](crate::groups), busy groups get these times
    /// from their appends.
    #[must_use]
    pub fn staleness(&self, at: Time) -> Option<Span> {
        self.freshness.age(self.now.max(at))
    }

    /// Records the index that the applied state must reach to be up to date. Late heartbeats are
    /// ignored.
    pub(in crate::node) fn note_read_index(&mut self, round: Round, index: Index) {
        let now = self.now;
        if let Some(follower) = self.role.as_follower_mut()
            && follower.round < round
        {
            follower.round = round;
            self.freshness.note(index, now, self.apply.applied, now);
        }
    }

    /// Does the same for the commit index in an append with new entries, once in a heartbeat
    /// interval. With claims, such appends replace the heartbeats.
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
            self.freshness
                .note(commit, self.now, self.apply.applied, self.now);
        }
    }

    /// Updates the age of a leader's state from its commits, which replace rounds while it has
    /// claims.
    pub(in crate::node) fn note_commits_since_round(&mut self) {
        if self.claim.is_in_force()
            && let Some(leader) = self.role.as_leader_mut()
            && let Some(at) = leader
                .log_at_round
                .advance(&self.log, leader.noop, self.now)
        {
            self.freshness
                .note(self.log.commit_index, at, self.apply.applied, self.now);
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
                .note(self.log.commit_index, confirmed, applied, self.now);
        }
    }
}
