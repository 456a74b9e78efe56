//! Errors, grouped by who has to act.

use core::fmt;
use core::time::Duration;

use crate::entry::RunError;
use crate::membership::versions::Versions;
use crate::primitives::{EntryId, Index, Term};

/// An option is out of its range. The author of the configuration has to correct it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct OptionsError {
    /// The field of `Options`.
    pub option: &'static str,
    /// The value of the option.
    pub value: u64,
    /// The smallest legal value.
    pub low: u64,
    /// The largest legal value.
    pub high: u64,
}

impl OptionsError {
    /// Returns whether the option is a [`Span`](crate::Span).
    fn is_span(&self) -> bool {
        let suffixes = ["_timeout", "_interval", "_promise"];
        suffixes.iter().any(|suffix| self.option.ends_with(suffix))
    }

    /// Returns the call that avoids this error, if the violated limit is from the election timeout.
    fn remedy(&self) -> Option<&'static str> {
        const OF_NODE: &str = "`set_election_timeout`";
        const OF_HOST: &str = "`set_election_timeout` of `HostOptions` or `GroupsOptions`";
        let is_too_long = self.value > self.high;
        match self.option {
            "request_timeout" | "disk_stall_timeout" | "catch_up_timeout" => Some(OF_NODE),
            "heartbeat_interval" | "lease_promise" if is_too_long => Some(OF_NODE),
            "call_timeout" => Some(OF_HOST),
            "pulse_interval" if is_too_long => Some(OF_HOST),
            _ => None,
        }
    }
}

impl fmt::Display for OptionsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            option,
            value,
            low,
            high,
        } = *self;
        if !self.is_span() {
            return write!(f, "option {option} is {value}, expected {low} to {high}");
        }
        write!(f, "option {option} is {:?}, ", Duration::from_nanos(value))?;
        if value < low {
            write!(f, "expected at least {:?}", Duration::from_nanos(low))?;
        } else {
            write!(f, "expected at most {:?}", Duration::from_nanos(high))?;
        }
        f.write_str(" (if the clock counts nanoseconds)")?;
        if let Some(call) = self.remedy() {
            write!(
                f,
                "; {call} sets the election timeout together with the options that depend on it"
            )?;
        }
        Ok(())
    }
}

/// A node cannot start from the restored state. The operator has to act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// An option is out of range.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The restored log ends before its own beginning, or has a gap.
    #[error("the restored log has a gap: expected index {expected}, found {found}")]
    Gap {
        /// The expected index.
        expected: Index,
        /// The index that was found.
        found: Index,
    },
    /// The log was compacted, and there is no snapshot that contains the missing entries.
    #[error("the restored log begins after entry {} without a snapshot", base.index)]
    NoSnapshot {
        /// The entry before the first one of the log.
        base: EntryId,
    },
    /// The snapshot and the log do not overlap.
    #[error("the restored snapshot ends with {found:?}, the log goes from {base:?} to {last:?}")]
    Snapshot {
        /// The last entry of the snapshot.
        found: EntryId,
        /// The entry before the first one of the log.
        base: EntryId,
        /// The log's last entry.
        last: EntryId,
    },
    /// The state machine's own store is at an entry that the log does not contain, or names another cluster.
    /// If `found` is [`EntryId::ZERO`], the machine holds data that was never imported.
    #[error(fmt = describe_mismatch)]
    StateMachine {
        /// The last entry in the state machine's store.
        found: EntryId,
        /// The entry before the first one of the log.
        base: EntryId,
        /// The log's last entry.
        last: EntryId,
    },
    /// The restored term is older than the term of the log's last entry, so the hard state was lost.
    #[error("the restored term is {found}, the last entry is {last:?}")]
    Term {
        /// The term in the hard state.
        found: Term,
        /// The last entry of the log.
        last: EntryId,
    },
    /// The client sessions in the state machine's own store do not decode, or their records are not
    /// those of its last entry.
    #[error(
        "the client sessions in the state machine's store ({bytes} bytes) do not decode; `durable` \
         and `stored_sessions` have to return what was stored together"
    )]
    Sessions {
        /// The size of the stored sessions.
        bytes: u64,
    },
    /// The members have agreed on versions that this program does not know.
    #[error(
        "the cluster uses {agreed}, and this program knows {known}; start the program that the other nodes run"
    )]
    ProgramOutdated {
        /// The versions on which the members have agreed.
        agreed: Versions,
        /// The latest versions that this program knows.
        known: Versions,
    },
    /// The restored configurations contradict an entry of the log, or the snapshot.
    #[error(
        "the restored configurations differ from the log or the snapshot at entry {index}; restore the configuration at the \
         start of the log, and exactly those in the log"
    )]
    Configuration {
        /// The entry, or the last entry of the snapshot.
        index: Index,
    },
    /// The store has entries or a snapshot and belongs to no cluster, so its identity was lost or a wipe is incomplete.
    #[error("the restored identity has no cluster, and the log ends with entry {}", last.index)]
    NoCluster {
        /// The last entry of the log.
        last: EntryId,
    },
    /// An entry of the store does not continue the log.
    #[error("the restored entries do not form a log: {0}")]
    Entries(#[from] RunError),
}

/// Formats [`RestoreError::StateMachine`]. Data that was never imported may be the only copy, so
/// that case must not advise erasing it.
fn describe_mismatch(
    found: &EntryId,
    base: &EntryId,
    last: &EntryId,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    if *found == EntryId::ZERO && *base == EntryId::ZERO {
        return f.write_str(
            "the state machine holds data that is in no log or snapshot, so other nodes would never get \
             it; to keep the data, create a new cluster from it with `import` (`FirstSnapshot` in a custom \
             runtime), and start all other nodes with an empty state machine",
        );
    }
    write!(
        f,
        "the state machine's own store is at {found:?}, the log goes from {base:?} to {last:?}, and they do not belong \
         together: the store is that of another cluster, or the log was replaced; start the node with its own store and log, or \
         erase the store if the node was reset or restored"
    )
}
