//! An engine on tables in memory, which fill up, fail, or get lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use raft_core::engine::{
    AdminRequest, EngineOptions, Force, LogBatch, LogJob, LogTable, LogWork, OpenError, Storage,
};
use raft_core::replica::SnapshotTable;
use raft_core::{Bytes, DiskHealth, EntryId, HaltReason, Index, NodeId, PeerList, RequestId, Time};

use super::{Cluster, Member};

const FULL: &str = "no space";

#[derive(Default)]
struct Rows {
    records: BTreeMap<&'static str, Vec<u8>>,
    entries: BTreeMap<u64, Vec<u8>>,
    snapshots: BTreeMap<EntryId, Vec<u8>>,
    is_full: bool,
    /// A commit of this record fails.
    broken_record: Option<&'static str>,
    entries_read: usize,
}

#[derive(Clone, Default)]
struct Tables(Arc<Mutex<Rows>>);

impl Tables {
    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.0.lock().expect("no call has panicked")
    }
}

impl LogTable for Tables {
    type Error = &'static str;

    fn record(&mut self, name: &str) -> Result<Option<Bytes>, Self::Error> {
        Ok(self.rows().records.get(name).cloned().map(Bytes::from))
    }

    fn entries(&mut self, from: u64, count_max: usize) -> Result<Vec<Bytes>, Self::Error> {
        let mut rows = self.rows();
        let found = rows.entries.range(from..).take(count_max);
        let found: Vec<Bytes> = found.map(|(_, entry)| entry.clone().into()).collect();
        rows.entries_read += found.len();
        Ok(found)
    }

    fn commit(&mut self, batch: &LogBatch) -> Result<(), Self::Error> {
        let mut rows = self.rows();
        let mut names = batch.records.iter().map(|(name, _)| *name);
        if names.any(|name| rows.broken_record == Some(name)) {
            return Err("broken");
        }
        if rows.is_full {
            return Err(FULL);
        }
        for range in &batch.deleted {
            rows.entries.retain(|index, _| !range.contains(index));
        }
        rows.entries.extend(batch.entries.iter().cloned());
        rows.records.extend(batch.records.iter().cloned());
        Ok(())
    }

    fn is_full(&self, error: &Self::Error) -> bool {
        *error == FULL
    }
}

impl SnapshotTable for Tables {
    type Error = &'static str;

    fn get(&mut self, id: EntryId) -> Result<Option<Bytes>, Self::Error> {
        Ok(self.rows().snapshots.get(&id).cloned().map(Bytes::from))
    }

    fn put(&mut self, id: EntryId, value: &[u8]) -> Result<(), Self::Error> {
        if self.rows().is_full {
            return Err(FULL);
        }
        self.rows().snapshots.insert(id, value.to_vec());
        Ok(())
    }

    fn retain(&mut self, keep: &[EntryId]) -> Result<(), Self::Error> {
        // As in a copy-on-write database, a deletion needs space.
        if self.rows().is_full {
            return Err(FULL);
        }
        self.rows().snapshots.retain(|id, _| keep.contains(id));
        Ok(())
    }

    fn is_full(&self, error: &Self::Error) -> bool {
        *error == FULL
    }
}

/// Runs a node that forms a cluster alone, and keeps no entry in memory.
fn start(log: &Tables, snapshots: &Tables, start: u128) -> Result<Cluster, OpenError> {
    let peers = PeerList::new([(NodeId(1), "a")]).form_cluster();
    let mut options = EngineOptions::new(NodeId(1), peers);
    let node = Arc::make_mut(&mut options.replica.node);
    (node.tail_bytes_max, node.apply_bytes_max) = (0, 1_000);
    let storage = Storage::database(log.clone(), snapshots.clone());
    let mut cluster = Cluster {
        members: BTreeMap::from([("a", Member::open(options, storage, start)?)]),
        now: Time(0),
    };
    cluster.run(500);
    Ok(cluster)
}

fn write(cluster: &mut Cluster) {
    let (now, command) = (cluster.now, Bytes::from(vec![7; 1_000]));
    let replica = cluster.at("a").engine.replica_mut();
    replica.propose(now, RequestId(now.0), &command);
    cluster.run(5);
}

fn take_snapshot(cluster: &mut Cluster) {
    let now = cluster.now;
    let replica = cluster.at("a").engine.replica_mut();
    replica.snapshot(now, RequestId(1));
    cluster.run(10);
}

#[test]
fn a_full_database_delays_writes_until_it_has_space() {
    let tables = Tables::default();
    let mut cluster = start(&tables, &tables, 1).unwrap();
    write(&mut cluster);
    tables.rows().is_full = true;
    write(&mut cluster);
    take_snapshot(&mut cluster);
    cluster.run(100);
    let status = cluster.at("a").engine.replica().status();
    assert_eq!((status.halted, status.disk), (None, DiskHealth::Full));

    tables.rows().is_full = false;
    cluster.run(500);
    write(&mut cluster);
    assert_eq!(cluster.commands("a"), 3);
}

fn assert_refused_unchanged(log: &Tables, snapshots: &Tables) {
    let contents = || {
        let records = log.rows().records.clone();
        (records, snapshots.rows().snapshots.clone())
    };
    let before = contents();
    let refusal = start(log, snapshots, 9).err();
    assert!(matches!(refusal, Some(OpenError::Incomplete { .. })));
    assert_eq!(contents(), before);
}

/// Regression: a node that had run once with both tables missing erased its snapshots afterwards.
#[test]
fn a_log_and_its_snapshots_are_refused_unchanged_without_each_other() {
    let tables = Tables::default();
    let mut cluster = start(&tables, &tables, 1).unwrap();
    write(&mut cluster);
    take_snapshot(&mut cluster);
    let other = Tables::default();
    start(&other, &other, 2).unwrap();

    for stranger in [Tables::default(), other] {
        assert_refused_unchanged(&stranger, &tables);
        assert_refused_unchanged(&tables, &stranger);
    }
    assert_eq!(start(&tables, &tables, 3).unwrap().commands("a"), 1);
}

/// Regression: the node voted with the shorter log, and acknowledged commands were lost.
#[test]
fn a_log_that_has_lost_entries_is_refused_unchanged() {
    let tables = Tables::default();
    let mut cluster = start(&tables, &tables, 1).unwrap();
    write(&mut cluster);
    tables.rows().entries.pop_last();
    assert_refused_unchanged(&tables, &tables);
    tables.rows().entries.clear();
    assert_refused_unchanged(&tables, &tables);
}

#[test]
fn an_emptied_store_starts_again() {
    let tables = Tables::default();
    let mut cluster = start(&tables, &tables, 1).unwrap();
    write(&mut cluster);
    take_snapshot(&mut cluster);
    cluster.admin("a", AdminRequest::Reset(Force::Yes)).unwrap();
    assert_eq!(start(&tables, &tables, 2).unwrap().commands("a"), 0);
}

#[test]
fn a_close_reports_a_verdict_that_was_not_stored() {
    let tables = Tables::default();
    let mut cluster = start(&tables, &tables, 1).unwrap();
    let mut member = cluster.members.remove("a").unwrap();
    let verdict = LogWork::Verdict(member.identity().member.store, Some(Index(2)));
    member.log.push(LogJob::unnumbered(verdict));
    tables.rows().broken_record = Some("verdict");
    assert!(member.log.close().is_err());
}

#[test]
fn a_replay_reads_each_entry_only_a_few_times() {
    let tables = Tables::default();
    let mut cluster = start(&tables, &tables, 1).unwrap();
    (0..100).for_each(|_| write(&mut cluster));
    tables.rows().entries_read = 0;
    assert_eq!(start(&tables, &tables, 2).unwrap().commands("a"), 100);
    let read = tables.rows().entries_read;
    assert!(read < 500, "{read}");
}

#[test]
fn a_failed_commit_of_a_record_halts_the_node() {
    let tables = Tables::default();
    tables.rows().broken_record = Some("formation");
    let mut cluster = start(&tables, &tables, 1).unwrap();
    let halted = cluster.at("a").engine.replica().status().halted;
    assert_eq!(halted, Some(HaltReason::StorageFailed));
}
