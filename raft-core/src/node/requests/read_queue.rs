//! Decides when a leader may answer linearizable reads without a log entry (dissertation §6.4).
//!
//! Invariant: a queued read is confirmed only by a majority's replies to a round of heartbeats that began after the read was
//! requested (S38).

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::primitives::{Index, Round};

/// Reads that wait for the next round, and rounds that wait for a majority.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct ReadQueue<R> {
    waiting: Vec<R>,
    rounds: VecDeque<Batch<R>>,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Batch<R> {
    round: Round,
    index: Index,
    reads: Vec<R>,
}

impl<R> Default for ReadQueue<R> {
    fn default() -> Self {
        Self {
            waiting: Vec::new(),
            rounds: VecDeque::new(),
        }
    }
}

impl<R> ReadQueue<R> {
    /// Adds a read.
    pub(crate) fn push(&mut self, read: R) {
        self.waiting.push(read);
    }

    pub(crate) fn is_empty(&self) -> bool {
        let Self { waiting, rounds } = self;
        waiting.is_empty() && rounds.is_empty()
    }

    /// Returns whether reads wait for a new round.
    pub(crate) fn needs_round(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Starts a round. All waiting reads may be answered at `index` once the round is confirmed.
    pub(crate) fn begin(&mut self, round: Round, index: Index) {
        if self.waiting.is_empty() {
            return;
        }
        assert!(
            self.rounds.back().is_none_or(|last| last.round < round),
            "rounds are numbered upwards"
        );
        self.rounds.push_back(Batch {
            round,
            index,
            reads: core::mem::take(&mut self.waiting),
        });
    }

    /// Returns the next reads whose round is at most `round` and whose index is at most `committed`, with that index.
    pub(crate) fn confirmed(&mut self, round: Round, committed: Index) -> Option<(Index, Vec<R>)> {
        let front = self.rounds.front()?;
        if front.round > round || front.index > committed {
            return None;
        }
        let batch = self.rounds.pop_front()?;
        Some((batch.index, batch.reads))
    }

    /// Keeps only the reads for which `is_so` returns true.
    pub(crate) fn retain(&mut self, is_so: impl Fn(&R) -> bool) {
        self.waiting.retain(&is_so);
        for batch in &mut self.rounds {
            batch.reads.retain(&is_so);
        }
        self.rounds.retain(|batch| !batch.reads.is_empty());
    }

    /// Returns all remaining reads, after the end of the leadership.
    pub(crate) fn into_rest(self) -> impl Iterator<Item = R> {
        self.rounds
            .into_iter()
            .flat_map(|batch| batch.reads)
            .chain(self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn reads_wait_until_they_are_confirmed_or_dropped() {
        let mut queue = ReadQueue::default();
        queue.push('a');
        queue.push('b');
        queue.begin(Round(1), Index(5));
        for read in ['c', 'd', 'e'] {
            queue.push(read);
        }
        assert_eq!(queue.confirmed(Round(0), Index(5)), None);
        assert_eq!(queue.confirmed(Round(1), Index(4)), None);
        queue.retain(|read| !['a', 'c'].contains(read));
        let confirmed = queue.confirmed(Round(1), Index(5));
        assert_eq!(confirmed, Some((Index(5), vec!['b'])));
        assert!(queue.into_rest().eq(['d', 'e']));
    }
}
