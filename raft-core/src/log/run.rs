//! Consecutive entries that are shared as a whole.
//!
//! Invariant: `bytes` is the size of the remaining entries.

use alloc::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::outline;
use crate::entry::Entry;
use crate::primitives::Index;

/// One or more entries. The last ones of the shared memory may have been truncated.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct Run {
    #[serde(with = "outline::entries")]
    entries: Arc<[Entry]>,
    /// The index of the first entry, which is in another cache line.
    first: Index,
    left: usize,
    bytes: u64,
}

impl Run {
    #[inline(always)]
    pub(super) fn new(entries: Arc<[Entry]>) -> Self {
        Self {
            first: entries[0].id.index,
            left: entries.len(),
            bytes: entries.iter().map(Entry::memory_bytes).sum(),
            entries,
        }
    }

    #[inline]
    pub(super) fn first(&self) -> Index {
        self.first
    }

    #[inline]
    pub(super) fn last(&self) -> Index {
        Index(self.first().0 + self.left as u64).previous()
    }

    /// Returns the size of the entries in memory.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns all entries and their size, unless some were truncated.
    #[inline]
    pub(super) fn shared(&self) -> Option<(&Arc<[Entry]>, u64)> {
        (self.left == self.entries.len()).then_some((&self.entries, self.bytes))
    }

    #[inline]
    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries[..self.left]
    }

    pub(super) fn get(&self, index: Index) -> Option<&Entry> {
        let place = index.0.checked_sub(self.first().0)?;
        self.entries().get(usize::try_from(place).ok()?)
    }

    /// Returns the size of the entries in `from..=to`.
    #[inline]
    pub(super) fn bytes_between(&self, from: Index, to: Index) -> u64 {
        if from <= self.first() && self.last() <= to {
            return self.bytes;
        }
        bytes_between(self.entries(), self.first(), from, to)
    }

    /// Removes the last entry. Returns its size, and whether any entries remain.
    pub(super) fn pop(&mut self) -> (u64, bool) {
        let popped = self.entries().last().map_or(0, Entry::memory_bytes);
        self.left -= 1;
        self.bytes -= popped;
        (popped, self.left > 0)
    }
}

/// Returns the entries in `from..=to`, of a list that begins at `first`.
pub(super) fn between(entries: &[Entry], first: Index, from: Index, to: Index) -> &[Entry] {
    let end = count(first, to).min(entries.len());
    let start = count(first, from.previous()).min(end);
    &entries[start..end]
}

/// Returns the size of the entries that [`between`] returns.
pub(super) fn bytes_between(entries: &[Entry], first: Index, from: Index, to: Index) -> u64 {
    let wanted = between(entries, first, from, to);
    wanted.iter().map(Entry::memory_bytes).sum()
}

/// Returns the number of entries from `first` to `last`.
pub(super) fn count(first: Index, last: Index) -> usize {
    let count = last.0.saturating_add(1).saturating_sub(first.0);
    usize::try_from(count).unwrap_or(usize::MAX)
}
