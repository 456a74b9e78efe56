//! The storage of a node in a redb database. Each method is one transaction, which is durable on return.

use std::error::Error;
use std::fs::File;
use std::path::Path;

use raft_core::codec::{decode_entries, encode_entries};
use raft_core::replica::SnapshotTable;
use raft_core::{
    Bytes, CompactLog, Entry, EntryId, LogReadOutcome, Persist, ReadLog, Restored, StorageId,
    StoreState,
};
use redb::backends::FileBackend;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const STATE: TableDefinition<(), &[u8]> = TableDefinition::new("state");
const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("entries");
/// Snapshots by the index of their last entry.
const SNAPSHOTS: TableDefinition<u64, &[u8]> = TableDefinition::new("snapshots");

/// The advice for a store that is lost.
const REPLACE: &str =
    "if it is lost, create one with a new id and no cluster, and add it as a new member";

/// Creates the file of a new store, which must not exist.
pub(crate) fn create_file(path: &Path, state: StoreState) -> Result<()> {
    let backend = FileBackend::new(File::create_new(path)?);
    let database = Database::builder().create_with_backend(backend)?;
    Store::create(database, state)?;
    // The name of the file is durable only after a sync of its directory.
    let path = path.canonicalize()?;
    Ok(File::open(path.parent().ok_or("the file has no directory")?)?.sync_all()?)
}

/// Opens the file of a store, which must exist.
pub(crate) fn open_file(path: &Path) -> Result<Database> {
    let name = path.display();
    Database::open(path).map_err(|error| format!("cannot open {name}: {error}; {REPLACE}").into())
}

pub(crate) struct Store {
    database: Database,
    state: StoreState,
}

impl Store {
    /// Writes the first state of a store. Do this once, when an operator sets up the node, and never because a start finds no
    /// store: a voter that returns empty with its old `StorageId` can elect a leader that lacks committed entries.
    pub(crate) fn create(database: Database, state: StoreState) -> Result<Database> {
        let transaction = database.begin_write()?;
        if transaction.open_table(STATE)?.get(())?.is_some() {
            return Err("the database has a store already".into());
        }
        transaction.open_table(SNAPSHOTS)?;
        let store = Self { database, state };
        store.commit(transaction)?;
        Ok(store.database)
    }

    /// Begins the next boot of an existing store.
    pub(crate) fn open(database: Database, tail_bytes_max: u64) -> Result<(Self, Restored)> {
        let transaction = database.begin_write()?;
        let state = match transaction.open_table(STATE)?.get(())? {
            Some(bytes) => StoreState::decode(bytes.value())?,
            None => return Err(format!("the database has no store; {REPLACE}").into()),
        };
        let mut store = Self { database, state };
        let entries = load(&transaction.open_table(ENTRIES)?, 0, u64::MAX)?;
        let restored = store.state.start(entries, tail_bytes_max)?;
        store.commit(transaction)?;
        Ok((store, restored))
    }

    pub(crate) fn persist(&mut self, write: &Persist) -> Result<()> {
        let transaction = self.database.begin_write()?;
        let mut entries = transaction.open_table(ENTRIES)?;
        if let Some(replaced) = self.state.persist(write) {
            entries.retain_in(replaced, |_, _| false)?;
        }
        for entry in write.entries.iter() {
            let mut bytes = Vec::new();
            encode_entries(std::slice::from_ref(entry), &mut bytes);
            entries.insert(entry.id.index.0, &*bytes)?;
        }
        drop(entries);
        self.commit(transaction)
    }

    pub(crate) fn compact(&mut self, log: &CompactLog) -> Result<()> {
        let transaction = self.database.begin_write()?;
        let compacted = self.state.compact(log);
        transaction
            .open_table(ENTRIES)?
            .retain_in(compacted, |_, _| false)?;
        self.commit(transaction)
    }

    pub(crate) fn wipe(&mut self, store: StorageId) -> Result<()> {
        let transaction = self.database.begin_write()?;
        self.state.wipe(store);
        for table in [ENTRIES, SNAPSHOTS] {
            transaction.open_table(table)?.retain(|_, _| false)?;
        }
        self.commit(transaction)
    }

    pub(crate) fn read(&self, read: &ReadLog) -> Result<LogReadOutcome> {
        let table = self.database.begin_read()?.open_table(ENTRIES)?;
        // A read may return fewer entries than requested.
        let to = read.to.0.min(read.from.0 + 256);
        Ok(self.state.read(read, load(&table, read.from.0, to)?))
    }

    fn commit(&self, transaction: WriteTransaction) -> Result<()> {
        transaction
            .open_table(STATE)?
            .insert((), &*self.state.encode())?;
        Ok(transaction.commit()?)
    }
}

fn load(table: &impl ReadableTable<u64, &'static [u8]>, from: u64, to: u64) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for row in table.range(from..=to)? {
        entries.extend(decode_entries(&Bytes::copy_from_slice(row?.1.value()))?);
    }
    Ok(entries)
}

impl SnapshotTable for Store {
    type Error = Box<dyn Error + Send + Sync>;

    fn get(&mut self, id: EntryId) -> Result<Option<Bytes>> {
        let table = self.database.begin_read()?.open_table(SNAPSHOTS)?;
        let value = table.get(id.index.0)?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    fn put(&mut self, id: EntryId, value: &[u8]) -> Result<()> {
        let transaction = self.database.begin_write()?;
        transaction
            .open_table(SNAPSHOTS)?
            .insert(id.index.0, value)?;
        Ok(transaction.commit()?)
    }

    fn retain(&mut self, keep: &[EntryId]) -> Result<()> {
        let transaction = self.database.begin_write()?;
        let is_kept = |index, _: &[u8]| keep.iter().any(|id| id.index.0 == index);
        transaction.open_table(SNAPSHOTS)?.retain(is_kept)?;
        Ok(transaction.commit()?)
    }
}
