//! The state of a store without its entries, and the changes to that state.
//!
//! Invariant: every segment begins with the whole state, so the newest segment alone holds everything that must be
//! known before the first entry.

use alloc::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::action::{CompactLog, Persist};
use crate::codec;
use crate::membership::configuration::Configuration;
use crate::primitives::{Boot, EntryId, HardState, Identity};
use crate::snapshot::{SnapshotMark, SnapshotMeta};

use super::record::{Content, Kind, NewRecord};

/// The payload of a `Start` record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) boot: Boot,
    pub(crate) hard_state: HardState,
    /// Position at which the log begins, and the configuration there.
    pub(crate) base: SnapshotMeta,
    /// Snapshot from which the state machine starts.
    pub(crate) snapshot: Option<SnapshotMeta>,
    /// The first segment with entries above the base; earlier ones are not needed.
    pub(crate) oldest: u64,
}

/// The second part of a `Change` record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) snapshot: Option<SnapshotMark>,
    pub(crate) identity: Option<Identity>,
    pub(crate) compacted: Option<Compacted>,
}

/// A compaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Compacted {
    /// The new base of the log, and the configuration there.
    pub(crate) base: SnapshotMeta,
    /// The first segment with entries above the base.
    pub(crate) oldest: u64,
}

impl State {
    /// Returns the state of a new store whose first segment is `segment`.
    pub(crate) fn new(configuration: &Configuration, segment: u64) -> Self {
        Self {
            boot: Boot(0),
            hard_state: HardState::default(),
            base: SnapshotMeta {
                id: EntryId::ZERO,
                term: EntryId::ZERO.term,
                configured: EntryId::ZERO,
                configuration: Arc::new(configuration.clone()),
            },
            snapshot: None,
            oldest: segment,
        }
    }

    /// Returns the first record of a segment.
    pub(crate) fn record(&self) -> NewRecord {
        NewRecord {
            kind: Kind::Start,
            payload: codec::value_bytes(self),
        }
    }

    /// Applies a record of segment `segment`.
    pub(crate) fn follow(
        &mut self,
        segment: u64,
        hard_state: Option<HardState>,
        change: Option<&Change>,
    ) {
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        let Some(change) = change else {
            return;
        };
        match &change.snapshot {
            Some(SnapshotMark::Taken(meta)) => self.snapshot = Some(meta.clone()),
            Some(SnapshotMark::Installed(meta)) => {
                self.snapshot = Some(meta.clone());
                self.base = meta.clone();
                self.oldest = segment;
            }
            None => {}
        }
        if let Some(compacted) = &change.compacted {
            self.base = compacted.base.clone();
            self.oldest = compacted.oldest;
        }
    }
}

impl Change {
    /// Returns the changes in a write besides entries, term and vote.
    #[inline]
    pub(crate) fn of(persist: &Persist) -> Option<Self> {
        if persist.snapshot.is_none() && persist.identity.is_none() {
            return None;
        }
        Some(Self {
            snapshot: persist.snapshot.as_deref().cloned(),
            identity: persist.identity.as_deref().copied(),
            compacted: None,
        })
    }

    pub(crate) fn compacted(log: &CompactLog, oldest: u64) -> Self {
        let base = SnapshotMeta {
            id: log.base,
            term: log.base.term,
            configured: log.configured,
            configuration: log.configuration.clone(),
        };
        Self {
            compacted: Some(Compacted { base, oldest }),
            ..Self::default()
        }
    }

    /// Returns the snapshot that replaces the log, if there is one.
    pub(crate) const fn installed(&self) -> Option<&SnapshotMeta> {
        match &self.snapshot {
            Some(SnapshotMark::Installed(meta)) => Some(meta),
            Some(SnapshotMark::Taken(_)) | None => None,
        }
    }
}

impl Content {
    /// Returns whether this record voids everything before it in the log.
    pub(crate) fn voids_log(&self) -> bool {
        let change = self.change.as_ref();
        change.is_some_and(|change| change.installed().is_some())
    }
}
