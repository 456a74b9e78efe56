//! Reports of runs.

use std::collections::BTreeMap;
use std::fmt;

use raft_core::Span;

use crate::judge::Violation;

use super::plan::profile::Profile;

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// All invariants held.
    Clean,
    /// All invariants held, but nothing was committed or no fault occurred, so the run proves nothing.
    Hollow,
    /// An invariant was broken.
    Violation,
}

impl Verdict {
    /// Returns the verdict as one word.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Clean => "clean",
            Self::Hollow => "hollow",
            Self::Violation => "violation",
        }
    }
}

/// The results and statistics of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// The initial number of voters.
    pub nodes: u64,
    /// The profile that the faults were drawn from.
    pub profile: Profile,
    /// The verdict.
    pub verdict: Verdict,
    /// The broken invariant.
    pub violation: Option<Violation>,
    /// An invariant that was broken after a fault that no protocol can mask.
    pub excused: Option<Violation>,
    /// The number of events, such as delivered messages, timers and syncs.
    pub events: u64,
    /// The simulated duration.
    pub time: Span,
    /// The number of committed entries.
    pub committed: u64,
    /// The number of acknowledged requests.
    pub acknowledged: u64,
    /// The number of elected leaders.
    pub elections: u64,
    /// The number of times that a node started.
    pub starts: u64,
    /// The number of sent messages.
    pub messages: u64,
    /// The number of alerts, plus that of halted nodes.
    pub alerts: u64,
    /// The number of comparisons that the invariant checker made.
    pub checks: u64,
    /// The number of facts that the invariant checker remembered at the end. It is limited by the state that nodes
    /// can reach.
    pub remembered: u64,
    /// The faults that occurred, with their numbers.
    pub hits: BTreeMap<&'static str, u64>,
    /// A hash of all events and their times.
    pub hash: u64,
}

impl Report {
    /// Asserts that no invariant was broken, for tests.
    ///
    /// # Panics
    ///
    /// If an invariant was broken, with the invariant and the way to inspect the run.
    pub fn assert_clean(&self) {
        let is_broken = self.verdict == Verdict::Violation;
        assert!(!is_broken, "{self}\n{}", self.advice());
    }

    /// Returns the way to inspect a failed run.
    pub(crate) fn advice(&self) -> String {
        format!(
            "`Simulation::trace({seed})` returns all events, and `Simulation::shrink({seed})` a smaller run for \
             `Simulation::story` and `Simulation::picture`",
            seed = self.seed
        )
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}: {} nodes, profile {}, {} events in {} simulated ms, {} entries committed, {} \
             elections, {} starts, hash {:016x}: {}",
            self.seed,
            self.nodes,
            self.profile,
            self.events,
            self.time.0 / 1_000_000,
            self.committed,
            self.elections,
            self.starts,
            self.hash,
            self.verdict.as_str()
        )?;
        match &self.violation {
            Some(violation) => write!(f, "\n  {violation}"),
            None => Ok(()),
        }
    }
}
