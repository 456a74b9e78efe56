//! The terms of a whole log in compact form: one run for each term that has entries.
//!
//! Invariant: runs ascend in index and in term, and none is empty.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::primitives::{EntryId, Index, Term};

/// The terms of all entries of a log, run-length encoded. The log starts after its base.
///
/// ```
/// use raft_core::{EntryId, Index, Term, TermRuns};
///
/// let mut runs = TermRuns::new(EntryId::ZERO);
/// runs.append(EntryId { term: Term(1), index: Index(1) });
/// runs.append(EntryId { term: Term(3), index: Index(2) });
/// assert_eq!(runs.term(Index(2)), Some(Term(3)));
/// assert_eq!(runs.term(Index(3)), None);
/// ```
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Saved")]
pub struct TermRuns {
    base: EntryId,
    /// Without spare capacity: runs rarely change, and a process may have many idle groups.
    runs: Box<[EntryId]>,
    last: Index,
    /// A copy of the last run, or the base if there is none. Nearly all lookups need no other.
    #[serde(skip)]
    newest: EntryId,
}

/// The serialized fields.
#[derive(Deserialize)]
#[serde(rename = "TermRuns")]
struct Saved {
    base: EntryId,
    runs: Box<[EntryId]>,
    last: Index,
}

impl From<Saved> for TermRuns {
    fn from(Saved { base, runs, last }: Saved) -> Self {
        let mut terms = Self {
            base,
            runs,
            last,
            newest: base,
        };
        terms.copy_newest();
        terms
    }
}

impl TermRuns {
    /// Creates an empty log that starts after `base`.
    #[must_use]
    pub fn new(base: EntryId) -> Self {
        Self {
            base,
            runs: Box::default(),
            last: base.index,
            newest: base,
        }
    }

    /// Returns the entry before the first one: the last compacted entry, or zero.
    #[must_use]
    pub const fn base(&self) -> EntryId {
        self.base
    }

    /// Returns the last entry, or the base of an empty log.
    #[must_use]
    pub fn last(&self) -> EntryId {
        EntryId {
            term: self.newest.term,
            index: self.last,
        }
    }

    /// Returns the term of the entry at `index` or of the base; `None` outside the log.
    #[must_use]
    #[inline(always)]
    pub fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        Some(self.run_of(index).term)
    }

    /// Returns the run that contains `index`, which is in the log.
    #[inline(always)]
    fn run_of(&self, index: Index) -> EntryId {
        if self.newest.index <= index {
            self.newest
        } else {
            self.search_run(index)
        }
    }

    fn copy_newest(&mut self) {
        self.newest = self.runs.last().copied().unwrap_or(self.base);
    }

    #[inline(never)]
    fn change_runs(&mut self, change: impl FnOnce(&mut Vec<EntryId>)) {
        let mut runs = core::mem::take(&mut self.runs).into_vec();
        change(&mut runs);
        self.runs = runs.into_boxed_slice();
        self.copy_newest();
    }

    #[inline(never)]
    fn search_run(&self, index: Index) -> EntryId {
        self.runs[self.runs.partition_point(|run| run.index <= index) - 1]
    }

    /// Adds an entry.
    ///
    /// # Panics
    ///
    /// Panics if the entry does not directly follow the last one, or has a lower term.
    #[inline(always)]
    pub fn append(&mut self, id: EntryId) {
        let last = self.last();
        assert!(
            id.index == last.index.next(),
            "an entry is appended directly after the last one"
        );
        assert!(id.term >= last.term, "terms never decrease along the log");
        if self.runs.is_empty() || id.term > last.term {
            self.change_runs(|runs| {
                runs.reserve_exact(1);
                runs.push(id);
            });
        }
        self.last = id.index;
    }

    /// Adds consecutive entries whose terms do not decrease.
    ///
    /// # Panics
    ///
    /// Panics if the first entry does not directly follow the last one of the log, or has a lower term.
    #[inline(always)]
    pub(crate) fn append_run(
        &mut self,
        first: EntryId,
        last: EntryId,
        ids: impl Iterator<Item = EntryId>,
    ) {
        self.append(first);
        if first.term == last.term {
            self.last = last.index;
        } else {
            ids.skip(1).for_each(|id| self.append(id));
        }
    }

    /// Removes the entries from `from` on.
    ///
    /// # Panics
    ///
    /// Panics if `from` is not above the base, which is committed.
    pub fn truncate(&mut self, from: Index) {
        assert!(
            from > self.base.index,
            "the log is not truncated below its base"
        );
        let kept = self.runs.partition_point(|run| run.index < from);
        self.change_runs(|runs| runs.truncate(kept));
        self.last = self.last.min(from.previous());
    }

    /// Removes the entries up to `base`, which becomes the new base.
    ///
    /// # Panics
    ///
    /// Panics if `base` is not in the log.
    pub fn compact(&mut self, base: Index) {
        let term = self.term(base);
        let term = term.unwrap_or_else(|| panic!("a log is compacted to an index within it"));
        self.base = EntryId { term, index: base };
        let covering = self.runs.partition_point(|run| run.index <= base);
        let goes_on = self.last > base
            && self
                .runs
                .get(covering)
                .is_none_or(|run| run.index > base.next());
        let first = covering.saturating_sub(usize::from(goes_on));
        self.change_runs(|runs| {
            runs.drain(..first);
            if goes_on && let Some(run) = runs.first_mut() {
                run.index = base.next();
            }
        });
    }

    /// Returns the last entry whose index and term both do not exceed those of `hint`. Two logs may agree up to there,
    /// which is found without a search entry by entry (§5.3, the optimization at its end).
    #[must_use]
    pub fn best_match(&self, hint: EntryId) -> EntryId {
        let index = hint.index.min(self.last);
        if index <= self.base.index {
            return self.base;
        }
        let run = self.run_of(index);
        if run.term <= hint.term {
            return EntryId {
                term: run.term,
                index,
            };
        }
        // The result is the entry before the first run with a later term than the hint.
        let above = self.runs.partition_point(|run| run.term <= hint.term);
        let index = self.runs[above].index.previous();
        match above.checked_sub(1) {
            Some(below) => EntryId {
                term: self.runs[below].term,
                index,
            },
            None => self.base,
        }
    }

    /// Returns the first entry of each run, oldest first.
    #[must_use]
    pub fn runs(&self) -> &[EntryId] {
        &self.runs
    }

    /// Replaces the entries from `first` on with the runs of `other`, whose last entry is `last`. This joins the logs
    /// of successive segments.
    ///
    /// Returns false and changes nothing if this would leave a gap, or if the terms would decrease.
    #[must_use]
    pub fn splice(&mut self, first: Index, other: &[EntryId], last: Index) -> bool {
        if first <= self.base.index || first > self.last.next() {
            return false;
        }
        let ascending = other
            .windows(2)
            .all(|pair| pair[0].index < pair[1].index && pair[0].term < pair[1].term);
        let term_before = self.term(first.previous()).unwrap_or(self.base.term);
        let starts_there = other.first().is_some_and(|run| run.index == first);
        let ends_there = other.last().is_some_and(|run| run.index <= last);
        if !ascending || !starts_there || !ends_there || other[0].term < term_before {
            return false;
        }
        self.truncate(first);
        let joined = usize::from(!self.runs.is_empty() && other[0].term == term_before);
        self.change_runs(|runs| runs.extend_from_slice(&other[joined..]));
        self.last = last;
        true
    }
}
