//! The logs of all groups of a host in one database, with keys that begin with the group.

use std::collections::BTreeMap;

use raft_core::{
    CompactLog, Configuration, Entry, GroupId, Identity, Input, Persist, ReadLog, Restored,
    StoreState,
};

use super::Bug;

#[derive(Clone, Default)]
struct Tables {
    states: BTreeMap<GroupId, StoreState>,
    entries: BTreeMap<u64, BTreeMap<u64, Entry>>,
}

#[derive(Default)]
pub(super) struct Database {
    bug: Bug,
    tables: Tables,
    /// The contents before each transaction since the last sync.
    unsynced: Vec<Tables>,
}

impl Database {
    pub(super) fn new(bug: Bug) -> Self {
        Self {
            bug,
            ..Self::default()
        }
    }

    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.tables.states.keys().copied().collect()
    }

    pub(super) fn create(&mut self, identity: Identity) {
        self.begin();
        let state = StoreState::new(identity, Configuration::default());
        self.tables.states.insert(identity.group, state);
    }

    pub(super) fn open(&mut self, group: GroupId) -> Result<Restored, String> {
        self.begin();
        let (state, entries) = self.store(group);
        state
            .start(entries.values().cloned(), u64::MAX)
            .map_err(|error| error.to_string())
    }

    pub(super) fn persist(&mut self, group: GroupId, write: &Persist) {
        self.begin();
        let (state, entries) = self.store(group);
        if let Some(replaced) = state.persist(write) {
            entries.split_off(&replaced.start);
        }
        entries.extend(
            write
                .entries
                .iter()
                .map(|entry| (entry.id.index.0, entry.clone())),
        );
    }

    pub(super) fn compact(&mut self, group: GroupId, log: &CompactLog) {
        self.begin();
        let (state, entries) = self.store(group);
        let compacted = state.compact(log);
        entries.retain(|index, _| !compacted.contains(index));
        if self.bug == Bug::CompactsAllGroups {
            // The range begins at the first key of the table.
            self.tables.entries.retain(|other, _| *other >= group.0);
        }
    }

    pub(super) fn read(&mut self, group: GroupId, read: &ReadLog) -> Input {
        let (state, entries) = self.store(group);
        let stored = entries.range(read.from.0..).map(|(_, entry)| entry.clone());
        Input::LogRead {
            ticket: read.ticket,
            outcome: state.read(read, stored),
        }
    }

    pub(super) fn delete(&mut self, group: GroupId) {
        self.begin();
        if self.bug != Bug::DeletionKeepsEntries {
            let (_, entries) = self.store(group);
            entries.clear();
        }
        if self.bug == Bug::DeletesInTwoSteps {
            self.begin();
        }
        self.tables.states.remove(&group);
    }

    pub(super) fn sync(&mut self) {
        if self.bug != Bug::NeverSyncs {
            self.unsynced.clear();
        }
    }

    pub(super) fn lose_power(&mut self, pattern: u64) {
        self.begin();
        let kept = pattern % self.unsynced.len() as u64;
        self.tables = self
            .unsynced
            .swap_remove(kept.try_into().expect("it is a position"));
        self.unsynced.clear();
    }

    fn begin(&mut self) {
        self.unsynced.push(self.tables.clone());
    }

    fn store(&mut self, group: GroupId) -> (&mut StoreState, &mut BTreeMap<u64, Entry>) {
        let key = match self.bug {
            Bug::GroupIn32Bits => group.0 % (1 << 32),
            _ => group.0,
        };
        let state = self.tables.states.get_mut(&group).expect("it was created");
        (state, self.tables.entries.entry(key).or_default())
    }
}
