//! Approximate sizes of parts of the log, kept in bounded memory for compaction.
//!
//! Invariant: a size is never overestimated, so compaction keeps at least as many bytes as it should. Entries of
//! unknown size count as 0. Of entries that were appended together, only the total size is known.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::primitives::Index;

/// Largest number of milestones, which take 16 KiB.
const MILESTONES_MAX: usize = 1_024;
/// Number of milestones that an idle log keeps.
const MILESTONES_IDLE: u64 = 8;
/// Smallest spacing, in bytes of entries.
const SPACING_MIN: u64 = 1_024;

/// Milestones along the log, with a minimum of bytes between them.
///
/// When there are too many of them, every other one is dropped, so that the error stays small in relation to the whole.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogSizes {
    /// Start of the known part. The sizes of earlier entries are unknown.
    first: Milestone,
    /// `None` while the log is short.
    later: Option<Box<Later>>,
    last: Milestone,
    /// The bytes from which the next milestone is due, so that appends need not read `later`; 0 if not known.
    next_check: u64,
}

/// The milestones after the first.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Later {
    milestones: VecDeque<Milestone>,
    /// Minimum number of bytes between two milestones.
    spacing: u64,
}

static NO_LATER: Later = Later {
    milestones: VecDeque::new(),
    spacing: SPACING_MIN,
};

/// An index, and the bytes from the first milestone up to and including it.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Milestone {
    index: Index,
    bytes: u64,
}

/// `next_check` has no effect on any result.
impl Hash for LogSizes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.first, self.later(), self.last).hash(state);
    }
}

impl LogSizes {
    /// Creates the sizes of a log whose entries up to `start` have unknown sizes.
    pub(crate) const fn new(start: Index) -> Self {
        let start = Milestone {
            index: start,
            bytes: 0,
        };
        Self {
            first: start,
            later: None,
            last: start,
            next_check: 0,
        }
    }

    fn later(&self) -> &Later {
        self.later.as_deref().unwrap_or(&NO_LATER)
    }

    fn newest(&self) -> Milestone {
        *self.later().milestones.back().unwrap_or(&self.first)
    }

    /// Returns the last milestone for which `is_so` holds. It holds for a prefix of them, which may be empty.
    fn last_where(&self, is_so: impl Fn(&Milestone) -> bool) -> Option<Milestone> {
        let later = self
            .later()
            .milestones
            .partition_point(&is_so)
            .checked_sub(1);
        later.map_or_else(
            || Some(self.first).filter(is_so),
            |place| self.later().milestones.get(place).copied(),
        )
    }

    /// Records that `entries` entries of `bytes` bytes in total were appended.
    #[inline(always)]
    pub(crate) fn appended(&mut self, entries: usize, bytes: u64) {
        self.last.index.0 += entries as u64;
        self.last.bytes = self.last.bytes.saturating_add(bytes);
        if self.last.bytes >= self.next_check {
            self.add_milestone_if_due();
        }
    }

    fn add_milestone_if_due(&mut self) {
        if self.last.bytes - self.newest().bytes >= self.later().spacing {
            let later = self.later.get_or_insert_with(|| Box::new(NO_LATER.clone()));
            later.milestones.push_back(self.last);
            if later.milestones.len() >= MILESTONES_MAX {
                let spacing = later.spacing.saturating_mul(2);
                later.spacing = spacing;
                self.keep_apart(spacing);
            }
        }
        self.next_check = self.newest().bytes.saturating_add(self.later().spacing);
    }

    /// Drops all but a few milestones, for a log that is idle.
    pub(crate) fn coarsen(&mut self) {
        self.keep_apart((self.last.bytes - self.first.bytes) / MILESTONES_IDLE);
    }

    fn keep_apart(&mut self, spacing: u64) {
        self.next_check = 0;
        let Some(later) = &mut self.later else {
            return;
        };
        let mut kept = self.first.bytes;
        later.milestones.retain(|milestone| {
            let keep = milestone.bytes - kept >= spacing;
            if keep {
                kept = milestone.bytes;
            }
            keep
        });
    }

    /// Records that the last entry, of `bytes` bytes, was removed.
    pub(crate) fn popped(&mut self, bytes: u64) {
        self.truncated(self.last.index);
        self.last.bytes = self.last.bytes.saturating_sub(bytes);
        assert!(
            self.newest().bytes <= self.last.bytes,
            "an entry is removed with the size that it was added with"
        );
    }

    /// Records that the entries from `from` on, whose sizes are unknown, were truncated.
    pub(crate) fn truncated(&mut self, from: Index) {
        self.next_check = 0;
        let last = from.previous();
        while let Some(later) = &mut self.later
            && later
                .milestones
                .back()
                .is_some_and(|back| back.index > last)
        {
            later.milestones.pop_back();
        }
        self.last.index = self.last.index.min(last);
        if self.first.index > last {
            *self = Self::new(last);
        }
    }

    /// Records that the entries up to `base` were compacted.
    pub(crate) fn compacted(&mut self, base: Index) {
        self.next_check = 0;
        while self.first.index < base {
            let next = self
                .later
                .as_mut()
                .and_then(|later| later.milestones.pop_front());
            self.first = next.unwrap_or(self.last);
            if next.is_none() {
                break;
            }
        }
        if let Some(later) = &mut self.later
            && later.milestones.len() < MILESTONES_MAX / 4
        {
            later.spacing = (later.spacing / 2).max(SPACING_MIN);
        }
    }

    /// Frees unused memory.
    pub(crate) fn shrink_to_fit(&mut self) {
        if let Some(later) = &mut self.later
            && later.milestones.capacity() > 2 * later.milestones.len()
        {
            later.milestones.shrink_to_fit();
        }
    }

    /// Returns the last index with at least `bytes` bytes of entries between it and `end`; 0 if none is known.
    pub(crate) fn behind(&self, end: Index, bytes: u64) -> Index {
        if bytes == 0 {
            return end;
        }
        let known = self.up_to(end);
        let milestone = self.last_where(|m| m.bytes.saturating_add(bytes) <= known);
        milestone.map_or(Index(0), |milestone| milestone.index)
    }

    /// Returns a lower bound for the size of the entries after `from` up to `to`.
    pub(crate) fn between(&self, from: Index, to: Index) -> u64 {
        if from >= to {
            return 0;
        }
        let after = self.later().milestones.partition_point(|m| m.index < from);
        let next = Some(&self.first).filter(|first| first.index >= from);
        let next = next
            .or_else(|| self.later().milestones.get(after))
            .unwrap_or(&self.last);
        self.up_to(to).saturating_sub(next.bytes)
    }

    /// Returns a lower bound for the size of the entries up to `index`.
    fn up_to(&self, index: Index) -> u64 {
        if index >= self.last.index {
            return self.last.bytes;
        }
        let milestone = self.last_where(|milestone| milestone.index <= index);
        milestone.map_or(0, |milestone| milestone.bytes)
    }
}

#[cfg(test)]
#[expect(clippy::cast_possible_truncation, reason = "small numbers")]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    /// Returns the exact size of the entries after `from` up to `to`.
    fn truth(list: &[u64], from: u64, to: u64) -> u64 {
        list[from as usize..to.max(from) as usize].iter().sum()
    }

    properties! {
        /// Compared with a plain list of sizes: enough is kept, and little more.
        fn behind_leaves_the_requested_bytes_and_little_more(steps: Vec<(u8, u16)>, bytes: u16) -> bool {
            let mut sizes = LogSizes::new(Index(0));
            let mut list = Vec::<u64>::new();
            let mut base = 0;
            let bytes = u64::from(bytes) + 1;
            for (kind, amount) in steps {
                let last = list.len() as u64;
                let amount = u64::from(amount);
                match kind % 8 {
                    0 if last > base => sizes.popped(list.pop().unwrap_or(0)),
                    1 if kind % 3 == 0 => {
                        base += amount % (last - base + 1);
                        sizes.compacted(Index(base));
                    }
                    _ => {
                        list.push(amount % 5_000);
                        sizes.appended(1, amount % 5_000);
                    }
                }
                let last = list.len() as u64;
                let end = base + amount % (last - base + 1);
                let answer = sizes.behind(Index(end), bytes).0;
                let kept = truth(&list, answer, end);
                // One spacing at each end, and the entry that crosses it.
                let bound = bytes + 2 * (sizes.later().spacing + 5_000);
                let found = sizes.between(Index(base), Index(end));
                let whole = truth(&list, base, end);
                assert!(answer == 0 || kept >= bytes);
                assert!(if answer > base { kept <= bound } else { whole <= bound });
                assert!((found..=found + bound).contains(&whole));
            }
            true
        }
    }

    #[test]
    fn size_estimates_of_a_long_log_stay_small_and_precise() {
        let mut sizes = LogSizes::new(Index(0));
        let mut most = 0;
        for last in 1..=1_000_000 {
            sizes.appended(1, 1_000);
            most = most.max(1 + sizes.later().milestones.len());
            if last % 100_000 == 0 {
                for kept in [last / 20, last / 10, last / 5, last / 2] {
                    let missed = last - kept - sizes.behind(Index(last), kept * 1_000).0;
                    assert!(missed <= last / 500, "{missed} of {last}");
                }
            }
        }
        assert_eq!(most, MILESTONES_MAX);
    }

    /// Size of a large entry.
    const BYTES: u64 = 50_000;

    /// Returns the sizes of a log of `count` entries of `bytes` bytes each.
    fn sizes_of(count: u64, bytes: u64) -> LogSizes {
        let mut sizes = LogSizes::new(Index(0));
        (0..count).for_each(|_| sizes.appended(1, bytes));
        sizes
    }

    /// Appends large entries up to `end` while the last 500 are kept, and checks that the sizes are exact then.
    fn check_under_compaction(mut sizes: LogSizes, end: u64) {
        for last in sizes.last.index.0 + 1..=end {
            sizes.appended(1, BYTES);
            sizes.compacted(Index(last.saturating_sub(500)));
        }
        assert_eq!(sizes.behind(Index(end), 100 * BYTES), Index(end - 100));
    }

    #[test]
    fn size_estimates_stay_precise_under_constant_compaction() {
        check_under_compaction(LogSizes::new(Index(0)), 20_000);
    }

    /// The log grew long while a follower was away.
    #[test]
    fn size_estimates_become_precise_again_after_the_log_shrinks() {
        let mut sizes = sizes_of(20_000, BYTES);
        let spacing = sizes.later().spacing;
        sizes.compacted(Index(1_000));
        assert_eq!(sizes.later().spacing, spacing, "the log is still long");
        sizes.compacted(Index(19_500));
        assert_eq!(
            sizes.later().spacing,
            spacing / 2,
            "the spacing shrinks in steps"
        );
        check_under_compaction(sizes, 21_000);
    }

    #[test]
    fn the_memory_of_compacted_sizes_is_freed() {
        let mut sizes = sizes_of(500, SPACING_MIN);
        sizes.compacted(Index(490));
        sizes.shrink_to_fit();
        assert!(
            sizes.later().milestones.capacity() <= 20,
            "{}",
            sizes.later().milestones.capacity()
        );
    }

    #[test]
    fn sizes_of_large_entries_are_exact() {
        let mut sizes = sizes_of(5, SPACING_MIN);
        let known = |sizes: &LogSizes| {
            let between = sizes.between(Index(3), Index(5));
            (between, sizes.behind(Index(5), between))
        };
        assert_eq!(known(&sizes), (2 * SPACING_MIN, Index(3)));
        sizes.compacted(Index(3));
        assert_eq!(known(&sizes), (2 * SPACING_MIN, Index(3)));
    }

    #[test]
    fn entries_from_before_a_restart_count_zero_bytes() {
        let mut sizes = LogSizes::new(Index(50));
        sizes.appended(1, 2_000);
        assert_eq!(sizes.behind(Index(51), 2_000), Index(50));
        assert_eq!(sizes.behind(Index(51), 2_001), Index(0));
        assert_eq!(sizes.behind(Index(40), 1), Index(0));
        sizes.truncated(Index(30));
        sizes.appended(1, 3_000);
        assert_eq!(sizes.behind(Index(30), 3_000), Index(29));
    }
}
