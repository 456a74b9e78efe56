//! The rows of a log in a user's database: a `StoreState`, entries, and a snapshot in a table.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft_core::codec::{decode_entries, encode_entries};
use raft_core::replica::{
    FirstSnapshot, ImportOptions, Serde, SnapshotDone, SnapshotJob, SnapshotTable, TableSnapshots,
};
use raft_core::{
    Boot, Bytes, ClusterId, Configuration, Entry, EntryId, GroupId, HardState, Identity, Index,
    Member, NodeId, Payload, Persist, PersistId, Span, StorageId, StoreState, Term,
};

use super::stores::{Numbers, entry_id};

const STATE: &str = "state";
const ENTRIES: &str = "entries";
const ADDRESS: &str = "größer:7101";
const IMPORTED: [u64; 3] = [0, 300, u64::MAX];

const OWN: Member = Member {
    node: NodeId(1),
    store: StorageId(u128::MAX - 1),
};
const LEARNER: Member = Member {
    node: NodeId(300),
    store: StorageId(2),
};
const IDENTITY: Identity = Identity {
    group: GroupId(70_000),
    cluster: ClusterId(1 << 100),
    member: OWN,
};

/// A table with a file for each snapshot.
struct Table(PathBuf);

impl Table {
    fn file(&self, id: EntryId) -> PathBuf {
        self.0.join(format!("snapshot-{}", id.index.0))
    }
}

impl SnapshotTable for Table {
    type Error = io::Error;

    fn get(&mut self, id: EntryId) -> io::Result<Option<Bytes>> {
        Ok(Some(fs::read(self.file(id))?.into()))
    }

    fn put(&mut self, id: EntryId, value: &[u8]) -> io::Result<()> {
        fs::write(self.file(id), value)
    }

    fn retain(&mut self, _keep: &[EntryId]) -> io::Result<()> {
        Ok(())
    }
}

fn first_configuration() -> Configuration {
    let mut configuration = Configuration::of_voters([OWN]);
    configuration.addresses.insert(OWN, ADDRESS.to_string());
    configuration
}

/// Returns an entry of each kind, for the log after a snapshot.
fn entries_after(snapshot: EntryId) -> Vec<Entry> {
    let mut grown = first_configuration();
    grown.learners = [LEARNER].into_iter().collect();
    let payloads = [
        Payload::Noop,
        Payload::Command(Bytes::from_static(&[0, 255])),
        Payload::Configuration(Arc::new(grown)),
    ];
    let numbered = payloads.into_iter().zip(snapshot.index.0 + 1..);
    let entries = numbered.map(|(payload, index)| Entry {
        id: entry_id(snapshot.term.0 + 1, index),
        payload,
    });
    entries.collect()
}

fn hard_state_after(snapshot: EntryId) -> HardState {
    HardState {
        term: Term(snapshot.term.0 + 2),
        voted_for: Some(OWN),
        promised: Span::from_millis(1_500),
        commit: Index(snapshot.index.0 + 2),
    }
}

pub(super) fn write(folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    let mut machine = Numbers::default();
    machine.numbers = IMPORTED.to_vec();
    let mut position = ImportOptions::default();
    position.last_term = Term(7);
    position.last_index = Index(1_000);
    let first = FirstSnapshot::new(&machine, IDENTITY, ADDRESS, Duration::ZERO, &position).unwrap();
    let (job, mut state) = first.into_parts();
    let mut table = Table(folder.to_path_buf());
    TableSnapshots::default().run(job, &mut table).unwrap();

    let restored = state.start([], u64::MAX).unwrap();
    let snapshot = restored.snapshot.unwrap().id;
    let entries = entries_after(snapshot);
    // The log is empty, so nothing is replaced.
    let _ = state.persist(&Persist {
        id: PersistId(1),
        store: OWN.store,
        boot: restored.boot,
        hard_state: Some(Box::new(hard_state_after(snapshot))),
        snapshot: None,
        identity: None,
        entries: entries.clone().into(),
    });
    fs::write(folder.join(STATE), state.encode()).unwrap();
    let mut rows = Vec::new();
    encode_entries(&entries, &mut rows);
    fs::write(folder.join(ENTRIES), rows).unwrap();
}

pub(super) fn check(folder: &Path) {
    let row = fs::read(folder.join(STATE)).unwrap();
    let mut state = StoreState::decode(&row).unwrap();
    assert_eq!(state.encode(), row, "the bytes of the state");
    let rows = fs::read(folder.join(ENTRIES)).unwrap();
    let entries = decode_entries(&rows.into()).unwrap();

    let restored = state.start(entries, u64::MAX).unwrap();
    let snapshot = restored.snapshot.unwrap();
    assert_eq!(restored.identity, IDENTITY);
    assert_eq!(restored.boot, Boot(2));
    assert_eq!(restored.hard_state, hard_state_after(snapshot.id));
    assert_eq!(restored.tail, entries_after(snapshot.id));
    assert_eq!(*restored.configuration, first_configuration());
    assert_eq!(*snapshot.configuration, first_configuration());

    let job = SnapshotJob::<Serde<Vec<u64>>>::Restore(snapshot.id);
    let done = TableSnapshots::default().run(job, &mut Table(folder.to_path_buf()));
    let SnapshotDone::Restored(_, image) = done.unwrap() else {
        panic!("expected the result of a restore");
    };
    assert_eq!(image.unwrap().machine().0, IMPORTED);
}
