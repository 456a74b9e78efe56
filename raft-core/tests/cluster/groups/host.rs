//! One host: its program, its stores in memory, and the work that its driver does on them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use raft_core::groups::{Groups, GroupsInput, GroupsOptions, GroupsOutput, ReplicaId, Roster};
use raft_core::replica::{
    Applied, FirstSnapshot, ImportOptions, Outbox, Output, Replica, ReplicaOptions, Serde,
    SnapshotJob, SnapshotTable, StateMachine, TableSnapshots,
};
use raft_core::{
    Action, Bytes, Configuration, Entry, EntryId, GroupId, Identity, Index, Input, NodeId, Options,
    Span, StoreState, Time,
};

/// The only command that needs version 1.
pub(super) const NEW_COMMAND: u64 = u64::MAX - 7;

/// Keeps its commands in order, and emits each. A reply is their number.
#[derive(Debug, Default)]
pub(super) struct Journal {
    pub(super) values: Vec<u64>,
    version: u32,
    automatic: u32,
    is_faulty: bool,
    outbox: Outbox,
}

impl StateMachine for Journal {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = usize;
    type Image = Serde<Vec<u64>>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> usize {
        self.outbox.emit("value", &entry.command);
        self.values.push(entry.command.0);
        if self.is_faulty {
            self.values.push(0);
        }
        self.values.len()
    }

    fn query(&self, (): &()) -> usize {
        self.values.len()
    }

    fn commands_version(&self) -> u32 {
        self.version
    }

    fn automatic_version(&self) -> u32 {
        self.automatic
    }

    fn version_of(&self, command: &Serde<u64>) -> u32 {
        u32::from(command.0 == NEW_COMMAND)
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }

    fn image(&self) -> Serde<Vec<u64>> {
        Serde(self.values.clone())
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, image: Serde<Vec<u64>>) {
        self.values = image.0;
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}

/// The choices of the program on a host.
#[derive(Clone, Default)]
pub(super) struct Program {
    pub(super) host: GroupsOptions,
    pub(super) replica: Options,
    /// The seed of its replicas.
    pub(super) seed: u128,
    pub(super) listed: Vec<NodeId>,
    pub(super) version: u32,
    /// The version that its groups enable without a request.
    pub(super) automatic: u32,
    pub(super) refuses_stores: bool,
    pub(super) lacks_space: bool,
    pub(super) defers_calls: bool,
    pub(super) records: bool,
    /// Whether its replicas start with their stored verdicts.
    pub(super) recalls_verdicts: bool,
    /// Whether it offers each input to `Groups::hold_back` first.
    pub(super) holds_back: bool,
    pub(super) compare_interval: Span,
    /// The memory for events that each replica has for itself.
    pub(super) event_bytes_max: usize,
    /// Whether its state machines add a value of their own after each command.
    pub(super) is_faulty: bool,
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

pub(super) struct Store {
    state: StoreState,
    entries: BTreeMap<u64, Entry>,
    table: Table,
    snapshots: TableSnapshots,
    opened: Option<ReplicaId>,
}

impl Store {
    pub(super) fn blank(identity: Identity) -> Self {
        Self::new(identity, Configuration::default())
    }

    pub(super) fn new(identity: Identity, configuration: Configuration) -> Self {
        Self {
            state: StoreState::new(identity, configuration),
            entries: BTreeMap::new(),
            table: Table::default(),
            snapshots: TableSnapshots::default(),
            opened: None,
        }
    }

    /// Returns the store that the restore of a backup with version 0 of the commands makes.
    pub(super) fn restored(identity: Identity) -> Self {
        let (machine, options) = (Journal::default(), ImportOptions::default());
        let first = FirstSnapshot::new(&machine, identity, "", Duration::ZERO, &options);
        let (job, state) = first.unwrap().into_parts();
        let mut store = Self {
            state,
            ..Self::blank(identity)
        };
        let Ok(_) = store.snapshots.run(job, &mut store.table);
        store
    }

    pub(super) fn open(&mut self, at: Time, program: &Program) -> Replica<Journal> {
        let restored = self.state.start(self.entries.values().cloned(), 0).unwrap();
        let (Identity { group, member, .. }, boot) = (restored.identity, restored.boot);
        let store = member.store;
        self.opened = Some(ReplicaId { group, store, boot });
        self.snapshots = TableSnapshots::default();
        let machine = Journal {
            version: program.version,
            automatic: program.automatic,
            is_faulty: program.is_faulty,
            ..Journal::default()
        };
        let Ok(stored_verdict) = TableSnapshots::stored_verdict(&mut self.table, store);
        let options = ReplicaOptions {
            stored_verdict: stored_verdict.filter(|_| program.recalls_verdicts),
            defers_calls: program.defers_calls,
            compare_interval: program.compare_interval,
            event_bytes_max: program.event_bytes_max,
            recording_bytes_max: if program.records { 1 << 20 } else { 0 },
            contains_panics: false,
            ..program.replica.into()
        };
        Replica::new(at, options, restored, machine, program.seed).unwrap()
    }

    fn perform(&mut self, action: &Action) -> Option<Input> {
        match action {
            Action::Persist(write) => {
                if let Some(replaced) = self.state.persist(write) {
                    self.entries.split_off(&replaced.start);
                }
                let entries = write
                    .entries
                    .iter()
                    .map(|entry| (entry.id.index.0, entry.clone()));
                self.entries.extend(entries);
                Some(write.persisted())
            }
            Action::ReadLog(read) => {
                let stored = self
                    .entries
                    .range(read.from.0..)
                    .map(|indexed| indexed.1.clone());
                let (ticket, outcome) = (read.ticket, self.state.read(read, stored));
                Some(Input::LogRead { ticket, outcome })
            }
            Action::CompactLog(log) => {
                let compacted = self.state.compact(log);
                self.entries.retain(|index, _| !compacted.contains(index));
                None
            }
            _ => None,
        }
    }
}

pub(super) struct Host {
    pub(super) program: Program,
    /// `None` while the process does not run.
    pub(super) groups: Option<Groups<Journal>>,
    pub(super) stores: BTreeMap<GroupId, Store>,
    pub(super) roster: Roster,
}

impl Host {
    pub(super) fn start(&mut self, at: Time, node: NodeId, seed: u128) {
        let mut groups = Groups::new(at, node, self.program.host, seed).unwrap();
        groups.restore_hosts(&self.roster, &self.program.listed);
        for store in self.stores.values_mut() {
            groups.insert(at, store.open(at, &self.program)).unwrap();
        }
        self.groups = Some(groups);
    }

    /// Stores a verdict about the replica of a group, although no comparison has found it.
    pub(super) fn store_verdict(&mut self, group: u64, index: Index) {
        let store = self.stores.get_mut(&GroupId(group)).unwrap();
        let job = SnapshotJob::<Serde<()>>::StoreVerdict(store.opened.unwrap().store, Some(index));
        let Ok(_) = store.snapshots.run(job, &mut store.table);
    }

    /// Does some work, and reports its completion. It does so even for a replica that is gone, but touches no store then.
    pub(super) fn perform(&mut self, at: Time, work: GroupsOutput<Journal>) {
        let Some(groups) = &mut self.groups else {
            return;
        };
        let stores = &mut self.stores;
        let input = match work {
            GroupsOutput::Send(packet) => Some(GroupsInput::Receive(packet)),
            GroupsOutput::Replica(id, Output::Action(action)) => {
                let input = match (opened(stores, id), &action) {
                    (Some(store), _) => store.perform(&action),
                    (None, Action::Persist(write)) => Some(write.persisted()),
                    (None, _) => None,
                };
                input.map(|input| GroupsInput::Replica(id, input))
            }
            GroupsOutput::Replica(_, Output::CanCompact(_) | Output::Notice(_)) => None,
            GroupsOutput::Snapshot(id, job) => {
                let Ok(done) = match opened(stores, id) {
                    Some(store) => store.snapshots.run(job, &mut store.table),
                    None => TableSnapshots::default().run(job, &mut Table::default()),
                };
                Some(GroupsInput::SnapshotDone(id, done))
            }
            GroupsOutput::Task(id, task) => Some(GroupsInput::TaskDone(id, Box::new(task.run()))),
            GroupsOutput::CreateStore(identity) if self.program.refuses_stores => {
                Some(GroupsInput::StoreRefused(identity))
            }
            GroupsOutput::CreateStore(identity) if self.program.lacks_space => {
                Some(GroupsInput::NoSpaceForStore(identity))
            }
            GroupsOutput::CreateStore(identity) => {
                let mut store = Store::blank(identity);
                groups.insert(at, store.open(at, &self.program)).unwrap();
                let other = stores.insert(identity.group, store);
                assert!(other.is_none(), "a second store of {identity:?}");
                None
            }
            GroupsOutput::DeleteStore(id) => {
                assert_eq!(stores.remove(&id.group).unwrap().opened, Some(id));
                Some(GroupsInput::StoreDeleted(id))
            }
            GroupsOutput::AddressesChanged => None,
            other => panic!("this is no work: {other:?}"),
        };
        let input = match input {
            Some(input) if self.program.holds_back => groups.hold_back(input),
            other => other,
        };
        groups.handle(at, input.unwrap_or(GroupsInput::Tick));
    }
}

fn opened(stores: &mut BTreeMap<GroupId, Store>, id: ReplicaId) -> Option<&mut Store> {
    stores
        .get_mut(&id.group)
        .filter(|store| store.opened == Some(id))
}
