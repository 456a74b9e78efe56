//! The state of one replica in the shared log.
//!
//! Invariant: places ascend in index and in position. An entry is in the last place that begins at or before it.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::entry::{Entry, Payload, check_run};
use crate::log::TermRuns;
use crate::membership::configuration::Configuration;
use crate::node::Restored;
use crate::types::{Boot, ClusterId, Identity, Index, ReplicaId, StorageId, Term};
use crate::wal::segments::segment::before;
use crate::wal::segments::state::{Change, State};

use super::format::{Image, Operation, Place, Slot, Write};

/// The store of one replica.
#[derive(Debug)]
// The fields that each write uses come first, up to `identity`, so that they share few cache lines.
#[repr(C)]
pub(crate) struct Store {
    pub(crate) slot: Slot,
    /// The store id in the replica's id.
    pub(crate) opened: StorageId,
    /// Position of the replica's latest `Persisted` among the events that wait for a sync. It may be out of date.
    pub(crate) persisted: usize,
    /// Whether the replica was asked to make room, and has not compacted since.
    pub(crate) is_asked: bool,
    /// Whether the replica has said that it cannot take a snapshot.
    pub(crate) is_stuck: bool,
    pub(crate) places: Places,
    pub(crate) terms: TermRuns,
    pub(crate) identity: Identity,
    pub(crate) state: State,
    configurations: Vec<(Index, Arc<Configuration>)>,
}

impl Store {
    /// Returns `None` if the image is inconsistent.
    pub(crate) fn new(image: Image) -> Option<Self> {
        let base = image.state.base.id;
        let mut terms = TermRuns::new(base);
        let is_valid = base.index.0.max(image.last.0) < u64::MAX
            && (image.last == base.index
                || terms.splice(base.index.next(), &image.runs, image.last));
        is_valid.then_some(Self {
            slot: image.slot,
            opened: image.identity.member.store,
            identity: image.identity,
            state: image.state,
            terms,
            configurations: image.configurations,
            places: Places::default(),
            persisted: 0,
            is_asked: false,
            is_stuck: false,
        })
    }

    pub(crate) const fn id(&self, boot: Boot) -> ReplicaId {
        ReplicaId {
            group: self.identity.group,
            store: self.opened,
            boot,
        }
    }

    /// Returns whether the store should compact: it retains more than half of its limit.
    pub(crate) const fn is_large(&self, limit: u64) -> bool {
        2 * self.places.bytes > limit
    }

    pub(crate) fn image(&self) -> Image {
        Image {
            slot: self.slot,
            identity: self.identity,
            state: self.state.clone(),
            runs: self.terms.runs().to_vec(),
            last: self.terms.last().index,
            configurations: self.configurations.clone(),
        }
    }

    pub(crate) fn restored(&self, boot: Boot) -> Restored {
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

    /// Applies a write, except for its place. Returns false if it does not fit the store.
    #[must_use]
    pub(crate) fn follow(&mut self, write: &Write, entries: &[Entry]) -> bool {
        // A store without a cluster may join one with a lower term than that of the last leader it heard.
        let lowers_term = write
            .hard_state
            .is_some_and(|new| new.term < self.state.hard_state.term);
        if lowers_term && self.identity.cluster != ClusterId::NONE {
            return false;
        }
        if write.hard_state.is_some() {
            self.state.follow(0, write.hard_state, None);
        }
        if let Some(Operation::Change(change)) = &write.operation
            && !self.change(change)
        {
            return false;
        }
        let first = entries.first().map_or(Index(0), |entry| entry.id.index);
        first == write.first && (entries.is_empty() || self.append(first, entries))
    }

    fn change(&mut self, change: &Change) -> bool {
        if let Some(meta) = change.installed() {
            if meta.id.index < self.terms.base().index || meta.id.index.0 == u64::MAX {
                return false;
            }
            self.terms = TermRuns::new(meta.id);
            self.configurations.clear();
        }
        self.state.follow(0, None, Some(change));
        if let Some(compacted) = &change.compacted {
            let (base, snapshot) = (compacted.base.id, self.state.snapshot.as_ref());
            let is_covered = snapshot.is_some_and(|meta| base.index <= meta.id.index);
            if !is_covered || self.terms.term(base.index) != Some(base.term) {
                return false;
            }
            self.terms.compact(base.index);
            self.configurations.retain(|(at, _)| *at > base.index);
        }
        let old = self.identity;
        self.identity = change.identity.unwrap_or(old);
        (old.group, old.member.node) == (self.identity.group, self.identity.member.node)
    }

    fn append(&mut self, first: Index, entries: &[Entry]) -> bool {
        let previous = (first > Index(0))
            .then(|| self.terms.term(first.previous()))
            .flatten();
        if previous.is_none_or(|term| term > entries[0].id.term)
            || check_run(before(first), entries, Term(u64::MAX)).is_err()
        {
            return false;
        }
        if first <= self.terms.last().index {
            self.terms.truncate(first);
            self.configurations.retain(|(at, _)| *at < first);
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

/// The number of places in each segment. A segment without any is not needed.
#[derive(Debug)]
pub(crate) struct Usage {
    /// Number of the oldest segment.
    pub(crate) oldest: u64,
    counts: VecDeque<u64>,
}

impl Usage {
    pub(crate) const fn new(oldest: u64) -> Self {
        Self {
            oldest,
            counts: VecDeque::new(),
        }
    }

    pub(crate) fn is_oldest_needed(&self) -> bool {
        self.counts.front().is_some_and(|count| *count > 0)
    }

    pub(crate) fn forget_oldest(&mut self) {
        self.counts.pop_front();
        self.oldest += 1;
    }

    #[inline]
    fn count(&mut self, segment: u64) -> &mut u64 {
        let position = usize::try_from(segment - self.oldest);
        let position = position.unwrap_or_else(|_| unreachable!("all segments are in memory"));
        if position >= self.counts.len() {
            self.counts.resize(position + 1, 0);
        }
        &mut self.counts[position]
    }
}

/// The records that hold the entries of one slot.
#[derive(Debug, Default)]
pub(crate) struct Places {
    list: VecDeque<Place>,
    /// Size of these records.
    pub(crate) bytes: u64,
}

impl Places {
    pub(crate) fn first(&self) -> Option<&Place> {
        self.list.front()
    }

    /// Returns the places in the newest segment, which has this number.
    pub(crate) fn last_in(&self, segment: u64) -> impl Iterator<Item = Place> {
        let older = self.list.partition_point(|place| place.segment < segment);
        self.list.range(older..).copied()
    }

    /// Returns the place of an entry, and the index at which the next place begins.
    pub(crate) fn find(&self, index: Index) -> Option<(Place, Option<Index>)> {
        let next = self.list.partition_point(|place| place.first <= index);
        let place = self.list[next.checked_sub(1)?];
        Some((place, self.list.get(next).map(|next| next.first)))
    }

    /// Adds a record, which replaces all entries from its first one on.
    #[inline]
    pub(crate) fn push(&mut self, place: Place, usage: &mut Usage) {
        self.truncate(place.first, usage);
        self.list.push_back(place);
        self.bytes += u64::from(place.size);
        *usage.count(place.segment) += 1;
    }

    /// Forgets the records without an entry of this log.
    pub(crate) fn trim(&mut self, terms: &TermRuns, usage: &mut Usage) {
        let (first, last) = (terms.base().index.next(), terms.last().index);
        self.truncate(if last < first { Index(0) } else { last.next() }, usage);
        while self.list.get(1).is_some_and(|next| next.first <= first) {
            self.forget(self.list[0], usage);
            self.list.pop_front();
        }
        self.list.shrink_to(2 * self.list.len());
    }

    /// Forgets the records that begin at or after an index.
    #[inline]
    pub(crate) fn truncate(&mut self, from: Index, usage: &mut Usage) {
        while let Some(&place) = self.list.back().filter(|place| place.first >= from) {
            self.forget(place, usage);
            self.list.pop_back();
        }
    }

    fn forget(&mut self, place: Place, usage: &mut Usage) {
        self.bytes -= u64::from(place.size);
        *usage.count(place.segment) -= 1;
    }
}
