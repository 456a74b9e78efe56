//! The log with its commit index and its configurations, and the questions that they answer.
//!
//! Read first: `state/log.rs`, which has all changes of a node's log.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::action::HaltReason;
use crate::entry::Entry;
use crate::log::Log;
use crate::membership::configuration::{Configuration, Configurations};
use crate::primitives::{EntryId, Index, Member, Term};

/// The `log[]` and the `commitIndex` of Figure 2. It dereferences to its entries.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
// Appends and their replies rarely need the last field.
#[repr(C)]
pub(crate) struct RaftLog {
    /// The last entry that is known to be committed.
    pub(crate) commit_index: Index,
    pub(crate) entries: Log,
    /// The configuration at the start of the log, and those in its entries.
    pub(crate) configurations: Configurations,
}

impl Deref for RaftLog {
    type Target = Log;

    #[inline]
    fn deref(&self) -> &Log {
        &self.entries
    }
}

impl RaftLog {
    /// Returns whether a log that ends with `last` is at least as up-to-date as this one (§5.4.1,
    /// S10).
    pub(crate) fn is_up_to_date(&self, last: EntryId) -> bool {
        last >= self.last()
    }

    /// Returns whether the log contains the entry that precedes an append.
    #[inline(always)]
    pub(crate) fn agrees_at(&self, previous: EntryId) -> Result<bool, HaltReason> {
        if previous.index < self.base().index {
            // A compacted entry was committed in the term of this leader or an earlier one, so the
            // leader has it, too (§5.4.3).
            return Ok(true);
        }
        match self.term(previous.index) {
            Some(term) if term == previous.term => Ok(true),
            Some(_) | None => self.checked_term(previous).map(|_| false),
        }
    }

    /// Returns the term that this log has at the index of another node's entry. A committed entry
    /// must not differ.
    #[inline]
    pub(crate) fn checked_term(&self, found: EntryId) -> Result<Option<Term>, HaltReason> {
        match self.term(found.index) {
            Some(committed) if committed != found.term && found.index <= self.commit_index => {
                Err(HaltReason::CommittedConflict {
                    index: found.index,
                    committed,
                    found: found.term,
                })
            }
            term => Ok(term),
        }
    }

    /// Returns whether entries from the disk have the indexes and terms that this log has at
    /// `from`.
    pub(crate) fn has_run(&self, from: Index, entries: &[Entry]) -> bool {
        let is_own = |(entry, index): (&Entry, Index)| entry.id == self.id_or_term_zero(index);
        !entries.is_empty() && entries.iter().zip((from.0..).map(Index)).all(is_own)
    }

    /// Returns the id of the entry at `index`, with term 0 if the log does not have it.
    pub(crate) fn id_or_term_zero(&self, index: Index) -> EntryId {
        let term = self.term(index).unwrap_or_default();
        EntryId { term, index }
    }

    /// Returns the last committed entry.
    pub(crate) fn committed(&self) -> EntryId {
        self.id_or_term_zero(self.commit_index)
    }

    #[inline]
    pub(crate) fn is_all_committed(&self) -> bool {
        self.commit_index == self.last().index
    }

    /// Returns the latest configuration. It is in force, committed or not (S25).
    #[inline]
    pub(crate) fn configuration(&self) -> &Arc<Configuration> {
        self.configurations.latest()
    }

    pub(crate) fn is_configuration_committed(&self) -> bool {
        self.configurations.latest_index() <= self.commit_index
    }

    /// Returns whether a member is a voter in the committed configuration, or in a later one (S30).
    pub(crate) fn may_be_voter(&self, member: Member) -> bool {
        let mut possible = self.configurations.since(self.commit_index);
        possible.any(|configuration| configuration.is_voter(member))
    }

    /// Returns all voters but one, including the outgoing voters of a joint phase.
    pub(crate) fn voters_except(&self, member: Member) -> Vec<Member> {
        let configuration = self.configuration();
        let mut voters = configuration.voters.clone();
        voters.extend(&configuration.outgoing);
        voters.remove(&member);
        voters.into_iter().collect()
    }
}
