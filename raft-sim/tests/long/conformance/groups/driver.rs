//! A driver of a host that implements the whole contract in small steps, and can have one bug.

use std::collections::{BTreeMap, VecDeque};

use raft_core::groups::{Groups, GroupsInput, GroupsOutput, ReplicaId};
use raft_core::replica::{Output, Replica, ReplicaOptions};
use raft_core::wal::SnapshotStore;
use raft_core::{
    Action, Bytes, ClusterId, Input, Options, RequestId, Restored, RoleKind, StorageId, Time,
};
use raft_sim::MemoryDisk;
use raft_sim::conformance::DiskFaults;
use raft_sim::conformance::engine::Commands;
use raft_sim::conformance::groups::{Out, Runtime, Setup};

use super::Bug;
use super::database::Database;

/// The id of the requests that the driver makes itself.
const OWN: RequestId = RequestId(0);

#[derive(Default)]
pub(super) struct Driver {
    bug: Bug,
    options: Options,
    seed: u128,
    database: Database,
    faults: DiskFaults,
    folders: BTreeMap<StorageId, MemoryDisk>,
    has_lost_power: bool,
    groups: Option<Groups<Commands>>,
    snapshots: BTreeMap<StorageId, SnapshotStore<MemoryDisk>>,
    outputs: VecDeque<GroupsOutput<Commands>>,
    /// The reports that wait for the next sync.
    written: Vec<GroupsInput<Commands>>,
    /// The new stores that wait for it.
    created: Vec<Restored>,
    next_poll: Time,
}

impl Driver {
    pub(super) fn new(bug: Bug) -> Self {
        Self {
            bug,
            database: Database::new(bug),
            ..Self::default()
        }
    }

    fn groups_mut(&mut self) -> &mut Groups<Commands> {
        self.groups.as_mut().expect("the host runs")
    }

    fn replica(&mut self, id: ReplicaId) -> &mut Replica<Commands> {
        self.groups_mut().replica_mut(id).expect("the host has it")
    }

    fn insert(&mut self, at: Time, restored: Restored) -> Result<(), String> {
        let store = restored.identity.member.store;
        let name = match self.bug {
            Bug::SharesSnapshotFolder => StorageId(0),
            _ => store,
        };
        let folder = self.folders.entry(name).or_default().clone();
        self.snapshots
            .insert(store, SnapshotStore::open(folder).expect("the disk works"));
        let options = ReplicaOptions {
            defers_calls: matches!(self.bug, Bug::DefersCalls | Bug::IgnoresTasks),
            ..self.options.into()
        };
        let replica = Replica::new(at, options, restored, Commands::default(), self.seed);
        let replica = replica.map_err(|error| error.to_string())?;
        let inserted = self.groups_mut().insert(at, replica);
        inserted.map(drop).map_err(|error| error.to_string())
    }

    fn carry_out(&mut self, at: Time, output: GroupsOutput<Commands>, out: &mut Out) {
        let bug = self.bug;
        match output {
            GroupsOutput::Send(packet) if bug == Bug::DropsPulses && packet.is_pulse() => {}
            GroupsOutput::Send(packet) => out.send(packet),
            GroupsOutput::Replica(id, Output::Action(action)) => self.act(at, id, action),
            GroupsOutput::Replica(_, Output::Reply { request, result }) => match result {
                _ if request == OWN => {}
                Ok(Some(commands)) => out.answer(request, commands),
                Err(_) if bug != Bug::AcknowledgesAll => {}
                _ => out.acknowledge(request),
            },
            GroupsOutput::Snapshot(id, job) if bug != Bug::IgnoresSnapshotJobs => {
                let done = job.run(self.snapshots.get_mut(&id.store).expect("it was opened"));
                self.handle(at, GroupsInput::SnapshotDone(id, done));
            }
            GroupsOutput::Task(id, task) if bug != Bug::IgnoresTasks => {
                self.handle(at, GroupsInput::TaskDone(id, task.run().into()));
            }
            GroupsOutput::CreateStore(identity) if bug != Bug::IgnoresCreateStore => {
                self.database.create(identity);
                let restored = self.database.open(identity.group).expect("it is new");
                match bug {
                    Bug::InsertsBeforeSync => self.insert(at, restored).expect("it is new"),
                    _ => self.created.push(restored),
                }
            }
            GroupsOutput::DeleteStore(id) => {
                self.database.delete(id.group);
                match bug {
                    Bug::NeverReportsDeleted => {}
                    Bug::ReportsDeletedBeforeSync => self.handle(at, GroupsInput::StoreDeleted(id)),
                    _ => self.written.push(GroupsInput::StoreDeleted(id)),
                }
            }
            GroupsOutput::Done { request, result } => out.done(request, result),
            _ => {}
        }
    }

    fn act(&mut self, at: Time, id: ReplicaId, action: Action) {
        match action {
            Action::Persist(write) => {
                self.database.persist(id.group, &write);
                let persisted = GroupsInput::Replica(id, write.persisted());
                if self.bug == Bug::ReportsOneWriteOfBatch {
                    self.written
                        .retain(|input| !matches!(input, GroupsInput::Replica(..)));
                }
                if self.bug == Bug::ReportsBeforeSync {
                    self.handle(at, persisted);
                    self.written.push(GroupsInput::Tick);
                } else {
                    self.written.push(persisted);
                }
            }
            Action::CompactLog(log) => self.database.compact(id.group, &log),
            Action::ReadLog(read) if self.bug != Bug::IgnoresReadLog => {
                let input = self.database.read(id.group, &read);
                self.handle(at, GroupsInput::Replica(id, input));
            }
            _ => {}
        }
    }

    fn sync(&mut self, at: Time) {
        if self.faults.sync_log().is_err() && self.bug != Bug::ReportsFailedSync {
            for id in self.groups().ids().collect::<Vec<_>>() {
                self.handle(at, GroupsInput::Replica(id, Input::StorageFailed));
            }
            return;
        }
        self.database.sync();
        for input in std::mem::take(&mut self.written) {
            self.handle(at, input);
        }
        for restored in std::mem::take(&mut self.created) {
            self.insert(at, restored).expect("it is new");
        }
    }

    /// Reads from a group at intervals, as a check of its health would.
    fn poll(&mut self, at: Time) {
        let first = self.groups().ids().next();
        if let Some(id) = first.filter(|_| at >= self.next_poll) {
            self.next_poll = at + self.options.election_timeout;
            self.begin_client_read(at, id, OWN);
        }
    }
}

impl Runtime for Driver {
    type Machine = Commands;

    fn start(&mut self, at: Time, setup: &Setup) -> Result<(), String> {
        let seed = match self.bug {
            Bug::ReusesSeed => setup.node.0.into(),
            _ => setup.seed,
        };
        let groups = Groups::new(at, setup.node, setup.host_options, seed);
        self.groups = Some(groups.map_err(|error| error.to_string())?);
        self.options = setup.replica_options;
        self.seed = setup.seed;
        self.faults = setup.disk_faults.clone();
        if self.bug != Bug::SetsHostsOnce || !self.has_lost_power {
            self.groups_mut().set_hosts(&setup.hosts);
        }
        for group in self.database.groups() {
            let restored = self.database.open(group)?;
            if self.bug != Bug::SkipsBlankStores || restored.identity.cluster != ClusterId::NONE {
                self.insert(at, restored)?;
            }
        }
        self.database.sync();
        Ok(())
    }

    fn groups(&self) -> &Groups<Commands> {
        self.groups.as_ref().expect("the host runs")
    }

    fn next_deadline(&self) -> Time {
        let groups = self.groups();
        if self.bug == Bug::SleepsWhileIdle {
            let deadlines = groups
                .ids()
                .filter_map(|id| groups.replica(id)?.next_deadline());
            return deadlines.min().unwrap_or(Time(u64::MAX));
        }
        groups.next_deadline()
    }

    fn handle(&mut self, at: Time, input: GroupsInput<Commands>) {
        match (self.bug, &input) {
            (Bug::DropsTicks, GroupsInput::Tick) => return,
            (Bug::PollsIdleGroups, GroupsInput::Tick) => self.poll(at),
            _ => {}
        }
        self.groups_mut().handle(at, input);
    }

    fn propose(&mut self, at: Time, id: ReplicaId, request: RequestId, command: Bytes) {
        self.replica(id).propose(at, request, &command);
    }

    fn begin_client_read(&mut self, at: Time, id: ReplicaId, request: RequestId) {
        if self.bug == Bug::LeaderReadsLocally && self.replica(id).status().role == RoleKind::Leader
        {
            let result = Ok(self
                .replica(id)
                .query_stale(at, &())
                .expect("the state is right")
                .reply);
            self.outputs
                .push_back(GroupsOutput::Replica(id, Output::Reply { request, result }));
        } else {
            self.replica(id).query(at, request, ());
        }
    }

    fn take_snapshot(&mut self, at: Time, id: ReplicaId, request: RequestId) {
        self.replica(id).snapshot(at, request);
    }

    fn step(&mut self, at: Time, out: &mut Out) -> bool {
        if let Some(output) = self.outputs.pop_front() {
            self.carry_out(at, output, out);
            return true;
        }
        let mut outputs = Vec::new();
        self.groups_mut().drain(&mut outputs);
        self.outputs = outputs.into();
        if self.outputs.is_empty() && !(self.written.is_empty() && self.created.is_empty()) {
            self.sync(at);
            return true;
        }
        !self.outputs.is_empty()
    }

    fn applied(&self, id: ReplicaId) -> Option<&[Bytes]> {
        let is_task = |output: &_| matches!(output, GroupsOutput::Task(owner, _) if *owner == id);
        if self.bug == Bug::IgnoresTasks || self.outputs.iter().any(is_task) {
            return None;
        }
        Some(&self.groups().replica(id)?.unchecked_machine().0)
    }

    fn lose_power(&mut self, pattern: u64) {
        self.database.lose_power(pattern);
        for folder in self.folders.values() {
            folder.lose_power(pattern);
        }
        *self = Self {
            database: std::mem::take(&mut self.database),
            folders: std::mem::take(&mut self.folders),
            has_lost_power: true,
            ..Self::new(self.bug)
        };
    }
}
