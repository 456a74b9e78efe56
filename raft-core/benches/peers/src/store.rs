//! A store for tikv's `raft` that costs as little as the log of our core.
//!
//! `MemStorage` takes a lock for each call and clones each entry. This store takes the entries from
//! their `Ready`, and keeps them only until its driver has no more use for them.

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

pub(crate) struct Store {
    voters: u64,
    /// The index and the term of the entry before the first one.
    base_index: u64,
    base_term: u64,
    entries: VecDeque<Entry>,
}

impl Store {
    /// Returns an empty log of a cluster whose voters are numbered from 1.
    pub(crate) const fn new(voters: u64) -> Self {
        Self {
            voters,
            base_index: 0,
            base_term: 0,
            entries: VecDeque::new(),
        }
    }

    /// Appends entries. No benchmark changes its leader, so they never replace others.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        let next = self.end();
        assert!(entries.first().is_none_or(|first| first.index == next));
        self.entries.extend(entries);
    }

    /// Drops the entries up to `index`.
    pub(crate) fn compact(&mut self, index: u64) {
        while self.base_index < index
            && let Some(entry) = self.entries.pop_front()
        {
            self.base_index = entry.index;
            self.base_term = entry.term;
        }
    }

    fn end(&self) -> u64 {
        self.base_index + self.entries.len() as u64 + 1
    }

    fn place(&self, index: u64) -> raft::Result<usize> {
        let place = index.checked_sub(self.base_index + 1);
        let place = place.and_then(|place| usize::try_from(place).ok());
        Ok(place.ok_or(StorageError::Compacted)?)
    }
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let voters = ConfState::from((1..=self.voters, []));
        Ok(RaftState::new(HardState::default(), voters))
    }

    /// Ignores the limit on the size, which would cost an encoding of each entry.
    fn entries(
        &self,
        low: u64,
        high: u64,
        _: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let places = self.place(low)?..self.place(high)?;
        Ok(self.entries.range(places).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base_index {
            return Ok(self.base_term);
        }
        let entry = self.entries.get(self.place(index)?);
        Ok(entry.ok_or(StorageError::Unavailable)?.term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base_index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.end() - 1)
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        unreachable!("no follower falls behind")
    }
}
