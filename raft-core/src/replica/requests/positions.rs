//! The positions of the states that queries have read, so that a subscriber can continue from a read.

use alloc::vec::Vec;

use crate::primitives::{Index, RequestId};
use crate::replica::{Position, Replica, StateMachine};

/// The last applied entry at the time of each answer to a query.
#[derive(Debug, Default)]
pub(crate) struct ReadIndexes {
    pub(crate) answers: Vec<(RequestId, Index)>,
    /// The number of answers that the last drain has returned. They come first, ordered by request.
    drained: usize,
}

impl ReadIndexes {
    /// Frees the answers of the last drain, before the next one.
    pub(super) fn shrink_to_fit(&mut self) {
        self.answers.drain(..core::mem::take(&mut self.drained));
        self.answers.shrink_to_fit();
    }

    /// Ends a drain, and forgets the answers of the one before.
    #[inline]
    pub(crate) fn end_drain(&mut self) {
        if !self.answers.is_empty() {
            self.answers.drain(..self.drained);
            self.answers.sort_unstable();
            self.drained = self.answers.len();
        }
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the position of the state that a query has read, if the last [`Replica::drain`] has returned its reply. The
    /// [events](Replica::events) after it are exactly the changes that the reply lacks.
    #[must_use]
    pub fn position_of(&self, query: RequestId) -> Option<Position> {
        let drained = &self.reads.answers[..self.reads.drained];
        let place = drained.binary_search_by_key(&query, |(request, _)| *request);
        Some(Position::after(self.identity(), drained[place.ok()?].1))
    }
}
