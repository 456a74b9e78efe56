//! The results of commands that may be this replica's own, although no request waits for them.
//!
//! A follower learns the entries of its proposals from the leader's reply, which precedes them. If
//! that reply is lost, it applies them before the repeated one arrives.
//!
//! Invariant: a result is kept only if its entry was appended after a proposal without a reply.

use alloc::collections::VecDeque;
use core::fmt;

use crate::primitives::{EntryId, Index};
use crate::replica::StateMachine;
use crate::replica::requests::sessions::Executed;

/// The most results. A replica has as many requests by default, each with its result.
const RESULTS_MAX: usize = 1 << 16;

/// The results of the entries after an index, in the order of the log.
pub(crate) struct Unclaimed<S: StateMachine> {
    after: Index,
    results: VecDeque<(EntryId, Option<Executed<S::Reply>>)>,
}

impl<S: StateMachine> Default for Unclaimed<S> {
    fn default() -> Self {
        Self {
            after: Index(0),
            results: VecDeque::new(),
        }
    }
}

impl<S: StateMachine> fmt::Debug for Unclaimed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Unclaimed");
        fields.field("after", &self.after).finish_non_exhaustive()
    }
}

impl<S: StateMachine> Unclaimed<S> {
    /// Drops the results up to an index, and keeps only later ones from now on.
    pub(super) fn advance(&mut self, after: Index) {
        self.after = after;
        let needless = self.results.partition_point(|(id, _)| id.index <= after);
        self.results.drain(..needless);
    }

    /// Keeps the result of the entry that was just applied, or drops it.
    #[cold]
    pub(super) fn offer(&mut self, id: EntryId, result: Executed<S::Reply>) {
        if id.index > self.after && self.results.len() < RESULTS_MAX {
            self.results.push_back((id, Some(result)));
        }
    }

    pub(super) fn claim(&mut self, id: EntryId) -> Option<Executed<S::Reply>> {
        let place = self.results.binary_search_by_key(&id, |(id, _)| *id);
        self.results[place.ok()?].1.take()
    }
}
