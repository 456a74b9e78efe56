//! A storage in memory whose transactions are atomic, and lost with the power unless they were synced.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::{
    Boot, Bytes, CompactLog, Entry, EntryId, HardState, Index, Payload, Persist, Restored,
    SnapshotMark, Span, StorageId, StoreState, Term,
};

use super::Bug;

#[derive(Clone, Default)]
pub(super) struct Tables {
    pub(super) state: Option<StoreState>,
    pub(super) entries: BTreeMap<u64, Entry>,
}

#[derive(Default)]
pub(super) struct Store {
    pub(super) tables: Tables,
    /// The tables before each transaction that is not synced.
    earlier: Vec<Tables>,
    /// Each snapshot, and whether it is synced.
    pub(super) snapshots: BTreeMap<EntryId, (Bytes, bool)>,
}

impl Tables {
    pub(super) fn state(&mut self) -> &mut StoreState {
        self.state.as_mut().expect("the store was started")
    }

    fn persist(&mut self, bug: Bug, write: &Persist) {
        let replaced = self.state().persist(write);
        let installs = matches!(write.snapshot.as_deref(), Some(SnapshotMark::Installed(_)));
        let replaced = match (bug, write.snapshot.as_deref()) {
            (Bug::KeepsEntriesBehindSnapshot, Some(SnapshotMark::Installed(meta))) => {
                self.entries.retain(|index, _| *index > meta.id.index.0);
                None
            }
            (Bug::OverwritesWithoutTruncating, _) if !installs => None,
            _ => replaced,
        };
        if let Some(replaced) = replaced {
            self.entries.split_off(&replaced.start);
        }
        for entry in write.entries.iter() {
            self.entries
                .insert(entry.id.index.0, stored(bug, entry.clone()));
        }
    }
}

/// Returns an entry as the storage reads it back.
fn stored(bug: Bug, mut entry: Entry) -> Entry {
    match (bug, &mut entry.payload) {
        (Bug::StoresNoopsAsCommands, Payload::Noop) => {
            entry.payload = Payload::Command(Bytes::new())
        }
        (Bug::CommandsAsText, Payload::Command(command)) => {
            *command = String::from_utf8_lossy(command).into_owned().into()
        }
        (Bug::EmptyIsNoop, Payload::Command(command)) if command.is_empty() => {
            entry.payload = Payload::Noop
        }
        (Bug::LengthInOneByte, Payload::Command(command)) => {
            command.truncate(command.len() % (1 << 8))
        }
        (Bug::LengthInTwoBytes, Payload::Command(command)) => {
            command.truncate(command.len() % (1 << 16))
        }
        (Bug::ForgetsOutgoing, Payload::Configuration(configuration)) => {
            Arc::make_mut(configuration).outgoing = Default::default()
        }
        _ => {}
    }
    entry
}

impl Store {
    fn begin(&mut self) -> &mut Tables {
        self.earlier.push(self.tables.clone());
        &mut self.tables
    }

    pub(super) fn sync(&mut self) {
        self.earlier.clear();
    }

    pub(super) fn lose_power(&mut self, pattern: u64) {
        let kept = usize::try_from(pattern % (self.earlier.len() as u64 + 1)).expect("it is small");
        if let Some(tables) = self.earlier.drain(..).nth(kept) {
            self.tables = tables;
        }
        self.snapshots.retain(|_, (_, is_synced)| *is_synced);
    }

    pub(super) fn start(
        &mut self,
        bug: Bug,
        new: &Restored,
        tail_bytes_max: u64,
    ) -> Result<Restored, String> {
        let Tables { state, entries } = self.begin();
        let first = || StoreState::new(new.identity, new.configuration.clone());
        let mut stored: Vec<_> = entries.values().cloned().collect();
        match bug {
            Bug::LittleEndianKeys => stored.sort_by_key(|entry| entry.id.index.0.to_le_bytes()),
            Bug::DecimalKeys => stored.sort_by_key(|entry| entry.id.index.0.to_string()),
            _ => {}
        }
        let started = state
            .get_or_insert_with(first)
            .start(stored, tail_bytes_max);
        let mut restored = started.map_err(|error| error.to_string())?;
        if bug != Bug::SyncsNoBoot {
            self.sync();
        }
        let HardState {
            term,
            voted_for,
            promised,
            commit,
        } = &mut restored.hard_state;
        match bug {
            Bug::CountsNoBoots => restored.boot = Boot(1),
            Bug::TakesTermFromLog => *term = restored.terms.last().term,
            Bug::TermIn32Bits => term.0 %= 1 << 32,
            Bug::VoteIn64Bits => voted_for
                .iter_mut()
                .for_each(|vote| vote.store.0 %= 1 << 64),
            Bug::ForgetsVote => *voted_for = None,
            Bug::ForgetsPromise => *promised = Span(0),
            Bug::RoundsPromise => *promised = Span::from_millis(promised.0 / 1_000_000),
            Bug::ForgetsCommit => *commit = Index(0),
            Bug::CommitsWholeLog => *commit = restored.terms.last().index,
            Bug::RestoresNoConfigurations => restored.configurations.clear(),
            Bug::RestoresFirstIdentity => restored.identity = new.identity,
            Bug::RestoresNoSnapshot => restored.snapshot = None,
            _ => {}
        }
        Ok(restored)
    }

    pub(super) fn persist(&mut self, bug: Bug, mut write: Persist) {
        let installs = matches!(write.snapshot.as_deref(), Some(SnapshotMark::Installed(_)));
        match bug {
            Bug::StoresNoNewStoreId => {
                drop(write.identity.take_if(|identity| identity.cluster.0 > 1))
            }
            Bug::StoresNoTakenMark if !installs => write.snapshot = None,
            Bug::InstallsInTwoSteps if installs => self.begin().entries.clear(),
            Bug::WritesHardStateApart if write.hard_state.is_some() => {
                let (entries, snapshot, identity) = (Default::default(), None, None);
                let first = Persist {
                    entries,
                    snapshot,
                    identity,
                    ..write.clone()
                };
                self.begin().persist(bug, &first);
            }
            _ => {}
        }
        self.begin().persist(bug, &write);
    }

    pub(super) fn compact(&mut self, bug: Bug, mut log: CompactLog) {
        match bug {
            Bug::NeverCompacts | Bug::StoresNoTakenMark => return,
            Bug::CompactsInTwoSteps => self
                .begin()
                .entries
                .retain(|index, _| *index > log.base.index.0),
            Bug::KeepsBaseConfiguration => {
                let old = self
                    .tables
                    .state()
                    .clone()
                    .start([], 0)
                    .expect("an empty log has no gap");
                (log.configured, log.configuration) = (old.configured, old.configuration);
            }
            Bug::ForgetsTermOfBase => log.base.term = Term(0),
            _ => {}
        }
        let tables = self.begin();
        let mut last = tables.state().compact(&log).end;
        last += u64::from(bug == Bug::CompactsOneTooMany);
        tables.entries.retain(|index, _| *index > last);
    }

    pub(super) fn wipe(&mut self, bug: Bug, store: StorageId) {
        if bug == Bug::WipesInTwoSteps {
            self.begin().entries.clear();
            self.sync();
        }
        let tables = self.begin();
        tables.state().wipe(store);
        if bug != Bug::WipeKeepsEntries {
            tables.entries.clear();
        }
        if bug == Bug::WipeStoresNoId {
            tables.state = None;
        }
    }
}
