//! The comparison of a start with the state that the node had been told was durable.
//!
//! Invariant: a store may keep any prefix of the pending writes, so only a state that no prefix explains is a mistake.

use raft_core::{
    Boot, ClusterId, EntryId, HaltReason, HardState, Identity, Index, PendingAction, Status,
    TermRuns,
};

use super::advice::{IDENTITY, MARK, NEVER_SYNCS, PERSISTED, SYNC, TRUNCATE};

/// The latest identity and hard state that were reported as durable.
pub(super) type Durable = (Identity, HardState);

/// The state of a node at a loss of power.
pub(super) struct Crash {
    identity: Identity,
    boot: Boot,
    terms: TermRuns,
    durable: Index,
    commit_index: Index,
    snapshot: Option<EntryId>,
    /// Whether the store has exactly the log of the node.
    pub(super) is_persisted: bool,
    /// Whether a wipe was reported as durable.
    pub(super) is_wiped: bool,
    /// The operation that was interrupted, as an addition to the description of a mistake.
    pub(super) during: &'static str,
}

impl Crash {
    pub(super) fn of(status: &Status<'_>) -> Self {
        let is_wiped = status.halted == Some(HaltReason::Emptied);
        let during = if status.waits_for(PendingAction::Wipe) || is_wiped {
            ". The power failed at an `Action::Wipe`, which has to be atomic and to erase everything"
        } else if status.durable < status.terms().base().index {
            ". The power failed during the write of an installed snapshot, which has to be atomic"
        } else {
            ""
        };
        Self {
            identity: status.identity,
            boot: status.boot,
            terms: status.terms().clone(),
            durable: status.durable,
            commit_index: status.commit_index,
            snapshot: status.snapshot,
            is_persisted: status.is_persisted(),
            is_wiped,
            during,
        }
    }

    /// Returns the state of a node that may write more before it ends, which the test cannot see.
    pub(super) fn at_least(status: &Status<'_>) -> Self {
        Self {
            commit_index: Index(u64::MAX),
            is_persisted: false,
            ..Self::of(status)
        }
    }

    /// Compares the status of a node that has started with its state before, and with its `durable` values.
    pub(super) fn compare(&self, durable: Durable, start: &Status<'_>) -> Result<(), String> {
        let (identity, hard_state) = durable;
        // A store that loses the number of its start along with other writes has one cause for both. A wipe erases both, too.
        let has_lost_writes = start.last.index < self.durable || start.term < hard_state.term;
        if has_lost_writes && start.boot <= self.boot && self.during.is_empty() {
            let text =
                "has lost the writes since its previous start, which were reported as durable";
            return Err(format!("{text}: {NEVER_SYNCS} {PERSISTED}"));
        }
        let had = identity;
        let has = start.identity;
        if has != had && has != self.identity {
            return Err(format!(
                "starts with {has:?} after {had:?}: {IDENTITY}; {SYNC} {PERSISTED}"
            ));
        }
        let had = self.boot.0;
        let has = start.boot.0;
        if has <= had {
            let advice =
                "store the number of each start, and sync it before the node sends a message";
            let text = format!("starts with boot number {has} after {had}: {advice}");
            return Err(text);
        }
        self.compare_log(start)?;
        // A store without a cluster has promised nothing, and may go back to an earlier term.
        let had = (identity.cluster != ClusterId::NONE).then_some(hard_state);
        let had = had.unwrap_or_default();
        let has = start.hard_state();
        let (field, loss) = if has.term < had.term {
            ("term", "forgot its term")
        } else if has.term == had.term && had.voted_for.is_some() && has.voted_for != had.voted_for
        {
            ("voted_for", "forgot its vote")
        } else if has.promised < had.promised {
            ("promised", "forgot its lease promise")
        } else if has.commit.max(start.commit_index) > self.commit_index.min(start.last.index) {
            // A lower one is correct, because the commit index need not be durable (S11).
            ("commit", "has a commit index that no write had")
        } else {
            return Ok(());
        };
        Err(format!(
            "has a wrong hard state: a start {loss}. Restore `HardState::{field}` as it was written, write each `Persist` \
             atomically, and {SYNC} {PERSISTED}. Reported as durable: {had:?}, found {has:?}"
        ))
    }

    fn compare_log(&self, start: &Status<'_>) -> Result<(), String> {
        let last = self.terms.last();
        let found = start.last;
        let durable = self.durable;
        let terms = self.terms.term(durable).zip(start.terms().term(durable));
        let reported = "which was reported as durable";
        Err(if start.snapshot < self.snapshot {
            format!("starts without its snapshot, {reported}: {MARK}; {SYNC} {PERSISTED}")
        } else if found.index < durable {
            format!("starts without entry {durable}, {reported}: {SYNC} {PERSISTED}")
        } else if terms.is_some_and(|(had, has)| had != has) {
            format!("starts with another entry {durable} than the one {reported}: {TRUNCATE}")
        } else if self.is_persisted && found != last {
            format!("starts with a log up to {found:?}, expected {last:?}: {TRUNCATE}")
        } else {
            return Ok(());
        })
    }
}
