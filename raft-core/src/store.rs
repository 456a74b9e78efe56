//! The state of a store besides its entries, for a log in a database.
//!
//! Read first: the page "storing" of the guide.
//!
//! Invariant: the state and the entries agree if every change of both is one transaction.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{RangeFrom, RangeToInclusive};

use serde::{Deserialize, Serialize};

use crate::action::{CompactLog, Persist, ReadLog};
use crate::codec::{self, DecodeError};
use crate::entry::{Entry, Payload, check_run};
use crate::error::RestoreError;
use crate::event::LogReadOutcome;
use crate::log::TermRuns;
use crate::membership::configuration::Configuration;
use crate::node::Restored;
use crate::primitives::{Boot, ClusterId, EntryId, HardState, Identity, Index, StorageId, Term};
use crate::snapshot::{SnapshotMark, SnapshotMeta};

/// The first byte of an encoded state. A change of any type in the state needs a new version, and a decoder for the old one.
const VERSION: u8 = 1;

/// Everything that a store contains besides entries and the contents of snapshots.
///
/// Keep it in one row of a database, beside a table of entries by index. Each method that changes it says what to do with
/// the entries. Do that, and write the state, in one transaction. The [guide](crate::guide::storing) has an example.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreState {
    identity: Identity,
    boot: Boot,
    hard_state: HardState,
    /// The entry before the first one of the log.
    base: EntryId,
    /// The entry that made the configuration in force at the base.
    configured: EntryId,
    configuration: Arc<Configuration>,
    snapshot: Option<SnapshotMeta>,
}

impl StoreState {
    /// Returns the state of a new store. A store that will join a cluster has [`ClusterId::NONE`] and an empty
    /// configuration.
    #[must_use]
    pub fn new(identity: Identity, configuration: impl Into<Arc<Configuration>>) -> Self {
        Self {
            identity,
            boot: Boot(0),
            hard_state: HardState::default(),
            base: EntryId::ZERO,
            configured: EntryId::ZERO,
            configuration: configuration.into(),
            snapshot: None,
        }
    }

    /// Returns the state of a new store whose log begins after a snapshot.
    pub(crate) fn after(identity: Identity, snapshot: &SnapshotMeta) -> Self {
        let mut state = Self::new(identity, snapshot.configuration.clone());
        state.hard_state.term = snapshot.term;
        state.begin_after(snapshot.id, snapshot.configured, &snapshot.configuration);
        state.snapshot = Some(snapshot.clone());
        state
    }

    pub(crate) const fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns the bytes to store. They begin with the version of their format, so later versions of this crate can decode
    /// them. The form that `Serialize` gives has no version.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::value_bytes(&(VERSION, self))
    }

    /// Decodes the result of [`StoreState::encode`]. It has no checksum.
    ///
    /// # Errors
    ///
    /// If the bytes are not a state, or have a format that this version does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match bytes {
            [VERSION, state @ ..] => codec::decode_large(state),
            [found, ..] => Err(DecodeError::Control(format!(
                "the state of the store has format {found}, expected {VERSION}"
            ))),
            [] => Err(DecodeError::Truncated {
                what: "the state of a store",
                needed: 1,
                found: 0,
            }),
        }
    }

    /// Begins the next boot with all stored entries, in order. Make the state durable before the node runs.
    ///
    /// The last entries are kept for the node's memory, up to `tail_bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// If the entries do not continue the start of the log without a gap, or their terms decrease.
    pub fn start(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
        tail_bytes_max: u64,
    ) -> Result<Restored, RestoreError> {
        let mut terms = TermRuns::new(self.base);
        let mut configurations = Vec::new();
        let mut tail = VecDeque::new();
        let mut tail_bytes = 0;
        for entry in entries {
            check_run(terms.last(), core::slice::from_ref(&entry), Term(u64::MAX))?;
            terms.append(entry.id);
            if let Payload::Configuration(configuration) = &entry.payload {
                configurations.push((entry.id.index, configuration.clone()));
            }
            tail_bytes += entry.memory_bytes();
            tail.push_back(entry);
            while tail_bytes > tail_bytes_max
                && let Some(oldest) = tail.pop_front()
            {
                tail_bytes -= oldest.memory_bytes();
            }
        }
        self.boot = self.boot.next();
        Ok(Restored {
            identity: self.identity,
            boot: self.boot,
            hard_state: self.hard_state,
            terms,
            tail: tail.into(),
            configuration: self.configuration.clone(),
            configured: self.configured,
            configurations,
            snapshot: self.snapshot.clone(),
        })
    }

    /// Records a write. Returns the indexes of the entries to delete before [`Persist::entries`] are inserted.
    #[must_use = "the replaced entries have to be deleted"]
    pub fn persist(&mut self, write: &Persist) -> Option<RangeFrom<u64>> {
        if let Some(hard_state) = &write.hard_state {
            self.hard_state = **hard_state;
        }
        if let Some(identity) = &write.identity {
            self.identity = **identity;
        }
        if let Some(mark) = write.snapshot.as_deref() {
            self.snapshot = Some(mark.meta().clone());
            if let SnapshotMark::Installed(meta) = mark {
                self.begin_after(meta.id, meta.configured, &meta.configuration);
                return Some(0..);
            }
        }
        write.entries.first().map(|first| first.id.index.0..)
    }

    /// Records a compaction, unless the log begins later already. Returns the indexes of the entries to delete.
    #[must_use = "the compacted entries have to be deleted"]
    pub fn compact(&mut self, log: &CompactLog) -> RangeToInclusive<u64> {
        if log.base.index > self.base.index {
            self.begin_after(log.base, log.configured, &log.configuration);
        }
        ..=self.base.index.0
    }

    /// Records a wipe. Delete all entries and snapshots.
    pub fn wipe(&mut self, store: StorageId) {
        let mut identity = self.identity;
        identity.cluster = ClusterId::NONE;
        identity.member.store = store;
        *self = Self::new(identity, Configuration::default());
    }

    /// Answers a read with the stored entries from [`ReadLog::from`] on. Takes no more of them than the request allows.
    pub fn read(&self, read: &ReadLog, stored: impl IntoIterator<Item = Entry>) -> LogReadOutcome {
        if read.from <= self.base.index {
            return LogReadOutcome::Compacted;
        }
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (index, entry) in (read.from.0..=read.to.0).zip(stored) {
            bytes += entry.payload_bytes();
            if entry.id.index != Index(index) || (bytes > read.bytes_max && !entries.is_empty()) {
                break;
            }
            entries.push(entry);
        }
        if entries.is_empty() {
            return LogReadOutcome::Damaged;
        }
        LogReadOutcome::Entries(entries)
    }

    fn begin_after(&mut self, base: EntryId, configured: EntryId, members: &Arc<Configuration>) {
        self.base = base;
        self.configured = configured;
        self.configuration = members.clone();
    }
}
