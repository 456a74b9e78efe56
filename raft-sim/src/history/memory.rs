//! The positions that a search has already tried without success.
//!
//! Invariant: equal positions with the same optional operations done have the same possible continuations.

use super::budget::Budget;
use super::model::State;

/// The state of a search. Together with the set of optional operations that are done, it determines the possible
/// continuations.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Position {
    pub(super) state: State,
    /// Whether the last operation was optional.
    pub(super) after_optional: bool,
    /// The required operations that are done: the number of full words, and the words after them.
    pub(super) full_words: usize,
    pub(super) words: Box<[u64]>,
}

/// All visited positions, each with the sets of optional operations that were done.
#[derive(Debug, Default)]
pub(super) struct Memory {
    #[expect(
        clippy::disallowed_types,
        reason = "it is never iterated, and a search looks up millions"
    )]
    tried: std::collections::HashMap<Position, Vec<Box<[u64]>>>,
}

impl Memory {
    /// Records a visit of `position` with `done`, a set of optional operations. Returns false if the position was
    /// already visited with `done` or a subset of it.
    ///
    /// A subset is enough, because it had at least the same continuations.
    pub(super) fn is_new(
        &mut self,
        position: Position,
        done: &[u64],
        budget: &mut Budget<'_>,
    ) -> bool {
        let tried = self.tried.entry(position).or_default();
        budget.spend(1 + (tried.len() * done.len()) as u64 / 16);
        // Missing words are empty.
        let is_part = |fewer: &[u64]| {
            fewer.len() <= done.len() && fewer.iter().zip(done).all(|(a, b)| a & !b == 0)
        };
        if tried.iter().any(|fewer| is_part(fewer)) {
            return false;
        }
        tried.push(done.into());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{Memory, Position};
    use crate::history::model::State;
    use crate::history::naive;

    #[test]
    fn a_superset_of_a_visited_position_is_not_new() {
        let position = |state| Position {
            state,
            after_optional: false,
            full_words: 0,
            words: [1].into(),
        };
        let mut budget = naive::budget(0);
        let mut memory = Memory::default();
        let mut is_new = |done: &[u64]| memory.is_new(position(State::Unseen), done, &mut budget);
        assert!(is_new(&[0b110]));
        assert!(!is_new(&[0b110]));
        assert!(!is_new(&[0b111]));
        assert!(!is_new(&[0b110, 1]));
        assert!(is_new(&[0b011]));
        assert!(is_new(&[]));
        assert!(!is_new(&[0, 1]));
        assert!(memory.is_new(position(State::UnseenText), &[1], &mut budget));
    }
}
