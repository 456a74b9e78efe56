//! A leader's replies to the proposals of one member, kept in case they are lost.
//!
//! Invariant: a reply keeps its own session, so it never answers a message of another boot or seed.
//! It is dropped at any sign that a rollback lets its receiver use that session again.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::message::{ForwardOutcome, Session};
use crate::node::parts::reserved::ForwardSession;

/// The capacity in replies that stays after a burst.
const CAPACITY_KEPT: usize = 64;

/// The replies that their receiver may still lack, oldest first.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Replies {
    sent: VecDeque<(Session, Vec<ForwardOutcome>)>,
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
        let sequence = ForwardSession::decode(session).sequence;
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
        self.sent.push_back((session, outcomes.to_vec()));
    }

    /// Drops the reply to the message with this number.
    pub(super) fn discard(&mut self, number: u64) {
        if let Some((_, outcomes)) = self.place(number).and_then(|place| self.sent.remove(place)) {
            self.outcomes -= outcomes.len();
        }
    }

    /// Returns the reply to the message with this number.
    pub(super) fn get(&self, number: u64) -> Option<&(Session, Vec<ForwardOutcome>)> {
        self.sent.get(self.place(number)?)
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
