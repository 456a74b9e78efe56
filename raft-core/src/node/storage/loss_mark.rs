//! The form in which a hard state records that its disk has lost committed entries.
//!
//! The fields of `HardState` are fixed for all drivers, so the mark uses reserved values:
//!
//! - A commit index above the last entry is the last lost index. Every version then takes the whole
//!   log for committed, so the mark is written only once that is true.
//! - The term of the loss has to outlast a restart, too: a later term may have had no leader, so no
//!   log would reach it. The vote of each later term names the right node, but has the loss instead
//!   of that node's store. Every version takes this for a vote, and gives no second one in the
//!   term.
//!
//! Invariant: no other module knows how these values encode a loss.

use crate::primitives::{EntryId, HardState, Index, Member, StorageId, Term};

/// Marks the store in a vote that stands for a loss. The ids of real stores are random.
const LOSS_IN_VOTE: u64 = u64::from_le_bytes(*b"lossterm");

/// The last lost index, and the term of the leader that reported it. That leader and all later ones
/// have the entries, so every log has them whose last entry is at least this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LossMark(pub(super) EntryId);

impl LossMark {
    /// Returns the mark in the hard state of a log that ends at `last`, if there is one.
    pub(super) fn decode(hard_state: &HardState, last: Index) -> Option<Self> {
        let index = hard_state.commit;
        if index <= last {
            return None;
        }
        let stored = hard_state.voted_for.and_then(|vote| term_in(vote, index));
        let term = stored.unwrap_or(hard_state.term);
        Some(Self(EntryId { term, index }))
    }

    /// Returns the value of `HardState::commit` that records the loss.
    pub(super) const fn commit(self) -> Index {
        self.0.index
    }

    /// Returns the value of `HardState::voted_for` for a vote during the loss. The upper half of
    /// the store has the index, and the lower half the term.
    pub(super) fn vote_for(self, candidate: Member) -> Member {
        let Self(EntryId { term, index }) = self;
        let store = StorageId(u128::from(LOSS_IN_VOTE ^ index.0) << 64 | u128::from(term.0));
        Member { store, ..candidate }
    }
}

/// Returns the term in a vote that stands for the loss up to `index`. The vote may also be a real
/// one, or be left from an earlier loss.
fn term_in(vote: Member, index: Index) -> Option<Term> {
    let term = Term(0);
    let without_term = LossMark(EntryId { term, index }).vote_for(vote);
    u64::try_from(vote.store.0 ^ without_term.store.0)
        .ok()
        .map(Term)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the mark in a hard state of term 9, whose log ends at index 4.
    fn decoded(commit: Index, voted_for: Option<Member>) -> Option<LossMark> {
        let hard_state = HardState {
            term: Term(9),
            voted_for,
            commit,
            ..HardState::default()
        };
        LossMark::decode(&hard_state, Index(4))
    }

    #[test]
    fn a_mark_keeps_its_term_through_a_later_vote() {
        let mark = LossMark(EntryId::of(3, 7));
        let vote = mark.vote_for(Member::of(2));
        assert_eq!(vote.node, Member::of(2).node);
        assert_eq!(decoded(mark.commit(), Some(vote)), Some(mark));
        assert_eq!(decoded(Index(4), Some(vote)), None);
    }

    #[test]
    fn other_votes_leave_the_loss_in_the_stored_term() {
        let of_earlier_loss = LossMark(EntryId::of(3, 6)).vote_for(Member::of(2));
        for vote in [None, Some(Member::of(2)), Some(of_earlier_loss)] {
            assert_eq!(decoded(Index(7), vote), Some(LossMark(EntryId::of(9, 7))));
        }
    }
}
