//! Tables of a database as the storage of an engine.
//!
//! Invariant: the record `state` and the entries change in one transaction, so they agree after a crash.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt::Display;
use core::ops::RangeInclusive;

use bytes::Bytes;

use super::worker::Log;
use super::{Opened, Snapshots, Wanted};
use crate::action::ReadLog;
use crate::codec::{decode_entries, encode_entries};
use crate::engine::options::OpenError;
use crate::entry::Entry;
use crate::event::Input;
use crate::node::Restored;
use crate::primitives::{ClusterId, EntryId, Index, Span, StorageId, Time};
use crate::replica::{
    Image, ImageContext, SnapshotDone, SnapshotJob, SnapshotTable, TableSnapshots, decode_verdict,
    encode_verdict,
};
use crate::store::StoreState;
use crate::wal::{DiskError, LaneEvent, LogTask, WalStats};

const STATE: &str = "state";
const VERDICT: &str = "verdict";
const FORMATION: &str = "formation";

/// The format of the record `state`.
const VERSION: u8 = 1;

/// The key of the row with the [pairing](Head::pairing) in the table of snapshots. It is no snapshot.
const MARK: EntryId = EntryId::ZERO;

/// Pages of entries grow up to about this size. One entry can be as long as the largest command.
const PAGE_BYTES: usize = 256 << 10;
/// The pause before a full database is tried again.
const RETRY_PAUSE: Span = Span::from_millis(200);

/// The log of a node in a database: entries by their index, and a few records by their name. All
/// values are opaque bytes.
///
/// Any error but a lack of space halts the node.
pub trait LogTable: Send + 'static {
    /// The error of the database.
    type Error: Display;

    /// Returns a record, if there is one of this name.
    ///
    /// # Errors
    ///
    /// If the database fails.
    fn record(&mut self, name: &str) -> Result<Option<Bytes>, Self::Error>;

    /// Returns the first `count_max` entries whose index is at least `from`, in numeric order.
    ///
    /// # Errors
    ///
    /// If the database fails.
    fn entries(&mut self, from: u64, count_max: usize) -> Result<Vec<Bytes>, Self::Error>;

    /// Makes all changes of a batch in one transaction, which is durable on return.
    ///
    /// # Errors
    ///
    /// If the database fails.
    fn commit(&mut self, batch: &LogBatch) -> Result<(), Self::Error>;

    /// Returns whether a commit has failed for lack of space, and has changed nothing. The node
    /// then refuses commands, and repeats the commit until the database has space.
    fn is_full(&self, _error: &Self::Error) -> bool {
        false
    }
}

/// The changes of one transaction of a [`LogTable`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogBatch {
    /// The indexes of the entries to delete, **before** the new ones are inserted.
    pub deleted: Vec<RangeInclusive<u64>>,
    /// The new entries, with their indexes.
    pub entries: Vec<(u64, Vec<u8>)>,
    /// The records to insert or replace, with their names.
    pub records: Vec<(&'static str, Vec<u8>)>,
}

/// The record `state`. It tells what the other tables have to contain, because a database may
/// create a lost table again, empty.
struct Head {
    /// A random number that the table of snapshots has, too. It outlasts wipes.
    pairing: [u8; 16],
    /// No entry has a higher index, and the log or its snapshot reaches it.
    last: u64,
    state: StoreState,
}

impl Head {
    fn encode(&self) -> Vec<u8> {
        let last = self.last.to_le_bytes();
        [&[VERSION][..], &self.pairing, &last, &self.state.encode()].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DiskError> {
        let parts = || {
            let (pairing, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
            let (last, state) = rest.split_first_chunk()?;
            Some((*pairing, u64::from_le_bytes(*last), state))
        };
        let Some((pairing, last, state)) = parts() else {
            let found = bytes.len();
            let cause = format!("expected format {VERSION}, found {found} other bytes");
            return Err(failed("decoding the state in")(cause));
        };
        let state = StoreState::decode(state).map_err(failed("decoding the state in"))?;
        Ok(Self {
            pairing,
            last,
            state,
        })
    }

    /// Checks that the tables are whole and belong together. `mark` is the value of [`MARK`].
    fn check(&self, restored: &Restored, mark: Option<&[u8]>) -> Result<(), OpenError> {
        let end = restored.terms.last().index.0;
        let found = if end < self.last {
            format!("entries up to {end} of {}", self.last)
        } else if mark.is_some_and(|mark| mark != self.pairing) {
            "a log with the snapshots of another one".to_string()
        } else if mark.is_none() && restored.snapshot.is_some() {
            "a log without its table of snapshots".to_string()
        } else {
            return Ok(());
        };
        Err(OpenError::Incomplete { found })
    }
}

struct TableLog<T> {
    table: T,
    /// The head after the batch.
    head: Head,
    /// The changes that are not committed yet.
    batch: Option<LogBatch>,
    /// The inputs that report them.
    reports: Vec<Input>,
    reads: VecDeque<ReadLog>,
    /// The time of the next attempt, while the database is full.
    retry_at: Option<Time>,
    health: Health,
}

#[derive(PartialEq, Eq)]
enum Health {
    Sound,
    /// The write of a record has failed, and the next step reports that.
    Failing(DiskError),
    Failed,
}

struct Table<T> {
    table: T,
    snapshots: TableSnapshots,
}

pub(super) fn open<I: Image, T>(
    mut table: impl LogTable,
    mut snapshots: T,
    wanted: &Wanted,
) -> Result<Opened<I>, OpenError>
where
    T: SnapshotTable<Error: Display> + Send + 'static,
{
    let mut record = |name| table.record(name).map_err(failed("reading"));
    let verdict = record(VERDICT)?.unwrap_or_default();
    let formation = record(FORMATION)?.map(Vec::from);
    let mark = snapshots.get(MARK).map_err(failed("reading"))?;
    let stored = record(STATE)?;
    let mut head = match &stored {
        Some(bytes) => {
            let head = Head::decode(bytes)?;
            wanted.check(head.state.identity())?;
            head
        }
        None if mark.is_some() || !table.entries(0, 1).map_err(failed("reading"))?.is_empty() => {
            let found = "entries or snapshots, but no record `state`".to_string();
            return Err(OpenError::Incomplete { found });
        }
        None => Head {
            pairing: wanted.drawn.0.to_le_bytes(),
            last: 0,
            state: StoreState::new(wanted.new.0, wanted.new.1.clone()),
        },
    };
    let start = |all: &mut dyn Iterator<Item = Entry>| head.state.start(all, wanted.tail_bytes_max);
    let restored = with_entries(&mut table, 0, start)??;
    head.check(&restored, mark.as_deref())?;
    head.last = restored.terms.last().index.0;

    let log = TableLog::start(table, head)?;
    let mut snapshots = Table {
        table: snapshots,
        snapshots: TableSnapshots::default(),
    };
    // A crash may have come between the wipe of the log and that of the snapshots.
    let is_blank = restored.identity.cluster == ClusterId::NONE && restored.snapshot.is_none();
    if is_blank && stored.is_some() {
        Snapshots::<I>::erase(&mut snapshots)?;
    }
    if mark.is_none() {
        let marked = snapshots.table.put(MARK, &log.head.pairing);
        marked.map_err(failed("writing"))?;
    }
    Ok(Opened {
        verdict: decode_verdict(&verdict, restored.identity.member.store),
        formation,
        restored,
        log: Box::new(log),
        writes_votes_ahead: false,
        snapshots: Box::new(snapshots),
    })
}

/// Returns a function that describes an error of an operation.
fn failed<E: Display>(operation: &'static str) -> impl Fn(E) -> DiskError {
    move |error| DiskError::Failed {
        operation,
        name: "the database".to_string(),
        message: error.to_string(),
    }
}

/// Passes the entries from an index on to `take`. Only the pages that it reaches are read.
fn with_entries<R>(
    table: &mut impl LogTable,
    mut from: u64,
    take: impl FnOnce(&mut dyn Iterator<Item = Entry>) -> R,
) -> Result<R, DiskError> {
    let mut count = 1;
    let mut failure = None;
    let pages = core::iter::from_fn(|| {
        let page = load(table, from, count).map_err(|error| failure = Some(error));
        let (entries, bytes) = page.ok()?;
        from = entries.last()?.id.index.0 + 1;
        count = (PAGE_BYTES / (bytes / entries.len())).clamp(1, count * 2);
        Some(entries)
    });
    let taken = take(&mut pages.fuse().flatten());
    failure.map_or(Ok(taken), Err)
}

/// Returns a page of entries, and the length of its rows.
fn load(
    table: &mut impl LogTable,
    from: u64,
    count: usize,
) -> Result<(Vec<Entry>, usize), DiskError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for row in table.entries(from, count).map_err(failed("reading"))? {
        entries.extend(decode_entries(&row).map_err(failed("decoding an entry in"))?);
        bytes += row.len();
    }
    Ok((entries, bytes))
}

impl<T: LogTable> TableLog<T> {
    /// Begins the next boot, durably.
    fn start(table: T, head: Head) -> Result<Self, DiskError> {
        let mut log = Self {
            table,
            head,
            batch: None,
            reports: Vec::new(),
            reads: VecDeque::new(),
            retry_at: None,
            health: Health::Sound,
        };
        log.store(STATE, log.head.encode())?;
        Ok(log)
    }

    /// Commits a record by itself.
    fn store(&mut self, name: &'static str, value: Vec<u8>) -> Result<(), DiskError> {
        if self.health != Health::Sound {
            return Err(failed("writing")("an earlier operation has failed"));
        }
        let batch = LogBatch {
            records: Vec::from([(name, value)]),
            ..LogBatch::default()
        };
        self.table.commit(&batch).map_err(|error| {
            let is_full = self.table.is_full(&error);
            let error = failed("writing")(error);
            if !is_full {
                self.health = Health::Failing(error.clone());
            }
            error
        })
    }

    fn delete(&mut self, range: RangeInclusive<u64>) {
        let batch = self.batch.get_or_insert_default();
        if !range.is_empty() {
            batch.entries.retain(|(index, _)| !range.contains(index));
            batch.deleted.push(range);
        }
    }

    /// Deletes the entries from an index on.
    fn truncate(&mut self, from: u64) {
        self.delete(from..=self.head.last);
        self.head.last = self.head.last.min(from.saturating_sub(1));
    }

    fn commit(&mut self, now: Time, events: &mut Vec<LaneEvent>) -> Result<(), DiskError> {
        let Some(batch) = &mut self.batch else {
            return Ok(());
        };
        batch.records = Vec::from([(STATE, self.head.encode())]);
        match self.table.commit(batch) {
            Ok(()) => {
                self.batch = None;
                events.extend(self.reports.drain(..).map(LaneEvent::Input));
                events.extend(self.retry_at.take().map(|_| LaneEvent::Available));
            }
            Err(error) if self.table.is_full(&error) => {
                if self.retry_at.replace(now + RETRY_PAUSE).is_none() {
                    events.push(LaneEvent::Full(0));
                }
            }
            Err(error) => return Err(failed("writing")(error)),
        }
        Ok(())
    }

    /// Commits the batch if that is due, and answers one read.
    fn work(&mut self, now: Time, events: &mut Vec<LaneEvent>) -> Result<(), DiskError> {
        if self.retry_at.is_none_or(|due| due <= now) {
            self.commit(now, events)?;
        }
        if let Some(read) = self.reads.pop_front() {
            let ticket = read.ticket;
            let state = &self.head.state;
            let outcome = with_entries(&mut self.table, read.from.0, |all| state.read(&read, all))?;
            events.push(LaneEvent::Input(Input::LogRead { ticket, outcome }));
        }
        Ok(())
    }
}

impl<T: LogTable> Log for TableLog<T> {
    fn push(&mut self, task: LogTask) {
        match task {
            LogTask::Persist(write) => {
                if let Some(replaced) = self.head.state.persist(&write) {
                    self.truncate(replaced.start);
                }
                let batch = self.batch.get_or_insert_default();
                for entry in write.entries.iter() {
                    let mut value = Vec::new();
                    encode_entries(core::slice::from_ref(entry), &mut value);
                    self.head.last = entry.id.index.0;
                    batch.entries.push((self.head.last, value));
                }
                // The report of a write covers all earlier ones.
                (self.reports).pop_if(|report| matches!(report, Input::Persisted { .. }));
                self.reports.push(write.persisted());
            }
            LogTask::Compact(log) => {
                let compacted = self.head.state.compact(&log);
                self.delete(0..=compacted.end);
            }
            LogTask::Wipe(store) => {
                self.head.state.wipe(store);
                self.truncate(0);
                self.reports.push(Input::Wiped { store });
            }
        }
    }

    fn read(&mut self, read: ReadLog) {
        self.reads.push_back(read);
    }

    fn store_verdict(&mut self, store: StorageId, verdict: Option<Index>) -> Result<(), DiskError> {
        self.store(VERDICT, encode_verdict(store, verdict))
    }

    fn store_formation(&mut self, record: Vec<u8>) -> Result<(), DiskError> {
        self.store(FORMATION, record)
    }

    fn step(&mut self, now: Time, events: &mut Vec<LaneEvent>) -> bool {
        let worked = match &self.health {
            Health::Sound => self.work(now, events),
            Health::Failing(error) => Err(error.clone()),
            Health::Failed => Ok(()),
        };
        if let Err(error) = worked {
            self.health = Health::Failed;
            events.push(LaneEvent::Failed(error));
        }
        self.next_deadline().is_some_and(|due| due <= now)
    }

    fn next_deadline(&self) -> Option<Time> {
        if self.health == Health::Failed || self.is_idle() {
            return None;
        }
        let pause = self.retry_at.filter(|_| self.reads.is_empty());
        Some(pause.unwrap_or(Time(0)))
    }

    fn is_idle(&self) -> bool {
        self.batch.is_none() && self.reads.is_empty()
    }

    fn stats(&self) -> WalStats {
        WalStats::default()
    }

    fn close(self: Box<Self>) -> Result<(), DiskError> {
        Ok(())
    }
}

impl<I: Image, T: SnapshotTable<Error: Display> + Send + 'static> Snapshots<I> for Table<T> {
    fn run(&mut self, job: SnapshotJob<I>) -> Result<SnapshotDone<I>, DiskError> {
        let done = self.snapshots.run(job, &mut self.table);
        done.map_err(failed("working on the snapshots in"))
    }

    fn set_image_context(&mut self, context: Option<ImageContext>) {
        self.snapshots.set_image_context(context);
    }

    fn reader(&self) -> Option<Box<dyn Snapshots<I>>> {
        None
    }

    fn erase(&mut self) -> Result<(), DiskError> {
        let removed = self.table.retain(&[MARK]);
        removed.map_err(failed("removing the snapshots in"))
    }
}
