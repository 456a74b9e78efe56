//! Finding entries that the new log lacks, because other logs have other entries in their place.
//!
//! Usually, these entries were never committed (§5.3, Figure 7). But if disks lost synced data, a majority can elect a leader
//! without committed entries (§5.4.1).

use crate::log::TermRuns;
use crate::primitives::{EntryId, Index, Term};

use super::Base;
use super::route::Route;

/// Entries of one log in whose place the new store has others, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// Number of the log that has them.
    pub place: usize,
    /// The first one.
    pub first: EntryId,
    /// The last one.
    pub last: EntryId,
    /// Whether that log knows that the first one was committed. The others may have been committed, too.
    pub is_committed: bool,
}

/// The new log, as far as the salvaged pieces show its terms.
pub(super) struct Made<'a> {
    pub(super) pieces: &'a [&'a TermRuns],
    pub(super) route: &'a Route,
    pub(super) base: Base,
    pub(super) last: EntryId,
}

impl Made<'_> {
    /// Returns the first and the last entry of a log that are not in the new one.
    pub(super) fn lacks(&self, log: &TermRuns) -> Option<(EntryId, EntryId)> {
        let indexes = (log.base().index.0 + 1..=log.last().index.0).map(Index);
        let ids = indexes.map(|index| EntryId {
            term: log.term(index).unwrap_or_default(),
            index,
        });
        // If two logs have the same entry, all entries before it are the same, too.
        let mut different = ids.rev().take_while(|id| self.contradicts(*id));
        let last = different.next()?;
        Some((different.last().unwrap_or(last), last))
    }

    fn contradicts(&self, id: EntryId) -> bool {
        if id.index > self.last.index {
            // After a gap, entries are missing for another reason.
            return self.route.cut_off.is_none();
        }
        self.term(id.index).is_some_and(|term| term != id.term)
    }

    /// Returns the term of an entry, if any piece shows it.
    fn term(&self, index: Index) -> Option<Term> {
        let base = self.base.id;
        if index == base.index {
            return Some(base.term);
        }
        let mut parts = self.route.parts.iter();
        if let Some(part) = parts.find(|part| (part.from..=part.to).contains(&index)) {
            return self.pieces[part.piece].term(index);
        }
        // Pieces with the last entry of the snapshot have the same entries before it.
        let pieces = self.pieces.iter();
        let same = pieces.filter(|piece| piece.term(base.index) == Some(base.term));
        let mut terms = same.filter_map(|piece| piece.term(index));
        terms.find(|term| *term > Term(0))
    }
}
