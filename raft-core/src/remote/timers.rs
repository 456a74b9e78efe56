//! A set of timers, ordered by the time at which they are due.

use alloc::collections::BTreeSet;

use crate::Time;

/// Timers for things with ids of type `T`. Timers that are due at the same time are ordered by their ids.
#[derive(Debug)]
pub(super) struct Timers<T> {
    ordered: BTreeSet<Timer<T>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timer<T> {
    due: Time,
    id: T,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self {
            ordered: BTreeSet::new(),
        }
    }
}

impl<T: Copy + Ord> Timers<T> {
    pub(super) fn insert(&mut self, due: Time, id: T) {
        self.ordered.insert(Timer { due, id });
    }

    /// Removes the timer that was inserted with this time and id. Returns whether it existed.
    pub(super) fn remove(&mut self, due: Time, id: T) -> bool {
        self.ordered.remove(&Timer { due, id })
    }

    /// Returns when the earliest timer is due.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.ordered.first().map(|timer| timer.due)
    }

    /// Returns the id of the earliest timer if it is due. The timer stays in the set.
    pub(super) fn first_due(&self, now: Time) -> Option<T> {
        let timer = self.ordered.first()?;
        (timer.due <= now).then_some(timer.id)
    }

    /// Removes the earliest timer if it is due, and returns its id.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<T> {
        let id = self.first_due(now)?;
        self.ordered.pop_first();
        Some(id)
    }
}
