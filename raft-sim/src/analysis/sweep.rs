//! Results of many runs: one record for each, and a summary.
//!
//! Invariant: the summary depends on the records only, so merged shards give the same summary as a single sweep.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use raft_core::Span;
use serde::{Deserialize, Serialize};

use crate::hash::mix;
use crate::judge::Violation;
use crate::simulation::{
    GROUP, OPERATOR, Profile, Report, SHARED_LOG, Scope, Verdict, WITHOUT_NODES,
};

/// The result of one run, written as a line of JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Record {
    /// Version of the simulator. A seed reproduces the same run only with the same version.
    pub(crate) version: String,
    /// Name of the [`Profile`] that faults were drawn from.
    pub(crate) profile: String,
    /// Requested number of voters; `null` if each seed draws its own.
    pub(crate) nodes_asked: Option<u64>,
    /// Duration of the faults, in nanoseconds of simulated time.
    pub(crate) time_ns: u64,
    /// First seed of the whole sweep.
    pub(crate) from: u64,
    /// End of the seeds of the whole sweep, exclusive.
    pub(crate) to: u64,
    /// Id of the planted bug, in builds that contain planted bugs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) planted: Option<String>,
    /// Seed of this run.
    pub(crate) seed: u64,
    /// Number of voters.
    pub(crate) nodes: u64,
    /// `clean`, `hollow` or `violation`.
    pub(crate) verdict: String,
    /// Violated invariant.
    pub(crate) violation: Option<Broken>,
    /// Invariant violated after a fault that no protocol can mask.
    pub(crate) excused: Option<Broken>,
    /// Number of events.
    pub(crate) events: u64,
    /// Duration of the run, in nanoseconds of simulated time.
    pub(crate) simulated_ns: u64,
    /// Number of committed entries.
    pub(crate) committed: u64,
    /// Number of acknowledged requests.
    pub(crate) acknowledged: u64,
    /// Number of elected leaders.
    pub(crate) elections: u64,
    /// Number of node starts, restarts included.
    pub(crate) starts: u64,
    /// Number of messages sent.
    pub(crate) messages: u64,
    /// Number of alerts and of halted nodes.
    pub(crate) alerts: u64,
    /// Number of comparisons made by the invariant checker.
    pub(crate) checks: u64,
    /// Number of injected faults, by name.
    pub(crate) hits: BTreeMap<String, u64>,
    /// Hash of all events, in hexadecimal.
    pub(crate) hash: String,
}

/// A violated invariant, written as a part of a JSON record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Broken {
    /// Code of the invariant.
    pub(crate) code: String,
    /// Node that violated it.
    pub(crate) node: Option<u64>,
    /// Description of the violation.
    pub(crate) text: String,
}

impl Broken {
    pub(crate) fn of(violation: &Violation) -> Self {
        Self {
            code: violation.invariant.code().to_string(),
            node: violation.node.map(|node| node.0),
            text: violation.text.clone(),
        }
    }
}

impl Record {
    /// Creates the record of a run.
    pub(crate) fn new(
        scope: &Scope,
        seeds: &Range<u64>,
        planted: Option<String>,
        report: &Report,
    ) -> Self {
        let hits = report.hits.iter();
        Self {
            version: env!("CARGO_PKG_VERSION").to_string(),
            profile: scope.profile.to_string(),
            nodes_asked: scope.nodes,
            time_ns: scope.time.0,
            from: seeds.start,
            to: seeds.end,
            planted,
            seed: report.seed,
            nodes: report.nodes,
            verdict: report.verdict.as_str().to_string(),
            violation: report.violation.as_ref().map(Broken::of),
            excused: report.excused.as_ref().map(Broken::of),
            events: report.events,
            simulated_ns: report.time.0,
            committed: report.committed,
            acknowledged: report.acknowledged,
            elections: report.elections,
            starts: report.starts,
            messages: report.messages,
            alerts: report.alerts,
            checks: report.checks,
            hits: hits
                .map(|(name, count)| ((*name).to_string(), *count))
                .collect(),
            hash: format!("{:016x}", report.hash),
        }
    }

    /// Returns whether both runs belong to the same sweep.
    fn is_of_one_sweep(&self, other: &Self) -> bool {
        self.version == other.version
            && self.profile == other.profile
            && self.planted == other.planted
            && self.nodes_asked == other.nodes_asked
            && self.time_ns == other.time_ns
            && self.hits.contains_key(GROUP) == other.hits.contains_key(GROUP)
            && self.hits.contains_key(SHARED_LOG) == other.hits.contains_key(SHARED_LOG)
            && self.hits.contains_key(OPERATOR) == other.hits.contains_key(OPERATOR)
            && self.hits.contains_key(WITHOUT_NODES) == other.hits.contains_key(WITHOUT_NODES)
            && (self.from, self.to) == (other.from, other.to)
    }
}

/// An inconsistent set of records.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SweepError {
    /// Two records differ in more than their seed.
    #[error(
        "seed {one} and seed {other} belong to different sweeps: version, profile, nodes, time, seeds or bug differ"
    )]
    Mixed {
        /// Seed of one record.
        one: u64,
        /// Seed of the other.
        other: u64,
    },
    /// Two records have the same seed.
    #[error("seed {seed} occurs twice; pass every shard once")]
    Twice {
        /// The seed.
        seed: u64,
    },
    /// Seeds of the sweep are missing.
    #[error("seed {first} is missing, and {more} more; is a shard missing?")]
    Missing {
        /// The first missing seed.
        first: u64,
        /// Number of other missing seeds.
        more: u64,
    },
}

/// The results of many runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sweep {
    records: BTreeMap<u64, Record>,
}

impl Sweep {
    /// Creates a sweep from records.
    ///
    /// # Errors
    ///
    /// If records belong to different sweeps, or two have the same seed.
    pub(crate) fn new(records: impl IntoIterator<Item = Record>) -> Result<Self, SweepError> {
        let mut sweep = Self::default();
        for record in records {
            let seed = record.seed;
            if let Some(first) = sweep.records.values().next()
                && !first.is_of_one_sweep(&record)
            {
                let one = first.seed;
                return Err(SweepError::Mixed { one, other: seed });
            }
            if sweep.records.insert(seed, record).is_some() {
                return Err(SweepError::Twice { seed });
            }
        }
        Ok(sweep)
    }

    /// Checks that no seed of the sweep is missing.
    ///
    /// # Errors
    ///
    /// If seeds are missing: the first one, and how many others.
    pub(crate) fn check_whole(&self) -> Result<(), SweepError> {
        let Some(first) = self.records.values().next() else {
            return Ok(());
        };
        let wanted = first.from..first.to;
        let mut missing = wanted.filter(|seed| !self.records.contains_key(seed));
        match missing.next() {
            None => Ok(()),
            Some(first) => Err(SweepError::Missing {
                first,
                more: missing.count() as u64,
            }),
        }
    }

    /// Returns the records, ordered by seed.
    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.values()
    }

    /// Returns the combined verdict: a violation if any run has one, hollow if all runs are; `None` without
    /// runs.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        let verdicts = [Verdict::Violation, Verdict::Clean, Verdict::Hollow];
        verdicts
            .into_iter()
            .find(|verdict| self.count(*verdict) > 0)
    }

    fn sum(&self, of: impl Fn(&Record) -> u64) -> u64 {
        self.records.values().map(of).sum()
    }

    fn count(&self, verdict: Verdict) -> u64 {
        self.sum(|record| u64::from(record.verdict == verdict.as_str()))
    }

    /// Returns a hash of all runs.
    pub(crate) fn hash(&self) -> u64 {
        let hashes = self.records.values();
        let hashes = hashes.map(|record| u64::from_str_radix(&record.hash, 16).unwrap_or(0));
        hashes.fold(0, mix)
    }
}

/// Formats a number with thousands separators.
fn thousands(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        high => format!("{},{:03}", thousands(high), number % 1_000),
    }
}

/// Formats a simulated duration in a readable unit.
pub(crate) fn simulated(span: Span) -> String {
    let seconds = span.0 / 1_000_000_000;
    match seconds {
        0..=599 => format!("{seconds} s"),
        600..=35_999 => format!("{} min", seconds / 60),
        36_000..=863_999 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// The text of a sweep, with the commands that show its violations.
pub(crate) struct Summary<'a> {
    sweep: &'a Sweep,
    command: &'a str,
    flags: &'a str,
}

impl fmt::Display for Sweep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.summary("raft-sim", "").fmt(f)
    }
}

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sweep.show_totals(f)?;
        self.show_violations(f)
    }
}

impl Sweep {
    /// Returns its text for a program. `flags` are those that the records lack.
    pub(crate) const fn summary<'a>(&'a self, command: &'a str, flags: &'a str) -> Summary<'a> {
        Summary {
            sweep: self,
            command,
            flags,
        }
    }

    fn show_totals(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, last)) = self.records().next().zip(self.records().last()) else {
            return writeln!(f, "nothing ran");
        };
        writeln!(
            f,
            "profile {}, seeds {} to {}, {} of faults each",
            first.profile,
            first.seed,
            last.seed,
            simulated(Span(first.time_ns))
        )?;
        let runs = self.records.len();
        let rows = [
            ("runs", runs as u64),
            ("  clean", self.count(Verdict::Clean)),
            ("  proved nothing", self.count(Verdict::Hollow)),
            ("  violated an invariant", self.count(Verdict::Violation)),
            ("events", self.sum(|record| record.events)),
            ("messages", self.sum(|record| record.messages)),
            ("entries committed", self.sum(|record| record.committed)),
            ("requests answered", self.sum(|record| record.acknowledged)),
            ("leaders elected", self.sum(|record| record.elections)),
            ("node starts", self.sum(|record| record.starts)),
            ("comparisons", self.sum(|record| record.checks)),
            ("alerts and halts", self.sum(|record| record.alerts)),
        ];
        for (name, value) in rows {
            writeln!(f, "{name:<28} {:>16}", thousands(value))?;
        }
        let time = simulated(Span(self.sum(|record| record.simulated_ns)));
        writeln!(f, "{:<28} {time:>16}", "simulated time")?;
        writeln!(f, "{:<28} {:016x}", "hash of all runs", self.hash())?;
        let mut hits: BTreeMap<&str, u64> = BTreeMap::new();
        for (name, count) in self.records().flat_map(|record| &record.hits) {
            *hits.entry(name).or_default() += count;
        }
        if !hits.is_empty() {
            writeln!(f, "faults injected")?;
        }
        for (name, count) in hits {
            writeln!(f, "  {name:<26} {:>16}", thousands(count))?;
        }
        if first.profile == Profile::Outside.as_str() {
            let excused = self
                .records
                .values()
                .filter(|record| record.excused.is_some());
            let (excused, silent): (Vec<_>, Vec<_>) = excused.partition(|record| record.alerts > 0);
            writeln!(
                f,
                "invariants violated after faults that no protocol can mask: {} runs with an alert, {} without",
                excused.len(),
                silent.len()
            )?;
        }
        Ok(())
    }
}

/// Number of violations that are printed; the rest is only counted.
const SHOWN: usize = 20;

impl Summary<'_> {
    fn show_violations(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command = self.command;
        let broken = self.sweep.records.values().filter_map(|record| {
            let violation = record.violation.as_ref()?;
            Some((record, violation))
        });
        for (record, violation) in broken.clone().take(SHOWN) {
            write!(f, "\nseed {}: {}: ", record.seed, violation.code)?;
            if let Some(node) = violation.node {
                write!(f, "node {node}: ")?;
            }
            writeln!(f, "{}", violation.text)?;
            let mut flags = format!(" --profile {}", record.profile);
            if let Some(nodes) = record.nodes_asked {
                flags += &format!(" --nodes {nodes}");
            }
            if record.hits.contains_key(GROUP) {
                flags += " --groups";
            }
            if record.hits.contains_key(SHARED_LOG) {
                flags += " --shared-log";
            }
            if record.hits.contains_key(OPERATOR) {
                flags += " --procedures";
            }
            if record.hits.contains_key(WITHOUT_NODES) {
                flags += " --without-nodes";
            }
            flags += &format!(" --time {}ms{}", record.time_ns / 1_000_000, self.flags);
            if let Some(bug) = &record.planted {
                flags += &format!(" --plant {bug}");
            }
            writeln!(f, "  {command} shrink {}{flags}", record.seed)?;
            writeln!(f, "  {command} view {}{flags} --html run.html", record.seed)?;
        }
        match broken.count() {
            count if count > SHOWN => writeln!(f, "\nand {} more", count - SHOWN),
            _ => Ok(()),
        }
    }
}
