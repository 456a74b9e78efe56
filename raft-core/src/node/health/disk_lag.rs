//! The decision that a leader's disk is much slower than those of a majority.
//!
//! A leader commits without its own disk, but answers its callers only from durable entries. So it
//! follows one entry at a time, and counts its heartbeat ticks until the commit and until its own
//! write. Ticks, unlike times, do not pass while the whole process is paused.
//!
//! Invariant: equally slow disks give no verdict. A write waits for at most two syncs, and a commit
//! for at least one.

use alloc::boxed::Box;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::node::peers::LeaderView;
use crate::options::Options;
use crate::primitives::{Index, Span, Time};

/// A write is slow if it takes at least this many times as long as the commit of its entry. The
/// commit counts as at least one heartbeat interval.
const SLOW_FACTOR: u16 = 3;
/// The slow writes in a row that make a verdict. One stall is a single write, however long it is.
const WRITES_MIN: u8 = 3;
/// The election timeouts that these writes must take together, so that a burst is not enough.
const LASTING_TIMEOUTS: u64 = 12;

/// The latest writes of a leader, while each of them is slow. Few leaders ever have any.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::node) struct DiskLag(Option<Box<Evidence>>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Evidence {
    sample: Sample,
    slow_writes: u8,
    slow_ticks: u16,
    is_slow: bool,
    /// Until when the host lets other groups hand over first.
    postponed_until: Time,
}

/// An entry that the leader follows from the tick before its append.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Sample {
    index: Index,
    /// The ticks that have found it appended and not durable.
    ticks: u16,
    /// The first of them that found it committed.
    committed_at: Option<u16>,
}

/// Only the verdict is hashed. The counts would multiply the states of the explorer, whose runs are
/// too short for a verdict.
impl Hash for DiskLag {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.is_slow().hash(state);
    }
}

impl Sample {
    /// Returns a sample for the next entry. An earlier one has waited for an unknown time.
    fn next(view: LeaderView<'_>) -> Self {
        Self {
            index: view.log.last().index.next(),
            ticks: 0,
            committed_at: None,
        }
    }

    fn count_tick(&mut self, view: LeaderView<'_>) {
        if view.log.last().index >= self.index {
            self.ticks = self.ticks.saturating_add(1);
        }
        if view.log.commit_index >= self.index {
            self.committed_at.get_or_insert(self.ticks);
        }
    }

    /// Returns whether its write was slow. The commit took at most `committed_at` intervals, and
    /// the write at least `ticks - 1`.
    fn was_slow(self) -> bool {
        let is_slow = |commit: u16| self.ticks > commit.saturating_mul(SLOW_FACTOR);
        self.committed_at.is_some_and(is_slow)
    }
}

impl Evidence {
    /// Counts the sample, whose write was slow, and begins the next one.
    fn count_slow_write(&mut self, view: LeaderView<'_>) {
        self.slow_writes = self.slow_writes.saturating_add(1);
        self.slow_ticks = self.slow_ticks.saturating_add(self.sample.ticks);
        self.sample = Sample::next(view);

        let options = view.options;
        let lasted = options.heartbeat_interval.times(self.slow_ticks.into());
        let has_lasted = lasted >= options.election_timeout.times(LASTING_TIMEOUTS);
        if !self.is_slow && self.slow_writes >= WRITES_MIN && has_lasted {
            self.is_slow = true;
            // A host has to see the verdict before the tick that acts on it.
            self.postponed_until = view.now + options.heartbeat_interval;
        }
    }
}

impl DiskLag {
    /// Returns the time from which a pending write shows that a slow disk has not recovered.
    pub(super) fn slow_write(options: &Options) -> Span {
        options.heartbeat_interval.times(SLOW_FACTOR.into())
    }

    pub(super) fn is_slow(&self) -> bool {
        self.0.as_ref().is_some_and(|evidence| evidence.is_slow)
    }

    /// Returns whether the leader should hand over now.
    pub(super) fn is_handover_due(&self, view: LeaderView<'_>) -> bool {
        let is_due = |evidence: &Evidence| evidence.is_slow && view.now >= evidence.postponed_until;
        // Only while it is behind can it tell the fast disks from other slow ones.
        self.0.as_deref().is_some_and(is_due) && is_behind(view)
    }

    pub(super) fn postpone(&mut self, until: Time) {
        if let Some(evidence) = &mut self.0 {
            evidence.postponed_until = until;
        }
    }

    /// Follows the leader's log at a heartbeat tick.
    pub(super) fn observe(&mut self, view: LeaderView<'_>) {
        let Some(evidence) = &mut self.0 else {
            self.0 = is_behind(view).then(|| {
                Box::new(Evidence {
                    sample: Sample::next(view),
                    slow_writes: 0,
                    slow_ticks: 0,
                    is_slow: false,
                    postponed_until: Time(0),
                })
            });
            return;
        };
        let sample = &mut evidence.sample;
        if view.log.durable() < sample.index {
            sample.count_tick(view);
        } else if sample.was_slow() {
            evidence.count_slow_write(view);
        } else {
            self.0 = None;
        }
    }
}

/// Returns whether the leader's disk lacks an entry that was committed two ticks ago.
fn is_behind(view: LeaderView<'_>) -> bool {
    view.log.durable() < view.heartbeat_commits.previous
}
