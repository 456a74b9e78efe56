//! The state of one replica in the shared log.
//!
//! The contents of entries stay on the disk. The *base* of a log is its last compacted entry. An
//! [`Image`] is a store as a record holds it, without the places of its records. The *start record*
//! begins each segment, and has the images of all stores.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::entry::{Entry, Payload, check_run};
use crate::log::TermRuns;
use crate::membership::configuration::Configuration;
use crate::node::Restored;
use crate::primitives::{Boot, ClusterId, Identity, Index, ReplicaId, StorageId, Term};
use crate::wal::segments::segment::before;
use crate::wal::segments::state::{Change, State};

use super::format::{Image, Operation, Slot, UNUSED_SEGMENT, Write};
use super::places::Places;

/// The store of one replica.
#[derive(Debug)]
// The fields that each write uses come first, up to `identity`, so that they share few cache lines.
#[repr(C)]
pub(crate) struct Store {
    /// The number under which its records are written. It changes when cleaning has copied them.
    pub(super) slot: Slot,
    /// The store id in the replica's id: the one in `identity` when the store was opened or the log was started.
    pub(super) opened: StorageId,
    /// Position of the replica's latest `Persisted` among the events that wait for a sync. It may be out of date.
    pub(super) report_position: usize,
    /// Whether the replica was asked to make room, and has not compacted since.
    pub(super) is_asked: bool,
    /// Whether the replica has said that it cannot take a snapshot.
    pub(super) is_stuck: bool,
    pub(crate) places: Places,
    /// The base of the log, and the term of each entry after it.
    pub(super) terms: TermRuns,
    pub(crate) identity: Identity,
    pub(crate) state: State,
    /// The configurations in the log, each with the index of its entry.
    configurations: Vec<(Index, Arc<Configuration>)>,
}

impl Store {
    /// Returns a store without places, or `None` if the image is inconsistent.
    pub(super) fn new(image: Image) -> Option<Self> {
        let base = image.state.base.id;
        // The next entry needs an index.
        if base.index.0.max(image.last.0) == u64::MAX {
            return None;
        }
        let mut terms = TermRuns::new(base);
        let has_entries = image.last != base.index;
        if has_entries && !terms.splice(base.index.next(), &image.runs, image.last) {
            return None;
        }

        Some(Self {
            slot: image.slot,
            opened: image.identity.member.store,
            identity: image.identity,
            state: image.state,
            terms,
            configurations: image.configurations,
            places: Places::default(),
            report_position: 0,
            is_asked: false,
            is_stuck: false,
        })
    }

    /// Returns whether the log ends before the first entry of the leader of the store's term.
    pub(super) fn lacks_entry_of_its_term(&self) -> bool {
        self.terms.last().term < self.state.hard_state.term
    }

    /// Returns the id of the store's replica in this boot of the log.
    pub(super) const fn id(&self, boot: Boot) -> ReplicaId {
        ReplicaId {
            group: self.identity.group,
            store: self.opened,
            boot,
        }
    }

    /// Returns whether the store should compact: it retains more than half of its limit. The other half lasts while its
    /// replica takes a snapshot. The limit is what all stores together may still add.
    pub(super) const fn is_large(&self, limit: u64) -> bool {
        2 * self.places.bytes > limit
    }

    /// Returns the state that a start record has for this store.
    pub(super) fn image(&self) -> Image {
        Image {
            slot: self.slot,
            identity: self.identity,
            state: self.state.clone(),
            runs: self.terms.runs().to_vec(),
            last: self.terms.last().index,
            configurations: self.configurations.clone(),
        }
    }

    /// Returns the state from which the replica starts. Its tail is empty: the replica reads entries when it needs them.
    pub(super) fn restored(&self, boot: Boot) -> Restored {
        Restored {
            identity: self.identity,
            boot,
            hard_state: self.state.hard_state,
            terms: self.terms.clone(),
            tail: Vec::new(),
            configuration: self.state.base.configuration.clone(),
            configured: self.state.base.configured,
            configurations: self.configurations.clone(),
            snapshot: self.state.snapshot.clone(),
        }
    }

    /// Applies the hard state, the change and the entries of a write, in this order. The caller updates the places.
    ///
    /// It runs for each write that was just appended, and for those in the newest segment at a start. Returns false if the write
    /// does not fit the store, with a part of it possibly applied. The first caller then panics, and the second reports damage.
    pub(super) fn follow(&mut self, write: &Write, entries: &[Entry]) -> bool {
        if let Some(hard_state) = write.hard_state {
            // A store without a cluster may join one with a lower term than that of the last leader it heard.
            let lowers_term = hard_state.term < self.state.hard_state.term;
            if lowers_term && self.identity.cluster != ClusterId::NONE {
                return false;
            }
            self.state.hard_state = hard_state;
        }

        if let Some(Operation::Change(change)) = &write.operation
            && !self.change(change)
        {
            return false;
        }

        // The footer gets `write.first`, so that has to agree with the entries.
        match entries.first() {
            Some(entry) => entry.id.index == write.first && self.append(write.first, entries),
            None => !write.has_place(),
        }
    }

    /// Applies a snapshot mark, a compaction and a new identity, as far as the change has them. Returns false if it does not fit.
    fn change(&mut self, change: &Change) -> bool {
        // An installed snapshot replaces the whole log.
        if let Some(meta) = change.installed() {
            let is_below_base = meta.id.index < self.terms.base().index;
            let leaves_no_index = meta.id.index.0 == u64::MAX;
            if is_below_base || leaves_no_index {
                return false;
            }
            self.terms = TermRuns::new(meta.id);
            self.configurations.clear();
        }
        // This records the snapshot and the base, which the checks below read.
        self.state.follow(UNUSED_SEGMENT, None, Some(change));

        // The new base has to be an entry of this log, and the snapshot has to contain it.
        if let Some(compacted) = &change.compacted {
            let base = compacted.base.id;
            let snapshot = self.state.snapshot.as_ref();
            let is_covered = snapshot.is_some_and(|meta| base.index <= meta.id.index);
            if !is_covered || self.terms.term(base.index) != Some(base.term) {
                return false;
            }
            self.terms.compact(base.index);
            self.configurations.retain(|(index, _)| *index > base.index);
        }

        // A store may get another cluster or store id, but keeps its group and its node.
        let Some(identity) = change.identity else {
            return true;
        };
        let former = core::mem::replace(&mut self.identity, identity);
        identity.group == former.group && identity.member.node == former.member.node
    }

    /// Notes the terms and configurations of `entries`, which are not empty and replace the log from `first` on. Returns false,
    /// and changes nothing, if they do not continue the log.
    fn append(&mut self, first: Index, entries: &[Entry]) -> bool {
        // The entry before them has to be in the log or its base, and terms never decrease.
        if first == Index(0) {
            return false;
        }
        let Some(previous_term) = self.terms.term(first.previous()) else {
            return false;
        };
        if previous_term > entries[0].id.term {
            return false;
        }
        // The same holds among the entries. Their terms have no upper limit here.
        if check_run(before(first), entries, Term(u64::MAX)).is_err() {
            return false;
        }

        if first <= self.terms.last().index {
            self.terms.truncate(first);
            self.configurations.retain(|(index, _)| *index < first);
        }
        for entry in entries {
            self.terms.append(entry.id);
            if let Payload::Configuration(configuration) = &entry.payload {
                self.configurations
                    .push((entry.id.index, configuration.clone()));
            }
        }
        true
    }
}
