//! A leader's replies to the proposals of one member, kept in case they are lost.
//!
//! Invariant: a reply keeps its own session, so it never answers a message of another boot or seed.
//! It is dropped at any sign that a rollback lets its receiver use that session again.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::codec::session::ForwardExchange;
use crate::message::{ForwardOutcome, Session};
use crate::primitives::Index;

/// The capacity in replies that stays after a burst.
const CAPACITY_KEPT: usize = 64;

/// The replies that an idle leader keeps. No later message tells it that the last ones have arrived.
const IDLE_REPLIES_MAX: usize = 8;

/// The outcomes of one reply.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
enum Outcomes {
    /// All proposals were appended, at consecutive indexes. This usual case needs no allocation.
    Appended {
        first: Index,
        count: usize,
    },
    Listed(Vec<ForwardOutcome>),
}

impl Outcomes {
    fn new(outcomes: &[ForwardOutcome]) -> Self {
        let count = outcomes.len();
        match outcomes.first() {
            Some(&ForwardOutcome::Appended(first))
                if appended_from(first)
                    .zip(outcomes)
                    .all(|(usual, found)| usual == *found) =>
            {
                Self::Appended { first, count }
            }
            Some(_) | None => Self::Listed(outcomes.to_vec()),
        }
    }

    const fn len(&self) -> usize {
        match self {
            Self::Appended { count, .. } => *count,
            Self::Listed(outcomes) => outcomes.len(),
        }
    }

    fn to_vec(&self) -> Vec<ForwardOutcome> {
        match self {
            Self::Appended { first, count } => appended_from(*first).take(*count).collect(),
            Self::Listed(outcomes) => outcomes.clone(),
        }
    }
}

fn appended_from(first: Index) -> impl Iterator<Item = ForwardOutcome> {
    (first.0..=u64::MAX).map(|index| ForwardOutcome::Appended(Index(index)))
}

/// The replies that their receiver may still lack, oldest first.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Replies {
    sent: VecDeque<(Session, Outcomes)>,
    /// The number of outcomes in all of them.
    outcomes: usize,
}

impl Replies {
    /// Keeps a reply. Drops those that its request shows to have arrived, and the oldest beyond
    /// `outcomes_max`.
    pub(super) fn keep(
        &mut self,
        session: Session,
        outcomes: &[ForwardOutcome],
        outcomes_max: usize,
    ) {
        let sequence = ForwardExchange::decode(session).sequence;
        let wanted = sequence.and_then(|sequence| sequence.bound).unwrap_or(0);
        self.outcomes += outcomes.len();
        while let Some((oldest, dropped)) = self.sent.front()
            && (oldest.counter < wanted || self.outcomes > outcomes_max)
        {
            self.outcomes -= dropped.len();
            self.sent.pop_front();
        }
        if self.sent.is_empty() {
            self.sent.shrink_to(CAPACITY_KEPT);
        }
        self.sent.push_back((session, Outcomes::new(outcomes)));
    }

    /// Frees all memory but that of the latest replies.
    pub(super) fn release_memory(&mut self) {
        let excess = self.sent.len().saturating_sub(IDLE_REPLIES_MAX);
        for (_, dropped) in self.sent.drain(..excess) {
            self.outcomes -= dropped.len();
        }
        self.sent.shrink_to_fit();
    }

    /// Drops the reply to the message with this number.
    pub(super) fn discard(&mut self, number: u64) {
        if let Some((_, outcomes)) = self.place(number).and_then(|place| self.sent.remove(place)) {
            self.outcomes -= outcomes.len();
        }
    }

    /// Returns the reply to the message with this number.
    pub(super) fn get(&self, number: u64) -> Option<(Session, Vec<ForwardOutcome>)> {
        let (session, outcomes) = self.sent.get(self.place(number)?)?;
        Some((*session, outcomes.to_vec()))
    }

    fn place(&self, number: u64) -> Option<usize> {
        // The numbers ascend, except behind a transfer that has held messages. The binary search
        // then misses some, whose outcome stays unknown.
        let place = self
            .sent
            .binary_search_by_key(&number, |(session, _)| session.counter);
        place.ok()
    }
}
