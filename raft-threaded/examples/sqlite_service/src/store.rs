//! The state machine: a SQLite database, which is never held in memory.
//!
//! Invariant: a transaction commits notes together with the position of their last entry. So each
//! version of the database, and each copy of it, says which entries it contains.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use raft_threaded::raft_core::replica::{
    Applied, Durable, Image, ImageContext, ImageError, Serde, Sink, Source, StateMachine,
    decode_reply, encode_reply,
};
use raft_threaded::raft_core::{Bytes, EntryId, Index, Term};
use rusqlite::backup::NO_PROGRESS;
use rusqlite::{Connection, MAIN_DB, OpenFlags, OptionalExtension, Row};
use tempfile::TempDir;

/// In WAL mode, readers and snapshots do not block writes. Commits are not synced: after a power
/// failure, the log has the entries that the database has lost.
const SETUP: &str = "
    PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA journal_size_limit = 67108864;
    CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS raft (id INTEGER PRIMARY KEY, term, applied, sessions);";
/// A panic halts the node, which must not go on with a state that differs from the others.
const FAILED: &str = "the database works";
const COPY: &str = "copy.db";

pub struct Store {
    pub file: PathBuf,
    /// The folder for the copies of the database that snapshots need.
    staging: PathBuf,
    db: Connection,
}

impl Store {
    pub fn open(folder: &Path) -> crate::Result<Self> {
        let store = Self::new(folder.join("notes.db"), OpenFlags::default(), folder)?;
        store.db.execute_batch(SETUP)?;
        Ok(store)
    }

    /// Opens the database of the old service, which stays unchanged.
    pub fn for_import(file: &Path, folder: &Path) -> crate::Result<Self> {
        let store = Self::new(file.into(), OpenFlags::SQLITE_OPEN_READ_ONLY, folder)?;
        store.db.prepare("SELECT id, text FROM notes")?;
        // A restore cannot change the page size of a database in WAL mode.
        match store
            .db
            .query_row("PRAGMA page_size", (), |row| row.get(0))?
        {
            4096 => Ok(store),
            found => Err(format!("expected pages of 4096 bytes, found {found}").into()),
        }
    }

    fn new(file: PathBuf, flags: OpenFlags, folder: &Path) -> crate::Result<Self> {
        let staging = folder.join("staging");
        // A crash may have left copies.
        let _ = fs::remove_dir_all(&staging);
        fs::create_dir_all(&staging)?;
        let db = Connection::open_with_flags(&file, flags)?;
        Ok(Self { file, staging, db })
    }

    /// Returns the transaction that collects all changes until `settle`.
    fn batch(&self) -> &Connection {
        if self.db.is_autocommit() {
            self.db.execute_batch("BEGIN IMMEDIATE").expect(FAILED);
        }
        &self.db
    }
}

/// Opens a connection for reads beside the state machine.
pub fn reader(file: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)
}

impl StateMachine for Store {
    type Command = Serde<String>;
    /// Reads use the barrier instead of queries.
    type Query = std::convert::Infallible;
    /// The id of the new note.
    type Reply = i64;
    type Image = Database;

    fn apply(&mut self, entry: Applied<Serde<String>>) -> i64 {
        let sql = "INSERT INTO notes (text) VALUES (?)";
        let mut insert = self.batch().prepare_cached(sql).expect(FAILED);
        insert.insert([entry.command.0]).expect(FAILED)
    }

    fn query(&self, query: &Self::Query) -> i64 {
        match *query {}
    }

    fn encode_reply(id: &i64) -> Option<Bytes> {
        Some(encode_reply(id))
    }

    fn decode_reply(bytes: &Bytes) -> Option<i64> {
        decode_reply(bytes)
    }

    fn settle(&mut self, durable: &Durable) {
        let EntryId { term, index } = durable.applied;
        let sql = "REPLACE INTO raft VALUES (1, ?, ?, ?)";
        let position = (term.0, index.0, &durable.sessions);
        self.batch().execute(sql, position).expect(FAILED);
        self.db.execute_batch("COMMIT").expect(FAILED);
    }

    fn durable(&self) -> Option<Durable> {
        if !self.db.table_exists(None, "raft").expect(FAILED) {
            return Some(Durable::default());
        }
        let found = self.db.query_row("SELECT * FROM raft", (), position);
        Some(found.optional().expect(FAILED).unwrap_or_default())
    }

    fn holds_data(&self) -> bool {
        let mut notes = self.db.prepare("SELECT 1 FROM notes").expect(FAILED);
        notes.exists(()).expect(FAILED)
    }

    fn image(&self) -> Database {
        // The first read of a transaction fixes the version that it sees.
        let sql = "BEGIN; SELECT 1 FROM notes LIMIT 0";
        let version = reader(&self.file).expect(FAILED);
        version.execute_batch(sql).expect(FAILED);
        let folder = TempDir::new_in(&self.staging).expect(FAILED);
        Database { version, folder }
    }

    fn image_context(&self) -> Option<ImageContext> {
        Some(ImageContext::new(self.staging.clone()))
    }

    fn restore(&mut self, image: Database) {
        self.batch().execute_batch("ROLLBACK").expect(FAILED);
        // This is one transaction. Renaming the file would be faster, but unsafe for readers.
        let copy = image.folder.path().join(COPY);
        self.db.restore(MAIN_DB, copy, NO_PROGRESS).expect(FAILED);
        self.db.execute_batch(SETUP).expect(FAILED);
    }
}

fn position(row: &Row) -> rusqlite::Result<Durable> {
    let term = Term(row.get("term")?);
    let index = Index(row.get("applied")?);
    let applied = EntryId { term, index };
    let sessions = row.get("sessions")?;
    Ok(Durable { applied, sessions })
}

/// One version of the database, and a temporary folder for its copy. The image is that file.
pub struct Database {
    version: Connection,
    folder: TempDir,
}

impl Image for Database {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        let copy = self.folder.path().join(COPY);
        let copied = self.version.backup(MAIN_DB, &copy, NO_PROGRESS);
        copied.map_err(failed)?;
        let mut file = File::open(copy).map_err(failed)?;
        let mut buffer = vec![0; 1 << 20];
        while let count @ 1.. = file.read(&mut buffer).map_err(failed)? {
            sink.write(&buffer[..count])?;
        }
        Ok(())
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let folder = TempDir::new_in(&*ImageContext::of::<PathBuf>(source)?).map_err(failed)?;
        let mut file = File::create(folder.path().join(COPY)).map_err(failed)?;
        let mut buffer = vec![0; 1 << 20];
        while let count @ 1.. = source.read(&mut buffer)? {
            file.write_all(&buffer[..count]).map_err(failed)?;
        }
        let version = reader(&folder.path().join(COPY)).map_err(failed)?;
        Ok(Self { version, folder })
    }
}

fn failed(error: impl ToString) -> ImageError {
    ImageError::Disk(error.to_string())
}
