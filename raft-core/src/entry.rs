//! Log entries, and the validation of a run of entries.

use alloc::sync::Arc;

use bytes::Bytes;

use crate::membership::configuration::Configuration;
use crate::primitives::{EntryId, Index, Term};

/// One entry of the replicated log (§5.3).
///
/// Cloning is cheap: the payload is shared.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term and index of the entry.
    pub id: EntryId,
    /// The content of the entry.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// No operation. A new leader appends it first, to find out which entries are committed (§8).
    Noop,
    /// An opaque command for the state machine.
    Command(Bytes),
    /// A new configuration. It is in force as soon as it is appended (§6).
    Configuration(Arc<Configuration>),
}

/// The memory for one entry without its payload, as counted by the quotas. An upper bound.
pub(crate) const OVERHEAD_BYTES: u64 = 64;

impl Entry {
    /// Returns the size of the payload.
    #[must_use]
    #[inline]
    pub fn payload_bytes(&self) -> u64 {
        match &self.payload {
            Payload::Noop => 0,
            Payload::Command(command) => command.len() as u64,
            Payload::Configuration(configuration) => configuration.memory_bytes(),
        }
    }

    /// Returns the size that counts for the quota of uncommitted bytes. No-ops count zero, so that a new leader can
    /// always start its term (S56). Empty commands count their overhead, so that their number is bounded.
    #[must_use]
    pub fn quota_bytes(&self) -> u64 {
        match &self.payload {
            Payload::Noop => 0,
            Payload::Command(_) | Payload::Configuration(_) => self.memory_bytes(),
        }
    }

    /// Returns the size of the payload and the overhead, as counted by the limits on memory.
    #[must_use]
    #[inline]
    pub fn memory_bytes(&self) -> u64 {
        self.payload_bytes().saturating_add(OVERHEAD_BYTES)
    }

    /// Reads the first cache lines of a command: see `node/hosting/prefetch.rs`. The processor loads the rest by itself.
    #[inline(always)]
    pub(crate) fn prefetch_command(&self) -> u64 {
        let Payload::Command(command) = &self.payload else {
            return 0;
        };
        let byte = |offset| command.get(offset).copied().unwrap_or(0_u8);
        u64::from(byte(0) ^ byte(64) ^ byte(128))
    }
}

/// The reason why entries do not form a valid run. Both the sender and the receiver check this (S53).
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The indexes are not contiguous.
    #[error("entry {found} follows entry {previous}")]
    Gap {
        /// The previous index.
        previous: Index,
        /// The index found.
        found: Index,
    },
    /// A term is lower than the previous one, or higher than the sender's.
    #[error("entry {index} has term {found}, expected {low} to {high}")]
    Term {
        /// The index of the entry.
        index: Index,
        /// The term of the previous entry.
        low: Term,
        /// The sender's term.
        high: Term,
        /// The entry's term.
        found: Term,
    },
}

/// Checks that entries follow `previous` without a gap, and that their terms do not decrease and do not exceed the
/// sender's term `limit`.
///
/// # Errors
///
/// Returns the first invalid entry.
pub(crate) fn check_run(previous: EntryId, entries: &[Entry], limit: Term) -> Result<(), RunError> {
    let mut before = previous;
    for entry in entries {
        if before.index.0.checked_add(1) != Some(entry.id.index.0) {
            return Err(RunError::Gap {
                previous: before.index,
                found: entry.id.index,
            });
        }
        if entry.id.term < before.term || entry.id.term > limit {
            return Err(RunError::Term {
                index: entry.id.index,
                low: before.term,
                high: limit,
                found: entry.id.term,
            });
        }
        before = entry.id;
    }
    Ok(())
}
