//! The tables of a node in a redb database. Each change is one transaction, which is durable on return.

use std::sync::Arc;

use raft_core::engine::{LogBatch, LogTable, Storage};
use raft_core::replica::{SnapshotTable, StateMachine};
use raft_core::{Bytes, EntryId};
use redb::{Database, Error, ReadableDatabase, ReadableTable, TableDefinition};

const RECORDS: TableDefinition<&str, &[u8]> = TableDefinition::new("records");
const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("entries");
/// Snapshots by the index of their last entry.
const SNAPSHOTS: TableDefinition<u64, &[u8]> = TableDefinition::new("snapshots");

#[derive(Clone)]
struct Tables(Arc<Database>);

/// Creates the tables that a database lacks, and returns them for `Engine::open`.
pub(crate) fn storage<S: StateMachine>(database: Database) -> Result<Storage<S>, Error> {
    let transaction = database.begin_write()?;
    transaction.open_table(RECORDS)?;
    transaction.open_table(ENTRIES)?;
    transaction.open_table(SNAPSHOTS)?;
    transaction.commit()?;
    let tables = Tables(Arc::new(database));
    Ok(Storage::database(tables.clone(), tables))
}

impl LogTable for Tables {
    type Error = Error;

    fn record(&mut self, name: &str) -> Result<Option<Bytes>, Error> {
        let table = self.0.begin_read()?.open_table(RECORDS)?;
        let value = table.get(name)?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    fn entries(&mut self, from: u64, count_max: usize) -> Result<Vec<Bytes>, Error> {
        let table = self.0.begin_read()?.open_table(ENTRIES)?;
        let mut entries = Vec::new();
        for row in table.range(from..)?.take(count_max) {
            entries.push(Bytes::copy_from_slice(row?.1.value()));
        }
        Ok(entries)
    }

    fn commit(&mut self, batch: &LogBatch) -> Result<(), Error> {
        let transaction = self.0.begin_write()?;
        let mut entries = transaction.open_table(ENTRIES)?;
        for range in &batch.deleted {
            entries.retain_in(range.clone(), |_, _| false)?;
        }
        for (index, entry) in &batch.entries {
            entries.insert(index, entry.as_slice())?;
        }
        let mut records = transaction.open_table(RECORDS)?;
        for (name, record) in &batch.records {
            records.insert(name, record.as_slice())?;
        }
        drop((entries, records));
        Ok(transaction.commit()?)
    }
}

impl SnapshotTable for Tables {
    type Error = Error;

    fn get(&mut self, id: EntryId) -> Result<Option<Bytes>, Error> {
        let table = self.0.begin_read()?.open_table(SNAPSHOTS)?;
        let value = table.get(id.index.0)?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    fn put(&mut self, id: EntryId, value: &[u8]) -> Result<(), Error> {
        let transaction = self.0.begin_write()?;
        transaction
            .open_table(SNAPSHOTS)?
            .insert(id.index.0, value)?;
        Ok(transaction.commit()?)
    }

    fn retain(&mut self, keep: &[EntryId]) -> Result<(), Error> {
        let transaction = self.0.begin_write()?;
        let is_kept = |index, _: &[u8]| keep.iter().any(|id| id.index.0 == index);
        transaction.open_table(SNAPSHOTS)?.retain(is_kept)?;
        Ok(transaction.commit()?)
    }
}
