//! Choosing the pieces of logs that together make one log.
//!
//! Invariant: two pieces are joined only if they share an entry or follow one another within a term. All entries of a
//! term come from one leader's log, and so does everything before them (§5.3).

use alloc::vec::Vec;

use crate::collections::sort;
use crate::log::TermRuns;
use crate::primitives::{EntryId, Index, Term};

/// One log, joined from pieces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Route {
    /// The parts in order, without gaps.
    pub(super) parts: Vec<Part>,
    /// The last entry of all pieces, if entries before it are missing.
    pub(super) cut_off: Option<EntryId>,
}

/// A range of entries from one piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    /// Index of the piece.
    pub(super) piece: usize,
    pub(super) from: Index,
    pub(super) to: Index,
}

/// The entry after which the new log begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Base {
    pub(super) id: EntryId,
    /// A term in which it was known to be committed: every later leader has it.
    pub(super) committed: Term,
}

/// Finds an unbroken sequence of entries after `base` to the last possible entry. Without a base there is none.
///
/// Each piece gives the terms of its entries. The term of its base is zero if it is unknown.
pub(super) fn find_route(pieces: &[&TermRuns], base: Option<Base>) -> Route {
    let mut route = Route::default();
    let known = base.map_or(EntryId::ZERO, |base| base.id);
    let mut ends: Vec<(EntryId, usize)> =
        pieces.iter().map(|piece| piece.last()).zip(0..).collect();
    ends.retain(|(last, _)| *last > known);
    sort(&mut ends);
    for (last, piece) in ends.into_iter().rev() {
        if let Some(parts) = base.and_then(|base| lead_up(pieces, piece, base)) {
            route.parts = parts;
            return route;
        }
        route.cut_off.get_or_insert(last);
    }
    route
}

/// Returns the parts that lead from the base to the end of a piece, or `None` if entries are missing.
fn lead_up(pieces: &[&TermRuns], mut piece: usize, base: Base) -> Option<Vec<Part>> {
    let after_base = base.id.index.next();
    let mut parts = Vec::new();
    let mut to = pieces[piece].last().index;
    loop {
        let first = first_of(pieces[piece]);
        let from = first.max(after_base);
        parts.push(Part { piece, from, to });
        if first <= after_base {
            parts.reverse();
            return follows(pieces[piece], base).then_some(parts);
        }
        let term = pieces[piece].term(first);
        let meets =
            |terms: &TermRuns| terms.term(first) == term || terms.term(first.previous()) == term;
        let others = pieces.iter().enumerate();
        let earlier = others.filter(|(_, other)| first_of(other) < first && meets(other));
        (piece, _) = earlier.min_by_key(|(_, other)| first_of(other))?;
        to = first.previous();
    }
}

/// Returns whether the entries of a piece above the base continue the log after it.
fn follows(piece: &TermRuns, Base { id, committed }: Base) -> bool {
    if piece.term(id.index) == Some(id.term) {
        return true;
    }
    let first = piece.term(id.index.next());
    let begins_there = first_of(piece) > id.index;
    begins_there && (first == Some(id.term) || first > Some(committed))
}

fn first_of(piece: &TermRuns) -> Index {
    piece.base().index.next()
}

#[cfg(test)]
mod tests {
    use super::{Base, Part, Route, find_route};
    use crate::log::TermRuns;
    use crate::primitives::{EntryId, Index};
    use alloc::vec::Vec;

    /// The base of a log without a snapshot.
    const START: Option<EntryId> = Some(EntryId::ZERO);

    /// Returns a piece with entries of these terms, from index `first` on.
    fn piece(first: u64, terms: &[u64]) -> TermRuns {
        let mut runs = TermRuns::new(EntryId::of(0, first - 1));
        for (term, index) in terms.iter().zip(first..) {
            runs.append(EntryId::of(*term, index));
        }
        runs
    }

    /// Returns a base that is known to be committed in the next term.
    fn committed(id: EntryId) -> Base {
        let committed = id.term.next();
        Base { id, committed }
    }

    fn check(
        pieces: &[TermRuns],
        base: Option<EntryId>,
        parts: &[(usize, u64, u64)],
        cut_off: Option<EntryId>,
    ) {
        let parts = parts.iter().map(|(piece, from, to)| Part {
            piece: *piece,
            from: Index(*from),
            to: Index(*to),
        });
        let expected = Route {
            parts: parts.collect(),
            cut_off,
        };
        let pieces: Vec<&TermRuns> = pieces.iter().collect();
        assert_eq!(find_route(&pieces, base.map(committed)), expected);
    }

    #[test]
    fn a_gap_is_filled_from_a_log_that_overlaps_both_sides() {
        let holes = [
            piece(1, &[1, 1]),
            piece(4, &[2, 2, 2]),
            piece(2, &[1, 1, 2]),
        ];
        check(&holes, START, &[(0, 1, 1), (2, 2, 3), (1, 4, 6)], None);
    }

    #[test]
    fn adjacent_pieces_with_the_same_term_are_joined() {
        let holes = [piece(1, &[1, 1, 2]), piece(4, &[2, 2])];
        check(&holes, START, &[(0, 1, 3), (1, 4, 5)], None);
        let others = [piece(1, &[1, 1, 1]), piece(4, &[2, 2])];
        check(&others, START, &[(0, 1, 3)], Some(EntryId::of(2, 5)));
    }

    #[test]
    fn unreachable_pieces_are_left_out_and_reported() {
        let holes = [piece(1, &[1, 1]), piece(4, &[2, 2, 2])];
        check(&holes, START, &[(0, 1, 2)], Some(EntryId::of(2, 6)));
        check(&holes, None, &[], Some(EntryId::of(2, 6)));
    }

    /// A longer log has fewer committed entries if its last term is lower (§5.4.1).
    #[test]
    fn the_log_with_the_highest_last_term_is_chosen() {
        let logs = [piece(1, &[1, 1, 1, 1]), piece(1, &[1, 2])];
        check(&logs, START, &[(1, 1, 2)], None);
    }

    /// The entry with the same index in another log may be a different one.
    #[test]
    fn logs_that_differ_where_they_meet_are_not_joined() {
        let logs = [piece(1, &[1, 1, 1]), piece(3, &[2, 2])];
        check(&logs, START, &[(0, 1, 3)], Some(EntryId::of(2, 4)));
    }

    /// Entry 10 was replaced while these nodes were away, so their later entries were never committed.
    #[test]
    fn only_pieces_that_follow_the_snapshot_are_appended_to_it() {
        let base = Some(EntryId::of(3, 10));
        for (piece, follows) in [
            (piece(9, &[2, 2, 5]), false),
            (piece(10, &[2, 5]), false),
            (piece(11, &[4]), false),
            (piece(11, &[3, 4]), true),
            (piece(11, &[5]), true),
            (piece(9, &[2, 3, 4]), true),
        ] {
            let last = piece.last();
            let parts = [(0, 11, last.index.0)];
            let expected = if follows { &parts[..] } else { &[] };
            check(&[piece], base, expected, (!follows).then_some(last));
        }
        // This piece begins after the snapshot's last entry, so it follows it.
        let mut after = TermRuns::new(EntryId::of(3, 10));
        after.append(EntryId::of(4, 11));
        check(&[after], base, &[(0, 11, 11)], None);
    }

    #[test]
    fn a_snapshot_replaces_all_entries_up_to_its_last() {
        let logs = [piece(3, &[2, 2, 2]), piece(1, &[1])];
        check(&logs, Some(EntryId::of(2, 4)), &[(0, 5, 5)], None);
        check(&logs, Some(EntryId::of(2, 5)), &[], None);
        check(&logs, Some(EntryId::of(3, 9)), &[], None);
    }
}
