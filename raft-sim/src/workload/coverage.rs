//! The parts of a state machine that runs have tested, and those that they have not.

use std::collections::BTreeMap;
use std::fmt;

use super::guidance::guide;

/// The methods, checks and situations that some runs have left untested. Its text has one line for each gap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// One bit for each fact.
    facts: u32,
    /// Whether each situation has occurred.
    situations: BTreeMap<&'static str, bool>,
    /// Whether a new situation is hidden from the fuzzer, because its input has not caused it.
    pub(crate) is_unguided: bool,
}

/// Something that was true at some time of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fact {
    Started,
    Applied,
    AppliedOnNode,
    Queried,
    Elapsed,
    Agreed,
    Restored,
    ReplyDecoded,
    Canonical,
    Healed,
    HasOutbox,
    Emitted,
    ModelHasOutbox,
    HasDeadline,
    DeadlinesEnded,
    ModelHasDeadline,
    HasStore,
    Reopened,
    ReopenedOnNode,
    HasVersions,
    HasOneProgram,
    HasOldProgram,
    OldNodeStarted,
    NewCommandApplied,
}

/// The methods that are called only if a fact holds. All others are called in every run.
const METHODS: [(Fact, &[&str]); 8] = [
    (
        Fact::Applied,
        &[
            "apply",
            "apply_encoded",
            "knows",
            "version_of",
            "encode_reply",
            "fatal_error",
        ],
    ),
    (Fact::AppliedOnNode, &["prepare"]),
    (Fact::Queried, &["query", "query_at"]),
    (Fact::Elapsed, &["elapsed"]),
    (Fact::Agreed, &["version_agreed"]),
    (Fact::Restored, &["image", "restore"]),
    (Fact::ReplyDecoded, &["decode_reply"]),
    (Fact::HasStore, &["settle"]),
];

/// Checks that apply if the first fact holds, and were made only if the second one does.
const CHECKS: [(Fact, Fact, &str); 13] = [
    (
        Fact::HasOneProgram,
        Fact::Canonical,
        "the bytes of images were not compared: there is no `canonical_image`",
    ),
    (
        Fact::Started,
        Fact::Healed,
        "recovery was not checked: the profile has none, or the state is too large for slow transfers",
    ),
    (
        Fact::HasOutbox,
        Fact::Emitted,
        "events were not checked: the machine has emitted none",
    ),
    (
        Fact::HasOutbox,
        Fact::ModelHasOutbox,
        "events were not compared with the model: it has no `outbox`",
    ),
    (
        Fact::ModelHasOutbox,
        Fact::HasOutbox,
        "events were not compared with the model: the machine has no `outbox`",
    ),
    (
        Fact::HasDeadline,
        Fact::ModelHasDeadline,
        "deadlines were not compared with the model: it has had no `next_deadline`",
    ),
    (
        Fact::Elapsed,
        Fact::DeadlinesEnded,
        "a deadline was always pending: if it is periodic, runs reach no deadline beyond some thousand periods",
    ),
    (
        Fact::HasOldProgram,
        Fact::HasOneProgram,
        "an upgrade uses no `model` and no `canonical_image`: simulate each workload alone for these",
    ),
    (
        Fact::HasStore,
        Fact::Reopened,
        "the store was empty at every start: open it on the disk that `Workload::machine_on` gets",
    ),
    (
        Fact::Reopened,
        Fact::ReopenedOnNode,
        "no node has restarted with entries in its store",
    ),
    (
        Fact::HasVersions,
        Fact::HasOldProgram,
        "no older program has run beside this one: see `Upgrade`",
    ),
    (
        Fact::HasVersions,
        Fact::NewCommandApplied,
        "no command was applied that needs the latest version",
    ),
    (
        Fact::HasOldProgram,
        Fact::OldNodeStarted,
        "the old program was compared with the new one, but ran on no node",
    ),
];

impl Coverage {
    /// Returns the methods of the state machine that no run has called, whether or not it implements them.
    #[must_use]
    pub fn uncalled_methods(&self) -> Vec<&'static str> {
        let missing = METHODS.iter().filter(|(fact, _)| !self.has(*fact));
        missing
            .flat_map(|(_, methods)| methods.iter().copied())
            .collect()
    }

    /// Returns the checks that no run could make, each with the reason.
    #[must_use]
    pub fn skipped_checks(&self) -> Vec<&'static str> {
        let skipped = CHECKS
            .iter()
            .filter(|(applies, made, _)| self.has(*applies) && !self.has(*made));
        skipped.map(|(.., text)| *text).collect()
    }

    /// Returns the [situations](crate::Workload::sometimes) that no run has reached.
    #[must_use]
    pub fn unreached(&self) -> Vec<&'static str> {
        self.situations
            .iter()
            .filter(|(_, is_reached)| !**is_reached)
            .map(|(name, _)| *name)
            .collect()
    }

    /// Adds what other runs have tested, for example those of another thread.
    pub fn merge(&mut self, other: &Self) {
        self.facts |= other.facts;
        for (name, is_reached) in &other.situations {
            *self.situations.entry(name).or_default() |= is_reached;
        }
    }

    pub(crate) const fn note(&mut self, fact: Fact, holds: bool) {
        self.facts |= (holds as u32) << fact as u32;
    }

    pub(crate) const fn has(&self, fact: Fact) -> bool {
        self.facts >> fact as u32 & 1 == 1
    }

    pub(crate) fn sometimes(&mut self, name: &'static str, holds: bool) {
        let is_reached = self.situations.entry(name).or_default();
        if holds && !std::mem::replace(is_reached, true) && !self.is_unguided {
            guide(name);
        }
    }

    #[track_caller]
    pub(crate) fn assert_reached(&self, seeds: &impl fmt::Debug) {
        let unreached = self.unreached();
        assert!(
            unreached.is_empty(),
            "seeds {seeds:?} never reach the situations {unreached:?}: run more seeds, or change the requests"
        );
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let uncalled = self.uncalled_methods();
        if !uncalled.is_empty() {
            writeln!(f, "never called: {}", uncalled.join(", "))?;
        }
        self.skipped_checks()
            .iter()
            .try_for_each(|text| writeln!(f, "{text}"))?;
        self.unreached()
            .iter()
            .try_for_each(|name| writeln!(f, "never reached: {name}"))
    }
}
