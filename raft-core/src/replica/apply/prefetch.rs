//! Optimisation: reads the cache lines that a short drain and a task of a replica need.
//!
//! Read first: `groups/turns/prefetch.rs`, which says what it gains. The results have no meaning.

use crate::node::prefetch;
use crate::replica::{Replica, StateMachine};

impl<S: StateMachine> Replica<S> {
    /// Reads the cache lines of a short drain, as the first step in `node/hosting/prefetch.rs` does.
    #[inline(always)]
    pub(crate) fn prefetch_fields(&self) -> u64 {
        let lengths = self.results.len()
            ^ self.deadlines.len()
            ^ self.waiting.answered.len()
            ^ self.reads.answers.len();
        self.now.0
            ^ u64::from(self.calls.entries.is_some())
            ^ lengths as u64
            ^ prefetch::fields(&self.node)
            ^ self.machine_calls.prefetch()
            ^ u64::from(self.failures.contains)
            ^ u64::from(self.snapshots.is_overdue)
    }

    /// The second step, which includes the lines of a task.
    #[inline(always)]
    pub(crate) fn prefetch_parts(&self) -> u64 {
        let mut sum = prefetch::parts(&self.node);
        if let Some(executor) = &self.executor {
            sum ^= executor.applied.0
                ^ u64::from(executor.failures.contains)
                ^ executor.stopwatch.totals.prefetch()
                ^ u64::from(executor.sessions.is_empty());
        }
        if prefetch::awaits_proposal(&self.node) {
            sum ^= self.requests.arena.prefetch()
                ^ (self.requests.refused.len() ^ self.begun.len()) as u64
                ^ u64::from(self.directory.is_some());
        } else if let Some(answers) = &self.spare_answers {
            sum ^= answers.prefetch();
        }
        sum
    }
}
