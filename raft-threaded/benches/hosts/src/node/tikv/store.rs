//! The log of one group: the latest entries in memory, and all durable ones in the engine.
//!
//! Invariant: the cache has all entries after `evicted`, and only durable entries are evicted.

use std::collections::VecDeque;
use std::sync::Arc;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::util::limit_size;
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use raft_engine::Engine;

use crate::Result;
use crate::node::tikv::log::{Entries, Write};

pub(super) struct Store {
    engine: Arc<Engine>,
    group: u64,
    voters: u64,
    /// The term and the vote that were written last.
    vote: (u64, u64),
    /// The last entry that was dropped from the engine.
    compacted: EntryId,
    /// The last entry that was dropped from the cache.
    evicted: EntryId,
    cache: VecDeque<Entry>,
}

#[derive(Clone, Copy, Default)]
struct EntryId {
    index: u64,
    term: u64,
}

impl Store {
    pub(super) fn new(engine: Arc<Engine>, group: u64, voters: usize) -> Self {
        Self {
            engine,
            group,
            voters: voters as u64,
            vote: (0, 0),
            compacted: EntryId::default(),
            evicted: EntryId::default(),
            cache: VecDeque::new(),
        }
    }

    pub(super) fn group(&self) -> u64 {
        self.group
    }

    pub(super) fn cached(&self) -> usize {
        self.cache.len()
    }

    /// Caches entries, and returns their write. It includes the state only if the term or the vote changed.
    pub(super) fn append(&mut self, entries: Vec<Entry>, state: HardState) -> Write {
        if let Some(first) = entries.first() {
            self.cache.truncate(self.place(first.index));
            self.cache.extend(entries.iter().cloned());
        }
        let vote = (state.term, state.vote);
        let has_changed = std::mem::replace(&mut self.vote, vote) != vote;
        Write {
            group: self.group,
            entries,
            state: has_changed.then_some(state),
        }
    }

    /// Drops the applied entries up to an index from the cache.
    pub(super) fn evict(&mut self, last: u64) {
        while self.evicted.index < last {
            let Entry { index, term, .. } = self.cache.pop_front().expect("it was applied");
            self.evicted = EntryId { index, term };
        }
    }

    /// Drops the applied entries up to an index from the engine.
    pub(super) fn compact(&mut self, index: u64) -> Result<()> {
        if index > self.compacted.index {
            self.evict(index);
            let term = self.term(index)?;
            self.compacted = EntryId { index, term };
            self.engine.compact_to(self.group, index + 1);
        }
        Ok(())
    }

    fn place(&self, index: u64) -> usize {
        usize::try_from(index - self.evicted.index - 1).expect("the cache is in memory")
    }
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let members = ConfState::from((1..=self.voters, []));
        Ok(RaftState::new(HardState::default(), members))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.compacted.index {
            return Err(StorageError::Compacted.into());
        }
        let (mut entries, first_cached) = (Vec::new(), self.evicted.index + 1);
        if low < first_cached {
            let end = high.min(first_cached);
            self.engine
                .fetch_entries_to::<Entries>(self.group, low, end, None, &mut entries)
                .map_err(|error| StorageError::Other(error.into()))?;
        }
        if high > first_cached {
            let places = self.place(low.max(first_cached))..self.place(high);
            entries.extend(self.cache.range(places).cloned());
        }
        limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let term = if index > self.evicted.index {
            self.cache.get(self.place(index)).map(|entry| entry.term)
        } else if index == self.evicted.index {
            Some(self.evicted.term)
        } else if index > self.compacted.index {
            let entry = self.engine.get_entry::<Entries>(self.group, index);
            let entry = entry.map_err(|error| StorageError::Other(error.into()))?;
            entry.map(|entry| entry.term)
        } else if index == self.compacted.index {
            Some(self.compacted.term)
        } else {
            return Err(StorageError::Compacted.into());
        };
        term.ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.evicted.index + self.cache.len() as u64)
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
