//! The parts of a state machine that runs have tested, and those that they have not.

use std::collections::BTreeMap;
use std::fmt;

use super::guidance::guide;

/// The methods, checks, writes, outcomes and situations that some runs have left untested. Its text has one line for each gap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// One bit for each fact.
    facts: u32,
    /// Whether each situation has occurred.
    situations: BTreeMap<&'static str, bool>,
    /// Whether a power failure has interrupted each disk operation of the store.
    writes: BTreeMap<String, bool>,
    /// Whether a client has seen each outcome that its calls can have.
    outcomes: BTreeMap<&'static str, bool>,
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
        "recovery was not checked: the runs have no nodes, the profile has none, or the state is too large for slow transfers",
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
        "the store was empty at every start: open it on the disk that `Workload::machine_on` gets, or use smaller batches",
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
        missing(&self.situations).copied().collect()
    }

    /// Returns the disk operations of the machine's store that no power failure has interrupted, such as "syncing
    /// `journal`". `#` stands for a number in the name of a file.
    #[must_use]
    pub fn uninterrupted_writes(&self) -> Vec<&str> {
        missing(&self.writes).map(String::as_str).collect()
    }

    /// Returns the outcomes that the calls of [clients](crate::client) could have had, but none had.
    #[must_use]
    pub fn unseen_outcomes(&self) -> Vec<&'static str> {
        missing(&self.outcomes).copied().collect()
    }

    /// Adds what other runs have tested, for example those of another thread.
    pub fn merge(&mut self, other: &Self) {
        self.merge_without_situations(other);
        for (name, is_reached) in &other.situations {
            *self.situations.entry(name).or_default() |= is_reached;
        }
    }

    pub(crate) fn merge_without_situations(&mut self, other: &Self) {
        self.facts |= other.facts;
        for (operation, is_interrupted) in &other.writes {
            self.note_write(operation, *is_interrupted);
        }
        for (outcome, is_seen) in &other.outcomes {
            self.note_outcome(outcome, *is_seen);
        }
    }

    pub(crate) fn note_write(&mut self, operation: &str, is_interrupted: bool) {
        *self.writes.entry(operation.to_string()).or_default() |= is_interrupted;
    }

    pub(crate) fn note_outcome(&mut self, outcome: &'static str, is_seen: bool) {
        *self.outcomes.entry(outcome).or_default() |= is_seen;
    }

    /// Forgets a fact, so that the checks which it would require are not reported.
    pub(crate) const fn forget(&mut self, fact: Fact) {
        self.facts &= !(1 << fact as u32);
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

/// Returns the keys that have not occurred.
fn missing<K>(occurred: &BTreeMap<K, bool>) -> impl Iterator<Item = &K> {
    let missing = occurred.iter().filter(|(_, has_occurred)| !**has_occurred);
    missing.map(|(key, _)| key)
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
        for operation in self.uninterrupted_writes() {
            writeln!(f, "no power failure interrupted: {operation}")?;
        }
        for outcome in self.unseen_outcomes() {
            writeln!(f, "no client saw: {outcome}")?;
        }
        self.unreached()
            .iter()
            .try_for_each(|name| writeln!(f, "never reached: {name}"))
    }
}
