//! State that is larger than memory, in a database on disk. Entries are not applied again after a restart, and
//! snapshots are streamed instead of built in memory.
//!
//! `cargo run -p raft-threaded --example big_state`
//!
//! The database is redb. Any store works that has atomic transactions and can read a consistent snapshot while it is
//! modified.

use std::error::Error;
use std::fmt::Display;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_core::replica::{
    Applied, Durable, Image, ImageContext, ImageError, Serde, Sink, Source, StateMachine,
    read_exact, read_part, write_part,
};
use raft_core::{Bytes, EntryId, Index, NodeId, Term};
use raft_threaded::{InitialMember, Joiner, MemberRole, Server, ServerOptions, init, init_joiner};
use redb::backends::FileBackend;
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition,
    WriteTransaction,
};
use tempfile::TempPath;

const PAIRS: TableDefinition<'_, &str, &str> = TableDefinition::new("pairs");
/// The record of each client session.
const SESSIONS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("sessions");
/// The term and the index of the last applied entry, and the replica's own data.
const APPLIED: TableDefinition<'_, (), (u64, u64, &[u8])> = TableDefinition::new("applied");
/// Number of entries after which the database is synced. After a power failure, lost entries are applied again from
/// the log.
const SYNC_EVERY: u64 = 1_000;
/// A replica whose store fails must stop, because its state would diverge from the others.
const FAILED: &str = "the database works";
/// The name of the database in its folder.
const DATABASE: &str = "pairs.redb";
/// The prefix of files with databases that are being received.
const ARRIVING: &str = "arriving-";

struct Store {
    /// Received databases are created here, too, so that they are on the same disk.
    folder: PathBuf,
    database: Database,
    /// The file of a database that was received as a snapshot and has not replaced the old one yet.
    arrived: Option<TempPath>,
    /// The transaction with all changes since the last call of `settle`.
    batch: Option<WriteTransaction>,
    synced: u64,
}

impl Store {
    fn open(folder: &Path) -> Result<Self, redb::Error> {
        std::fs::create_dir_all(folder)?;
        // Remove the files of interrupted restores.
        for file in folder.read_dir()? {
            let file = file?;
            if file.file_name().to_string_lossy().starts_with(ARRIVING) {
                std::fs::remove_file(file.path())?;
            }
        }
        let database = Database::create(folder.join(DATABASE))?;
        let batch = database.begin_write()?;
        // Opening a table creates it.
        batch.open_table(PAIRS)?;
        batch.open_table(APPLIED)?;
        batch.open_table(SESSIONS)?;
        batch.commit()?;
        Ok(Self {
            folder: folder.to_path_buf(),
            database,
            arrived: None,
            batch: None,
            synced: 0,
        })
    }

    fn batch(&mut self) -> &WriteTransaction {
        let begin = || self.database.begin_write().expect(FAILED);
        self.batch.get_or_insert_with(begin)
    }
}

fn value(pairs: &impl ReadableTable<&'static str, &'static str>, key: &str) -> Option<String> {
    let found = pairs.get(key).expect(FAILED);
    found.map(|value| value.value().to_string())
}

impl StateMachine for Store {
    // The compact encoding, because these commands never change.
    type Command = Serde<(String, String)>;
    type Query = String;
    type Reply = Option<String>;

    fn apply(&mut self, entry: Applied<Self::Command>) -> Option<String> {
        let Serde((key, value)) = entry.command;
        let mut pairs = self.batch().open_table(PAIRS).expect(FAILED);
        let old = pairs.insert(&*key, &*value).expect(FAILED);
        old.map(|old| old.value().to_string())
    }

    fn query(&self, key: &String) -> Option<String> {
        match &self.batch {
            Some(batch) => value(&batch.open_table(PAIRS).expect(FAILED), key),
            None => {
                let settled = self.database.begin_read().expect(FAILED);
                value(&settled.open_table(PAIRS).expect(FAILED), key)
            }
        }
    }

    fn durable(&self) -> Option<Durable> {
        let settled = self.database.begin_read().expect(FAILED);
        let applied = settled.open_table(APPLIED).expect(FAILED);
        let found = applied.get(()).expect(FAILED);
        Some(found.map_or_else(Durable::default, |found| {
            let (term, index, sessions) = found.value();
            Durable {
                applied: EntryId {
                    term: Term(term),
                    index: Index(index),
                },
                sessions: sessions.to_vec(),
            }
        }))
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        let settled = self.database.begin_read().expect(FAILED);
        let sessions = settled.open_table(SESSIONS).expect(FAILED);
        let mut records = Vec::new();
        for row in sessions.iter().expect(FAILED) {
            let (key, record) = row.expect(FAILED);
            records.push((key.value(), record.value().to_vec()));
        }
        Some(records)
    }

    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        let mut sessions = self.batch().open_table(SESSIONS).expect(FAILED);
        match record {
            Some(record) => sessions.insert(key, record).expect(FAILED),
            None => sessions.remove(key).expect(FAILED),
        };
    }

    fn settle(&mut self, durable: &Durable) {
        let EntryId { term, index } = durable.applied;
        self.batch();
        let mut batch = self.batch.take().expect("just begun");
        if index.0 < self.synced + SYNC_EVERY && self.arrived.is_none() {
            batch.set_durability(Durability::None).expect(FAILED);
        } else {
            self.synced = index.0;
        }
        let mut applied = batch.open_table(APPLIED).expect(FAILED);
        let value = (term.0, index.0, &*durable.sessions);
        applied.insert((), value).expect(FAILED);
        drop(applied);
        batch.commit().expect(FAILED);
        // Replace the old file only now: until this commit, a crash must leave the old state.
        if let Some(arrived) = self.arrived.take() {
            arrived.persist(self.folder.join(DATABASE)).expect(FAILED);
            let folder = File::open(&self.folder);
            folder.and_then(|folder| folder.sync_all()).expect(FAILED);
        }
    }

    type Image = Pairs;

    fn image(&self) -> Pairs {
        assert!(
            self.batch.is_none(),
            "snapshots are taken only after `settle`"
        );
        Pairs::Frozen(self.database.begin_read().expect(FAILED))
    }

    fn image_context(&self) -> Option<ImageContext> {
        Some(ImageContext::new(self.folder.clone()))
    }

    fn restore(&mut self, image: Pairs) {
        let Pairs::Arrived(database, file) = image else {
            unreachable!("only images that were read are restored");
        };
        // The state machine is blocked only for this assignment, regardless of the size of the state.
        (self.batch, self.database, self.arrived) = (None, database, Some(file));
    }

    fn encode_reply(reply: &Option<String>) -> Option<Bytes> {
        Some(raft_core::replica::encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Option<String>> {
        raft_core::replica::decode_reply(bytes)
    }
}

/// All pairs at one point in time.
enum Pairs {
    /// A read transaction of the database, which is not affected by later changes.
    Frozen(ReadTransaction),
    /// A separate database. Its file is removed when this is dropped, unless it was moved.
    Arrived(Database, TempPath),
}

fn failed(error: impl Display) -> ImageError {
    ImageError::Disk(error.to_string())
}

impl Image for Pairs {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        let Self::Frozen(frozen) = self else {
            unreachable!("only images of the store are written");
        };
        let pairs = frozen.open_table(PAIRS).map_err(failed)?;
        for pair in pairs.iter().map_err(failed)? {
            let (key, value) = pair.map_err(failed)?;
            // A byte with the value 1 precedes each pair.
            sink.write(&[1])?;
            write_part(sink, key.value().as_bytes())?;
            write_part(sink, value.value().as_bytes())?;
        }
        sink.write(&[0])
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let folder = ImageContext::of::<PathBuf>(source)?;
        let file = tempfile::Builder::new()
            .prefix(ARRIVING)
            .tempfile_in(&*folder);
        let (file, path) = file.map_err(failed)?.into_parts();
        let database = Database::builder()
            .create_with_backend(FileBackend::new(file))
            .map_err(failed)?;
        let batch = database.begin_write().map_err(failed)?;
        let mut pairs = batch.open_table(PAIRS).map_err(failed)?;
        loop {
            let mut more = [0];
            read_exact(source, &mut more)?;
            match more {
                [0] => break,
                [1] => pairs
                    .insert(&*text(source)?, &*text(source)?)
                    .map_err(failed)?,
                [other] => {
                    let found = format!("expected a pair or the end, found {other}");
                    return Err(ImageError::Malformed(found));
                }
            };
        }
        drop(pairs);
        batch.open_table(SESSIONS).map_err(failed)?;
        batch.commit().map_err(failed)?;
        Ok(Self::Arrived(database, path))
    }
}

fn text(source: &mut dyn Source) -> Result<String, ImageError> {
    let part = read_part(source)?;
    String::from_utf8(part).map_err(|error| ImageError::Malformed(error.to_string()))
}

fn start(folder: &Path, node: u64) -> Result<Server<Store>, Box<dyn Error>> {
    let store = Store::open(&folder.join(format!("store-{node}")))?;
    let applied = store.durable().unwrap_or_default().applied;
    println!(
        "node {node} is starting; its store contains all entries up to {}",
        applied.index
    );
    let options = ServerOptions::new(data(folder, node), address(node));
    let server = Server::start(options, store)?;
    Ok(server)
}

fn data(folder: &Path, node: u64) -> PathBuf {
    folder.join(format!("node-{node}"))
}

fn address(node: u64) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], if node == 1 { 7431 } else { 7432 }))
}

fn main() -> Result<(), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    init(&[InitialMember {
        node: NodeId(1),
        data: data(folder, 1),
        address: address(1).to_string(),
    }])?;

    let server = start(folder, 1)?;
    let patience = Duration::from_secs(10);
    server
        .client()
        .with_timeout(patience)
        .query(String::new())?;
    let mut queue = server.client().queue();
    for number in 0..3_000 {
        let pair = (format!("key {number}"), format!("value {number}"));
        queue.submit(number, Serde(pair))?;
    }
    while let Some((_, old)) = queue.wait() {
        assert_eq!(old?, None, "each key is new");
    }
    server.shutdown()?;

    let server = start(folder, 1)?;
    let client = server.client();
    let key = "key 2999".to_string();
    println!("{key}: {:?}", client.with_timeout(patience).query(&key)?);

    // A node without data is sent a snapshot.
    init_joiner(NodeId(2), &data(folder, 2))?;
    let second = start(folder, 2)?;
    client.attach(vec![Joiner {
        node: NodeId(2),
        address: address(2).to_string(),
        part: MemberRole::Voter,
    }])?;
    let found = second.client().with_timeout(patience).query(&key)?;
    println!("{key}, at node 2: {found:?}");
    assert_eq!(found.as_deref(), Some("value 2999"));
    Ok(())
}
