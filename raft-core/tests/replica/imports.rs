//! A custom runtime with a database, which creates its cluster from an existing state.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use raft_core::replica::{
    Applied, Described, FirstSnapshot, FirstSnapshotError, ImportOptions, Output, Replica, Simple,
    SimpleMachine, SnapshotDone, SnapshotJob, SnapshotTable, TableSnapshots,
};
use raft_core::{
    Action, ClusterId, EntryId, Event, GroupId, Identity, Index, Input, Member, NodeId, Options,
    RequestId, StorageId, StoreState, Term, Time,
};

const NOW: Time = Time(0);
const IDENTITY: Identity = Identity {
    group: GroupId(0),
    cluster: ClusterId(1),
    member: Member {
        node: NodeId(1),
        store: StorageId(1),
    },
};

struct Sum(u64);

impl SimpleMachine for Sum {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        self.0 += entry.command;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> u64 {
        self.0
    }

    fn restore(&mut self, image: u64) {
        self.0 = image;
    }
}

#[derive(Default)]
struct Table(BTreeMap<EntryId, Bytes>);

impl SnapshotTable for Table {
    type Error = Infallible;

    fn get(&mut self, id: EntryId) -> Result<Option<Bytes>, Infallible> {
        Ok(self.0.get(&id).cloned())
    }

    fn put(&mut self, id: EntryId, value: &[u8]) -> Result<(), Infallible> {
        self.0.insert(id, Bytes::copy_from_slice(value));
        Ok(())
    }

    fn retain(&mut self, keep: &[EntryId]) -> Result<(), Infallible> {
        self.0.retain(|id, _| keep.contains(id));
        Ok(())
    }
}

/// Drives a replica until it is idle, and returns its replies.
fn settle(replica: &mut Replica<Simple<Sum>>, table: &mut Table) -> Vec<u64> {
    let mut replies = Vec::new();
    loop {
        let mut outputs = Vec::new();
        replica.drain(&mut outputs);
        if outputs.is_empty() {
            return replies;
        }
        for output in outputs {
            if let Output::Action(Action::Persist(persist)) = &output {
                let input = persist.persisted();
                replica.handle(Event { at: NOW, input });
            } else if let Output::Reply { result, .. } = output {
                replies.push(result.unwrap());
            } else if let Output::Job(job) = output {
                let done = TableSnapshots::default().run(job, table).unwrap();
                replica.complete(NOW, done);
            }
        }
    }
}

#[test]
fn a_replica_starts_from_an_imported_state_above_the_old_index_and_term() {
    let mut options = ImportOptions::default();
    options.last_index = Index(500);
    options.last_term = Term(7);
    let first = FirstSnapshot::new(
        &Simple(Sum(1_000)),
        IDENTITY,
        "db1",
        Duration::ZERO,
        &options,
    )
    .unwrap();
    let (job, state) = first.into_parts();
    let mut table = Table::default();
    let done = TableSnapshots::default().run(job, &mut table).unwrap();
    assert!(matches!(done, SnapshotDone::Taken(_, Ok(_))));

    let mut state = StoreState::decode(&state.encode()).unwrap();
    let restored = state.start([], 0).unwrap();
    let mut replica = Replica::new(NOW, Options::default(), restored, Simple(Sum(0)), 0).unwrap();
    settle(&mut replica, &mut table);
    let input = Input::Campaign;
    replica.handle(Event { at: NOW, input });
    settle(&mut replica, &mut table);

    replica.propose(NOW, RequestId(1), &Described(1));
    assert_eq!(settle(&mut replica, &mut table), [1_001]);
    let last = replica.status().last;
    assert_eq!((last.index, last.term), (Index(503), Term(9)));
}

#[test]
fn an_import_needs_a_cluster_id_and_an_address_that_fits() {
    let refusal = |cluster, address: &str| {
        let identity = Identity {
            cluster,
            ..IDENTITY
        };
        let options = ImportOptions::default();
        FirstSnapshot::new(&Simple(Sum(1)), identity, address, Duration::ZERO, &options).err()
    };
    let no_cluster = FirstSnapshotError::NoCluster;
    assert_eq!(refusal(ClusterId::NONE, "db1"), Some(no_cluster));
    let too_long = FirstSnapshotError::AddressTooLong { found: 5_000 };
    assert_eq!(refusal(ClusterId(1), &"a".repeat(5_000)), Some(too_long));
}

#[test]
fn a_table_keeps_the_verdict_of_one_store_in_a_row_that_no_removal_of_snapshots_takes() {
    let (mut snapshots, mut table) = (TableSnapshots::default(), Table::default());
    let mut run = |job: SnapshotJob<Described<u64>>, table: &mut Table| {
        let Ok(_) = snapshots.run(job, table);
    };
    let stored = |table: &mut Table, store| TableSnapshots::stored_verdict(table, StorageId(store));
    assert_eq!(stored(&mut table, 7), Ok(None));

    run(
        SnapshotJob::StoreVerdict(StorageId(7), Some(Index(0x0102))),
        &mut table,
    );
    run(SnapshotJob::Retain(Vec::new()), &mut table);
    let row = b"\x07\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0";
    assert_eq!(table.0[&EntryId::ZERO], row[..]);
    assert_eq!(stored(&mut table, 7), Ok(Some(Index(0x0102))));
    assert_eq!(
        stored(&mut table, 8),
        Ok(None),
        "a wiped store has a new id"
    );

    run(SnapshotJob::StoreVerdict(StorageId(7), None), &mut table);
    assert_eq!(stored(&mut table, 7), Ok(None));
}
