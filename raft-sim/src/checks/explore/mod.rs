//! Exhaustive exploration of a small cluster: every order of events within bounds, without randomness.
//!
//! [`explore`] runs the real `Node` through every step that its [`Bounds`] allow. Messages are delayed
//! arbitrarily, duplicated or lost. Timers expire on any node. Processes crash with any part of their pending
//! writes durable. States that differ only by a renaming of nodes count once. After each step, the invariants of
//! votes, logs and commits are checked. The search is breadth-first, so the first violation found has the fewest
//! steps.
//!
//! ```
//! use raft_sim::checks::explore::{Bounds, Limits, explore};
//!
//! let bounds = Bounds { commands: 1, timeouts: 1, ..Bounds::SMALLEST };
//! let explored = explore(&bounds, Limits::default(), |_| {});
//! assert!(explored.is_closed && explored.counterexample.is_none());
//! assert!(explored.sometimes.elected > 0 && explored.sometimes.committed > 0);
//! ```

mod bounds;
mod catalogue;
mod course;
mod host;
pub(crate) mod names;
mod search;
mod situation;
mod store;
mod story;
mod table;
mod walks;

use crate::analysis::schedule::Schedule;
use crate::events::trace::Trace;
use crate::judge::Violation;

pub use self::bounds::{Bounds, Preset};
pub use self::search::explore;
pub use self::walks::wander;

/// Limits of resources, independent of the [`Bounds`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Number of states after which the search stops. Each takes 16 to 32 bytes permanently, and several hundred
    /// while it is among the newest.
    ///
    /// Default: 100 million.
    pub situations: u64,
    /// Number of threads.
    ///
    /// Default: the number of processors.
    pub threads: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            situations: 100_000_000,
            threads: std::thread::available_parallelism().map_or(1, Into::into),
        }
    }
}

/// Progress of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Number of distinct states.
    pub distinct: u64,
    /// Number of steps between states. Most lead to a known state.
    pub generated: u64,
    /// Distance of the farthest states from the initial one, in steps.
    pub depth: u64,
}

/// Number of steps with certain effects. Without an elected leader, a search proves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sometimes {
    /// Elections of a leader.
    pub elected: u64,
    /// Elections of a leader after an earlier one.
    pub replaced: u64,
    /// Commits of further entries.
    pub committed: u64,
    /// Conflicting entries removed from a log.
    pub cut: u64,
    /// Crashes that lost entries of the log.
    pub lost: u64,
    /// Installations of another node's snapshot in place of the log.
    pub installed: u64,
}

impl Sometimes {
    fn add(&mut self, other: Self) {
        self.elected += other.elected;
        self.replaced += other.replaced;
        self.committed += other.committed;
        self.cut += other.cut;
        self.lost += other.lost;
        self.installed += other.installed;
    }
}

/// Result of an exploration.
#[derive(Clone, Debug)]
pub struct Explored {
    /// Progress at the end.
    pub progress: Progress,
    /// Whether every state within the bounds was explored.
    pub is_closed: bool,
    /// Number of distinct states of single nodes, including disk and clock, up to a renaming of nodes; and a
    /// hash of them all.
    pub locals: (u64, u64),
    /// Steps of single nodes that the real `Node` computed. All steps of the cluster consist of these.
    pub steps: usize,
    /// Effects of the steps.
    pub sometimes: Sometimes,
    /// The violation with the fewest steps, if any.
    pub counterexample: Option<Counterexample>,
}

impl Explored {
    /// Adds the results of two random walks. Keeps the first counterexample. States that both reached count
    /// twice.
    pub fn and(mut self, other: Self) -> Self {
        self.progress.distinct += other.progress.distinct;
        self.progress.generated += other.progress.generated;
        self.progress.depth = self.progress.depth.max(other.progress.depth);
        self.steps += other.steps;
        self.sometimes.add(other.sometimes);
        self.counterexample = self.counterexample.or(other.counterexample);
        self
    }
}

/// A sequence of steps that violates an invariant.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// Number of steps.
    pub steps: u64,
    /// The violation.
    pub violation: Violation,
    /// The events, in the format of simulated runs.
    pub trace: Trace,
    /// The same steps as a schedule. The simulator replays it with real logs and its complete invariant checker.
    pub schedule: Schedule,
}
