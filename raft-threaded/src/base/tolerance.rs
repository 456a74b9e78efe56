//! The number of voters that may fail while some links between them are broken. The library and `raft-kv` both compile this file.

use raft_core::collections::sort_by;

/// Returns how many of the `able` voters may fail, whichever they are, while another voter still exchanges messages with a
/// majority of all `voters`. `is_broken` tells whether the first of two voters cannot reach the second.
///
/// The result is never too high. It can be too low if several links are broken.
pub(crate) fn failures_tolerated<T: Copy + PartialEq>(
    voters: usize,
    able: &[T],
    is_broken: impl Fn(T, T) -> bool,
) -> u64 {
    let majority = voters / 2 + 1;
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
