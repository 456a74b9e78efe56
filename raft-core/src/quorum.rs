//! Majorities of one set of voters. `Configuration` combines two sets during a joint phase.

use alloc::vec::Vec;

use crate::collections::sort_by;

/// Returns the size of a majority of `voters`. Any two majorities share a voter.
///
/// ```
/// # use raft_core::quorum::majority;
/// assert_eq!([majority(1), majority(2), majority(3), majority(4)], [1, 2, 2, 3]);
/// ```
#[must_use]
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns how many of the `able` voters may fail, whichever they are, while another voter still exchanges messages with a
/// majority of all `voters`. `is_broken` tells whether the first of two voters cannot reach the second.
///
/// The result is never too high. It can be too low if several links are broken.
#[must_use]
pub fn failures_tolerated<T: Copy + PartialEq>(
    voters: usize,
    able: &[T],
    is_broken: impl Fn(T, T) -> bool,
) -> u64 {
    let majority = majority(voters);
    let reach_of = |voter: &T| {
        let is_linked = |other: &&T| {
            *other == voter || !(is_broken(*voter, **other) || is_broken(**other, *voter))
        };
        able.iter().filter(is_linked).count()
    };
    let mut reaches: Vec<usize> = able.iter().map(reach_of).collect();
    sort_by(&mut reaches, |one, other| other.cmp(one));
    // After `failures`, one of the best connected `failures + 1` voters is left, and it has lost at most that many links.
    let survivable = reaches
        .iter()
        .enumerate()
        .take_while(|(failures, reach)| **reach >= majority + failures);
    survivable.last().map_or(0, |(failures, _)| failures as u64)
}

/// The state of a vote.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub enum Tally {
    /// A majority voted yes.
    Won,
    /// So many voted no that a majority of yes is impossible.
    Lost,
    /// Undecided.
    Open,
}

/// Counts votes. `None` is a voter that has not answered.
///
/// Without voters the result is never `Won`, so an empty configuration elects no leader.
pub fn tally(ballots: impl ExactSizeIterator<Item = Option<bool>>) -> Tally {
    let needed = majority(ballots.len());
    let mut granted = 0;
    let mut rejected = 0;
    let mut voters = 0;
    for ballot in ballots {
        voters += 1;
        match ballot {
            Some(true) => granted += 1,
            Some(false) => rejected += 1,
            None => {}
        }
    }
    if voters > 0 && granted >= needed {
        Tally::Won
    } else if voters - rejected < needed {
        Tally::Lost
    } else {
        Tally::Open
    }
}

/// The number of voters up to which no heap memory is allocated. Most clusters are smaller.
const INLINE_VOTERS: usize = 8;

/// Returns the largest value that a majority has reached, or `None` without voters.
///
/// Applied to match indexes this is the commit index; applied to acknowledged rounds, the confirmed round.
#[inline]
pub fn reached<T: Copy + Ord + Default>(mut values: impl ExactSizeIterator<Item = T>) -> Option<T> {
    let voters = values.len();
    if voters == 0 {
        return None;
    }
    // Once the values are sorted, those from `place` on are a majority.
    let place = voters - majority(voters);
    if voters == 3 && place == 1 {
        // Most clusters have three voters. Their result is the median.
        let (Some(a), Some(b), Some(c)) = (values.next(), values.next(), values.next()) else {
            return None;
        };
        return Some(a.min(b).max(a.max(b).min(c)));
    }
    if voters <= INLINE_VOTERS {
        let mut sorted = [T::default(); INLINE_VOTERS];
        for (end, value) in (0..INLINE_VOTERS).zip(values) {
            let mut slot = end;
            while slot > 0 && sorted[slot - 1] > value {
                sorted[slot] = sorted[slot - 1];
                slot -= 1;
            }
            sorted[slot] = value;
        }
        Some(sorted[place])
    } else {
        let mut sorted: Vec<T> = values.collect();
        sorted.sort_unstable();
        Some(sorted[place])
    }
}

#[cfg(test)]
mod tests {
    use super::{Tally, tally};

    #[test]
    fn an_election_is_decided_once_remaining_votes_cannot_change_it() {
        for (ballots, decided) in [
            ([None, None, None], Tally::Open),
            ([Some(true), Some(false), None], Tally::Open),
            ([Some(true), None, Some(true)], Tally::Won),
            ([Some(false), None, Some(false)], Tally::Lost),
        ] {
            assert_eq!(tally(ballots.into_iter()), decided, "{ballots:?}");
        }
    }
}
