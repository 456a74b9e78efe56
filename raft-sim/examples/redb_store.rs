//! Simulates a state machine that keeps its state in `redb`, on disks that lose power.
//!
//! `cargo run -p raft-sim --example redb_store`

use std::collections::BTreeMap;
use std::error::Error;
use std::io;

use raft_core::replica::{Applied, Durable, Serde, StateMachine};
use raft_core::wal::Disk;
use raft_core::{Bytes, EntryId, Index, Span, Term};
use raft_sim::{Draw, MemoryDisk, MemoryFile, NodeContext, Request, Simulation, Workload};
use redb::{
    BackendError, Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
};

const BALANCES: TableDefinition<'_, u64, u64> = TableDefinition::new("balances");
/// The record of each client session.
const SESSIONS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("sessions");
/// The term and the index of the last applied entry, and the replica's own data.
const APPLIED: TableDefinition<'_, (), (u64, u64, &[u8])> = TableDefinition::new("applied");
/// The entries between two commits. After a power failure, the later ones are applied again from the log.
const COMMIT_EVERY: u64 = 16;
const FAILED: &str = "the database works";

/// A file of a simulated disk, in the place of redb's `FileBackend`.
#[derive(Debug)]
struct SimulatedFile {
    disk: MemoryDisk,
    file: MemoryFile,
}

fn backend_error(error: impl Error + Send + Sync + 'static) -> BackendError {
    BackendError::Other(Box::new(error))
}

impl StorageBackend for SimulatedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.disk.clone().length(&self.file).map_err(backend_error)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let count = self
            .disk
            .clone()
            .read_at(&self.file, offset, out)
            .map_err(backend_error)?;
        if count == out.len() {
            Ok(())
        } else {
            Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())
        }
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.disk
            .set_length(&self.file, length)
            .map_err(backend_error)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.disk.clone().sync(&self.file).map_err(backend_error)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.disk
            .clone()
            .write_at(&self.file, offset, data)
            .map_err(backend_error)
    }
}

/// Balances in memory, and in a database as of the last commit.
#[derive(Default)]
struct Accounts {
    balances: BTreeMap<u64, u64>,
    store: Option<(Database, Durable)>,
    /// The records of sessions that the next commit sets or deletes.
    changed_sessions: BTreeMap<u64, Option<Vec<u8>>>,
}

impl Accounts {
    fn open(backend: impl StorageBackend) -> Result<Self, redb::Error> {
        let database = Database::builder().create_with_backend(backend)?;
        let mut balances = BTreeMap::new();
        let mut durable = Durable::default();
        let stored = database.begin_read()?;
        if stored.list_tables()?.next().is_some()
            && let Some(row) = stored.open_table(APPLIED)?.get(())?
        {
            let (term, index, sessions) = row.value();
            durable.applied = EntryId {
                term: Term(term),
                index: Index(index),
            };
            durable.sessions = sessions.to_vec();
            for row in stored.open_table(BALANCES)?.iter()? {
                let (account, balance) = row?;
                balances.insert(account.value(), balance.value());
            }
        }
        Ok(Self {
            balances,
            store: Some((database, durable)),
            changed_sessions: BTreeMap::new(),
        })
    }
}

fn read_sessions(database: &Database) -> Result<Vec<(u64, Vec<u8>)>, redb::Error> {
    let table = match database.begin_read()?.open_table(SESSIONS) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        table => table?,
    };
    let mut records = Vec::new();
    for row in table.iter()? {
        let (key, record) = row?;
        records.push((key.value(), record.value().to_vec()));
    }
    Ok(records)
}

/// Stores the balances and the sessions together with their entry. With two transactions, the simulation fails.
fn commit(
    database: &Database,
    balances: &BTreeMap<u64, u64>,
    changed_sessions: BTreeMap<u64, Option<Vec<u8>>>,
    durable: &Durable,
) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    let mut table = transaction.open_table(BALANCES)?;
    for (account, balance) in balances {
        table.insert(account, balance)?;
    }
    drop(table);
    let mut table = transaction.open_table(SESSIONS)?;
    for (key, record) in changed_sessions {
        match record {
            Some(record) => table.insert(key, &*record)?,
            None => table.remove(key)?,
        };
    }
    drop(table);
    let EntryId { term, index } = durable.applied;
    transaction
        .open_table(APPLIED)?
        .insert((), (term.0, index.0, &*durable.sessions))?;
    Ok(transaction.commit()?)
}

impl StateMachine for Accounts {
    /// An account, and an amount to add.
    type Command = Serde<(u64, u64)>;
    type Query = u64;
    type Reply = u64;
    type Image = Serde<BTreeMap<u64, u64>>;

    fn apply(&mut self, entry: Applied<Self::Command>) -> u64 {
        let Serde((account, amount)) = entry.command;
        *self.balances.entry(account).or_default() += amount;
        self.query(&account)
    }

    fn query(&self, account: &u64) -> u64 {
        self.balances.get(account).copied().unwrap_or(0)
    }

    fn image(&self) -> Self::Image {
        Serde(self.balances.clone())
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, image: Self::Image) {
        self.balances = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        self.store.as_ref().map(|(_, committed)| committed.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        if let Some((database, committed)) = &mut self.store
            && durable.applied.index.0 >= committed.applied.index.0 + COMMIT_EVERY
        {
            let changed_sessions = std::mem::take(&mut self.changed_sessions);
            commit(database, &self.balances, changed_sessions, durable).expect(FAILED);
            *committed = durable.clone();
        }
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        let (database, _) = self.store.as_ref()?;
        Some(read_sessions(database).expect(FAILED))
    }

    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        self.changed_sessions
            .insert(key, record.map(<[u8]>::to_vec));
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Some(raft_core::replica::encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        raft_core::replica::decode_reply(bytes)
    }
}

struct Deposits;

impl Workload for Deposits {
    type Machine = Accounts;

    /// The checker creates hundreds of these, so a run is much faster if they need no database.
    fn machine(&self) -> Accounts {
        Accounts::default()
    }

    fn machine_on(&self, context: &NodeContext) -> Accounts {
        let mut disk = context.disk.clone();
        let file = disk
            .open("accounts.redb")
            .or_else(|_| disk.create("accounts.redb"))
            .expect(FAILED);
        disk.sync_directory().expect(FAILED);
        Accounts::open(SimulatedFile { disk, file }).expect(FAILED)
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<(u64, u64)>, u64> {
        let account = draw.below(8);
        if draw.percent(20) {
            Request::Query(account)
        } else {
            Request::Command(Serde((account, draw.between(1, 9))))
        }
    }
}

fn main() {
    Simulation::new(Deposits)
        .nodes(3)
        .time(Span::from_millis(3_000))
        .check(0..3);
    println!("the store has survived all power failures");
}
