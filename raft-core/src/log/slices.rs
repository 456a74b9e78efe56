//! Slices of the log for peers, the disk and the state machine. A slice that equals a run shares its memory.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::entry::Entry;
use crate::primitives::Index;

use super::Log;
use super::run::{Run, count};

impl Log {
    /// Returns the entries from `from`, which is in memory, up to `to`, and their size. The slice contains at least one
    /// entry; more are added only up to `bytes_max`.
    #[inline(always)]
    pub(crate) fn slice(&mut self, from: Index, to: Index, bytes_max: u64) -> (Arc<[Entry]>, u64) {
        assert!(from >= self.first, "only entries in memory are sliced");
        let to = to.min(self.last().index);
        if !self.open.is_empty() && to >= self.open_first() {
            self.close_for(from, to, bytes_max);
        }
        if let Some(run) = self.run_from(from)
            && self.is_wanted(run, to, bytes_max)
            && let Some((shared, bytes)) = run.shared()
        {
            return (shared.clone(), bytes);
        }
        self.cut(from, to, bytes_max)
    }

    /// Turns the entries of `open` that a slice needs into a run.
    #[inline(never)]
    fn close_for(&mut self, from: Index, to: Index, bytes_max: u64) {
        if from > self.open_first() {
            self.close_up_to(from.previous());
        }
        self.close(self.fitting(to, bytes_max));
    }

    /// Returns the run that begins at `first`. It is nearly always the newest one or the one before: a follower learns
    /// that entries are committed from the append that follows them.
    #[inline(always)]
    fn run_from(&self, first: Index) -> Option<&Run> {
        let begins = |place: usize| self.runs.get(place).filter(|run| run.first() == first);
        let count = self.runs.len();
        let newest = self.runs.back().filter(|run| run.first() == first);
        newest
            .or_else(|| begins(count.wrapping_sub(2)))
            .or_else(|| begins(self.place_of(first)))
    }

    /// Returns how many entries of `open` up to `to` fit into `bytes_max`; at least one.
    fn fitting(&self, to: Index, bytes_max: u64) -> usize {
        let wanted = count(self.open_first(), to).min(self.open.len());
        let mut bytes = 0_u64;
        let fits = self.open[..wanted].iter().take_while(|entry| {
            bytes = bytes.saturating_add(entry.memory_bytes());
            bytes <= bytes_max
        });
        fits.count().max(1)
    }

    /// Returns whether a run contains exactly the requested entries.
    #[inline(always)]
    fn is_wanted(&self, run: &Run, to: Index, bytes_max: u64) -> bool {
        let last = run.last();
        let bytes = run.bytes();
        let next_fits = || {
            let next = self.entry(last.next()).map_or(0, Entry::memory_bytes);
            bytes.saturating_add(next) <= bytes_max
        };
        last <= to
            && (bytes <= bytes_max || run.entries().len() == 1)
            && (last == to || !next_fits())
    }

    #[cold]
    fn cut(&self, from: Index, to: Index, bytes_max: u64) -> (Arc<[Entry]>, u64) {
        let mut entries = Vec::new();
        let mut bytes = 0_u64;
        let runs = self.runs.range(self.place_of(from)..);
        let kept = runs.flat_map(Run::entries).chain(&self.open);
        let wanted = kept
            .skip_while(|entry| entry.id.index < from)
            .take_while(|entry| entry.id.index <= to);
        for entry in wanted {
            let with = bytes.saturating_add(entry.memory_bytes());
            if !entries.is_empty() && with > bytes_max {
                break;
            }
            bytes = with;
            entries.push(entry.clone());
        }
        (entries.into(), bytes)
    }
}
