//! The log as consensus sees it: the terms of all entries, and the newest entries themselves.
//!
//! Invariant: entries that are not durable are in memory, and so are a leader's uncommitted entries of
//! its own term. All others can be read back from the disk.
//!
//! `durable` may lie below the start of the log after a snapshot was installed, until the snapshot is durable.

pub(crate) mod raft_log;
mod run;
mod sizes;
mod slices;
mod terms;
#[cfg(test)]
#[expect(clippy::cast_possible_truncation, reason = "small numbers")]
mod tests;

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::codec::outline;
use crate::entry::Entry;
use crate::primitives::{EntryId, Index, Term};

use self::run::{Run, between, bytes_between, count};
use self::sizes::LogSizes;
pub use self::terms::TermRuns;

/// Length of the runs that hold entries loaded at a restart. The memory of a run is freed as a whole.
const RESTORED_RUN: usize = 64;

/// The terms of all entries, a bounded tail of entries, and the last durable index.
///
/// The tail consists of runs: entries that were received together, or first requested together. Peers at the same
/// index, the disk and the state machine share a run as it is, which takes no work for each entry.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
// Only appends need the last field.
#[repr(C)]
pub(crate) struct Log {
    terms: TermRuns,
    /// First index that counts as in memory; one past the last entry if there is none. The oldest run may begin before
    /// it.
    first: Index,
    tail_bytes: u64,
    durable: Index,
    undurable_bytes: u64,
    /// Oldest first, without gaps.
    runs: VecDeque<Run>,
    /// Entries after the last run that were not requested yet, mostly a leader's own.
    #[serde(with = "outline::entries")]
    open: Vec<Entry>,
    sizes: LogSizes,
}

impl Log {
    /// Creates a log whose entries are all durable. `tail` contains its last entries, as many as were loaded.
    pub(crate) fn new(terms: TermRuns, tail: Vec<Entry>) -> Self {
        let durable = terms.last().index;
        assert!(
            tail.last().is_none_or(|last| last.id == terms.last()),
            "the tail ends with the last entry of the log"
        );
        let unknown = Index(durable.0.saturating_sub(tail.len() as u64));
        let mut sizes = LogSizes::new(unknown);
        let runs: VecDeque<Run> = tail
            .chunks(RESTORED_RUN)
            .map(|chunk| Run::new(chunk.into()))
            .collect();
        for run in &runs {
            sizes.appended(run.entries().len(), run.bytes());
        }
        Self {
            terms,
            sizes,
            tail_bytes: runs.iter().map(Run::bytes).sum(),
            runs,
            open: Vec::new(),
            first: unknown.next(),
            durable,
            undurable_bytes: 0,
        }
    }

    pub(crate) fn terms(&self) -> &TermRuns {
        &self.terms
    }

    /// Returns the distribution of bytes over the log.
    pub(crate) const fn sizes(&self) -> &LogSizes {
        &self.sizes
    }

    /// Returns the entry before the first one: the last compacted entry, or zero.
    pub(crate) const fn base(&self) -> EntryId {
        self.terms.base()
    }

    #[inline]
    pub(crate) fn last(&self) -> EntryId {
        self.terms.last()
    }

    #[inline(always)]
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        self.terms.term(index)
    }

    #[inline(always)]
    pub(crate) fn id(&self, index: Index) -> Option<EntryId> {
        self.term(index).map(|term| EntryId { term, index })
    }

    pub(crate) const fn durable(&self) -> Index {
        self.durable
    }

    pub(crate) const fn undurable_bytes(&self) -> u64 {
        self.undurable_bytes
    }

    /// Returns the size of the entries that count as in memory. The oldest run is kept until its last entry is evicted.
    pub(crate) const fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    /// Returns whether the entry at `index` can be read without the disk.
    #[inline]
    pub(crate) fn in_memory(&self, index: Index) -> bool {
        index >= self.first && index <= self.last().index
    }

    /// Reads its cache lines: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(crate) fn prefetch(&self) -> u64 {
        self.terms.last().index.0 ^ self.runs.len() as u64 ^ self.durable.0
    }

    #[inline(always)]
    pub(crate) fn prefetch_runs(&self) -> u64 {
        self.runs.back().map_or(0, Run::bytes)
    }

    /// Returns the first entry of the newest run, which is usually the next one to be applied.
    #[inline(always)]
    pub(crate) fn newest_entry(&self) -> Option<&Entry> {
        self.runs.back()?.entries().first()
    }

    /// Adds an entry, which is not durable yet.
    #[inline(always)]
    pub(crate) fn append(&mut self, entry: Entry) {
        self.terms.append(entry.id);
        self.note_appended(1, entry.memory_bytes());
        self.open.push(entry);
    }

    /// Adds entries, which are not durable yet, as a run that can be shared.
    pub(crate) fn append_run(&mut self, entries: Arc<[Entry]>) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return;
        };
        if !self.open.is_empty() {
            self.close(self.open.len());
        }
        let ids = entries.iter().map(|entry| entry.id);
        self.terms.append_run(first.id, last.id, ids);
        let run = Run::new(entries);
        self.note_appended(run.entries().len(), run.bytes());
        self.push_run(run);
    }

    #[inline(always)]
    fn note_appended(&mut self, entries: usize, bytes: u64) {
        self.sizes.appended(entries, bytes);
        self.tail_bytes += bytes;
        self.undurable_bytes += bytes;
    }

    /// Moves the first `count` entries of `open` into a new run.
    fn close(&mut self, count: usize) {
        if count > 0 {
            let run = Run::new(self.open.drain(..count).collect());
            self.push_run(run);
        }
    }

    #[inline(always)]
    fn push_run(&mut self, run: Run) {
        if self.runs.capacity() == 0 {
            // Many logs never have a second run.
            self.runs.reserve_exact(1);
        }
        self.runs.push_back(run);
    }

    /// Moves the entries of `open` up to `last` into a new run, if there are any.
    fn close_up_to(&mut self, last: Index) {
        self.close(count(self.open_first(), last).min(self.open.len()));
    }

    /// Frees unused memory.
    pub(crate) fn shrink_to_fit(&mut self) {
        if self.open.is_empty() {
            self.open = Vec::new();
        }
        self.sizes.shrink_to_fit();
        if self.runs.capacity() > 2 * self.runs.len() {
            self.runs.shrink_to_fit();
        }
    }

    /// Evicts all entries that are durable and committed, and keeps only coarse sizes.
    pub(crate) fn release(&mut self, committed: Index) {
        self.evict(committed, 0);
        self.sizes.coarsen();
    }

    /// Returns the index of the first entry in `open`, or of the next entry if there is none.
    fn open_first(&self) -> Index {
        Index(self.last().index.next().0 - self.open.len() as u64)
    }

    /// Removes every entry from `from` on.
    pub(crate) fn truncate(&mut self, from: Index) {
        while self.last().index >= from && self.last().index >= self.first {
            self.pop();
        }
        if self.last().index >= from {
            // Older entries were evicted, or were not loaded after a restart.
            self.sizes.truncated(from);
            self.terms.truncate(from);
            self.first = from;
        }
        self.durable = self.durable.min(from.previous());
        assert!(
            self.durable <= self.last().index,
            "durable entries are in the log"
        );
    }

    /// Removes the last entry, which is in memory.
    fn pop(&mut self) {
        let last = self.last().index;
        let popped = if let Some(entry) = self.open.pop() {
            entry.memory_bytes()
        } else {
            let run = self.runs.back_mut();
            let run = run.unwrap_or_else(|| panic!("entries in memory belong to a run"));
            let (popped, is_left) = run.pop();
            if !is_left {
                self.runs.pop_back();
            }
            popped
        };
        self.tail_bytes -= popped;
        if last > self.durable {
            self.undurable_bytes -= popped;
        }
        self.sizes.popped(popped);
        self.terms.truncate(last);
        if last == self.first {
            // The rest of the run before it does not count as in memory.
            self.runs.clear();
        }
    }

    /// Records that the entries up to `durable` are durable.
    #[inline]
    pub(crate) fn set_durable(&mut self, durable: Index) {
        assert!(durable >= self.durable, "durable entries stay durable");
        assert!(
            durable <= self.last().index,
            "durable entries are in the log"
        );
        if durable == self.last().index {
            self.undurable_bytes = 0;
        } else {
            // Entries that an installed snapshot replaced were subtracted already.
            let from = self.durable.next().max(self.first);
            self.undurable_bytes -= self.bytes(from, durable);
        }
        self.durable = durable;
    }

    /// Removes the entries up to `base`, which are durable.
    pub(crate) fn compact(&mut self, base: Index) {
        assert!(base <= self.durable, "only durable entries are compacted");
        self.terms.compact(base);
        self.sizes.compacted(base);
        self.leave_memory(base.next());
    }

    /// Replaces the log with an empty one that starts after `base`, which is above `committed`. Of the durable entries,
    /// only the committed ones also belong to the new log.
    pub(crate) fn install(&mut self, base: EntryId, committed: Index) {
        assert!(
            base.index > committed,
            "an installed snapshot ends after the committed entries"
        );
        self.terms = TermRuns::new(base);
        self.sizes = LogSizes::new(base.index);
        self.runs.clear();
        self.open.clear();
        self.first = base.index.next();
        self.tail_bytes = 0;
        self.undurable_bytes = 0;
        self.durable = self.durable.min(committed);
    }

    /// Returns the position of the run that contains `index`, or the number of runs if the index lies after them.
    #[inline(never)]
    fn place_of(&self, index: Index) -> usize {
        self.runs.partition_point(|run| run.last() < index)
    }

    #[inline(never)]
    fn entry(&self, index: Index) -> Option<&Entry> {
        match self.runs.get(self.place_of(index)) {
            Some(run) => run.get(index),
            None => self
                .open
                .get(count(self.open_first(), index).checked_sub(1)?),
        }
    }

    /// Returns the size of the entries in `from..=to`, all of which are in memory.
    pub(crate) fn bytes(&self, from: Index, to: Index) -> u64 {
        let mut bytes = 0;
        if from > to {
            return bytes;
        }
        for run in self.runs.range(self.place_of(from)..) {
            bytes += run.bytes_between(from, to);
            if run.last() >= to {
                return bytes;
            }
        }
        bytes + bytes_between(&self.open, self.open_first(), from, to)
    }

    /// Evicts the oldest entries while those in memory take more than `bytes_max`. Entries that are not durable or
    /// above `last` stay.
    #[inline]
    pub(crate) fn evict(&mut self, last: Index, bytes_max: u64) {
        if self.tail_bytes > bytes_max {
            self.evict_oldest(last, bytes_max);
        }
    }

    #[cold]
    fn evict_oldest(&mut self, last: Index, bytes_max: u64) {
        let limit = self.durable.min(last);
        self.close_up_to(limit);
        let mut to = self.first;
        let mut left = self.tail_bytes;
        for run in &self.runs {
            if left <= bytes_max || to > limit {
                break;
            }
            let whole = run.bytes();
            if run.first() == to && run.last() <= limit && left - whole >= bytes_max {
                left -= whole;
                to = run.last().next();
                continue;
            }
            for entry in between(run.entries(), run.first(), to, limit) {
                if left <= bytes_max {
                    break;
                }
                left -= entry.memory_bytes();
                to = to.next();
            }
        }
        self.first = to;
        self.tail_bytes = left;
        self.drop_evicted();
    }

    /// Evicts the entries before `first`, which are durable and committed.
    pub(crate) fn leave_memory(&mut self, first: Index) {
        if first <= self.first {
            return;
        }
        let last = first.previous();
        if !self.open.is_empty() {
            self.close_up_to(last);
        }
        while let Some(run) = self.runs.front() {
            let end = run.last();
            self.tail_bytes -= run.bytes_between(self.first, last);
            if end <= last {
                self.runs.pop_front();
            }
            if end >= last {
                break;
            }
        }
        self.first = first;
    }

    fn drop_evicted(&mut self) {
        while self.runs.front().is_some_and(|run| run.last() < self.first) {
            self.runs.pop_front();
        }
    }
}
