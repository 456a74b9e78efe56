//! A runtime for many groups on one shared log, and its conformance test.
//!
//! `cargo run -p raft-sim --example own_host`
//!
//! The driver does one thing at a time. In production, give the log and the snapshots threads of their own, because pulses have
//! to go on while a disk blocks.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "outputs may be added; this driver needs only some"
)]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft_core::groups::{Groups, GroupsInput, GroupsOutput, ReplicaId, Roster};
use raft_core::replica::{Applied, Output, Replica, ReplicaOptions, Serde, StateMachine};
use raft_core::wal::{SharedEvent, SharedTask, SharedWal, SharedWalOptions, SnapshotStore};
use raft_core::{
    Action, Bytes, ClusterId, Configuration, Input, Options, RequestId, Restored, StorageId, Time,
};
use raft_sim::MemoryDisk;
use raft_sim::conformance::groups::{self, Out, Runtime, Setup};

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

/// The state of each group: a list of commands.
#[derive(Default)]
pub(crate) struct List(Vec<Bytes>);

impl StateMachine for List {
    type Command = Bytes;
    type Query = ();
    /// The length of the list, for a query.
    type Reply = Option<usize>;
    type Image = Serde<Vec<Vec<u8>>>;

    fn apply(&mut self, entry: Applied<Bytes>) -> Self::Reply {
        self.0.push(entry.command);
        None
    }

    fn query(&self, (): &()) -> Self::Reply {
        Some(self.0.len())
    }

    fn image(&self) -> Self::Image {
        Serde(self.0.iter().map(|command| command.to_vec()).collect())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0.into_iter().map(Bytes::from).collect();
    }

    fn encode_reply(reply: &Option<usize>) -> Option<Bytes> {
        Some(raft_core::replica::encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Option<usize>> {
        raft_core::replica::decode_reply(bytes)
    }
}

/// The folders of a host.
#[derive(Default)]
struct Folders {
    log: MemoryDisk,
    /// One for each store, so that a successor never finds the snapshots of a deleted replica.
    snapshots: BTreeMap<StorageId, MemoryDisk>,
    /// The hosts that this one knows. A real driver replaces a file atomically.
    roster: Roster,
}

struct Driver {
    groups: Groups<List>,
    options: Arc<Options>,
    /// The random number of this start, which the replicas share.
    seed: u128,
    log: SharedWal<MemoryDisk>,
    snapshots: BTreeMap<StorageId, SnapshotStore<MemoryDisk>>,
    outputs: VecDeque<GroupsOutput<List>>,
}

impl Driver {
    fn start(at: Time, setup: &Setup, folders: &mut Folders) -> Fallible<Self> {
        let mut options = SharedWalOptions::default();
        options.segment_bytes = 16 << 10;
        let (log, stores) = SharedWal::recover(folders.log.clone(), options)?;
        let mut driver = Self {
            groups: Groups::new(at, setup.node, setup.host_options, setup.seed)?,
            options: setup.replica_options.into(),
            seed: setup.seed,
            log,
            snapshots: BTreeMap::new(),
            outputs: VecDeque::new(),
        };
        driver.groups.restore_hosts(&folders.roster, &setup.hosts);
        for restored in stores {
            driver.insert(at, restored, folders)?;
        }
        // The log says which stores exist. A crash may have left the snapshots of a deleted one.
        folders
            .snapshots
            .retain(|store, _| driver.snapshots.contains_key(store));
        Ok(driver)
    }

    fn insert(&mut self, at: Time, restored: Restored, folders: &mut Folders) -> Fallible<()> {
        let store = restored.identity.member.store;
        let folder = folders.snapshots.entry(store).or_default();
        let mut snapshots = SnapshotStore::open(folder.clone())?;
        let options = ReplicaOptions {
            stored_verdict: snapshots.stored_verdict(store)?,
            ..self.options.clone().into()
        };
        self.snapshots.insert(store, snapshots);
        let replica = Replica::new(at, options, restored, List::default(), self.seed)?;
        self.groups.insert(at, replica)?;
        Ok(())
    }

    fn step(&mut self, at: Time, folders: &mut Folders, out: &mut Out) -> Fallible<bool> {
        if let Some(output) = self.outputs.pop_front() {
            self.carry_out(at, output, folders, out);
            self.log.write()?;
            return Ok(true);
        }
        // One sync covers the writes of all groups.
        let mut events = Vec::new();
        self.log.sync(&mut events)?;
        let has_more = self.log.maintain(&mut events)?;
        for event in events {
            self.report(at, event, folders)?;
        }
        let mut outputs = Vec::new();
        self.groups.drain(&mut outputs);
        self.outputs = outputs.into();
        Ok(has_more || self.log.has_work() || !self.outputs.is_empty())
    }

    fn carry_out(
        &mut self,
        at: Time,
        output: GroupsOutput<List>,
        folders: &mut Folders,
        out: &mut Out,
    ) {
        match output {
            GroupsOutput::Send(packet) => out.send(packet),
            GroupsOutput::Replica(id, Output::Action(action)) => match action {
                Action::Persist(write) => self.log.push(id, SharedTask::Persist(write)),
                Action::CompactLog(log) => self.log.push(id, SharedTask::Compact(log)),
                Action::ReadLog(read) => self.log.push(id, SharedTask::Read(read)),
                _ => {}
            },
            GroupsOutput::Replica(_, Output::Reply { request, result }) => match result {
                Ok(Some(length)) => out.answer(request, length),
                Ok(None) => out.acknowledge(request),
                Err(_) => {}
            },
            GroupsOutput::Snapshot(id, job) => {
                if let Some(store) = self.snapshots.get_mut(&id.store) {
                    self.groups
                        .handle(at, GroupsInput::SnapshotDone(id, job.run(store)));
                }
            }
            GroupsOutput::Replica(id, Output::CanCompact(can)) => {
                self.log.push(id, SharedTask::CanCompact(can));
            }
            GroupsOutput::CreateStore(identity) => {
                let id = ReplicaId {
                    group: identity.group,
                    store: identity.member.store,
                    boot: self.log.boot(),
                };
                let blank = Restored::new(identity, Configuration::default());
                self.log.push(id, SharedTask::Open(blank.into()));
            }
            GroupsOutput::DeleteStore(id) => self.log.push(id, SharedTask::Delete),
            GroupsOutput::RosterChanged => folders.roster = self.groups.roster().clone(),
            GroupsOutput::Done { request, result } => out.done(request, result),
            _ => {}
        }
    }

    fn report(&mut self, at: Time, event: SharedEvent, folders: &mut Folders) -> Fallible<()> {
        let input = match event {
            SharedEvent::Opened(restored) => return self.insert(at, *restored, folders),
            SharedEvent::Refused(identity) => GroupsInput::StoreRefused(identity),
            SharedEvent::Input(id, input) => GroupsInput::Replica(id, input),
            SharedEvent::Deleted(id) => {
                self.snapshots.remove(&id.store);
                folders.snapshots.remove(&id.store);
                GroupsInput::StoreDeleted(id)
            }
            // This log stays too small for `MakeRoom`.
            _ => return Ok(()),
        };
        self.groups.handle(at, input);
        Ok(())
    }
}

/// Connects the driver to the test.
#[derive(Default)]
pub(crate) struct Tested {
    folders: Folders,
    driver: Option<Driver>,
}

impl Tested {
    fn groups_mut(&mut self) -> &mut Groups<List> {
        &mut self.driver.as_mut().expect("the host runs").groups
    }

    fn replica(&mut self, id: ReplicaId) -> &mut Replica<List> {
        self.groups_mut().replica_mut(id).expect("the host has it")
    }
}

impl Runtime for Tested {
    type Machine = List;

    fn start(&mut self, at: Time, setup: &Setup) -> Result<(), String> {
        self.folders.log.set_faults(setup.disk_faults.clone());
        if self.folders.log.names().is_empty() {
            SharedWal::create(&mut self.folders.log, setup.node, ClusterId(1))
                .map_err(|error| error.to_string())?;
        }
        let driver = Driver::start(at, setup, &mut self.folders);
        self.driver = Some(driver.map_err(|error| error.to_string())?);
        Ok(())
    }

    fn groups(&self) -> &Groups<List> {
        &self.driver.as_ref().expect("the host runs").groups
    }

    fn handle(&mut self, at: Time, input: GroupsInput<List>) {
        self.groups_mut().handle(at, input);
    }

    fn propose(&mut self, at: Time, id: ReplicaId, request: RequestId, command: Bytes) {
        self.replica(id).propose(at, request, &command);
    }

    fn begin_client_read(&mut self, at: Time, id: ReplicaId, request: RequestId) {
        self.replica(id).query(at, request, ());
    }

    fn take_snapshot(&mut self, at: Time, id: ReplicaId, request: RequestId) {
        self.replica(id).snapshot(at, request);
    }

    fn step(&mut self, at: Time, out: &mut Out) -> bool {
        let driver = self.driver.as_mut().expect("the host runs");
        let stepped = driver.step(at, &mut self.folders, out);
        // After an error the contents of the log are unknown, so all replicas halt.
        stepped.unwrap_or_else(|_| {
            for id in driver.groups.ids().collect::<Vec<_>>() {
                let input = GroupsInput::Replica(id, Input::StorageFailed);
                driver.groups.handle(at, input);
            }
            true
        })
    }

    fn applied(&self, id: ReplicaId) -> Option<&[Bytes]> {
        Some(&self.groups().replica(id)?.machine().ok()?.0)
    }

    fn lose_power(&mut self, pattern: u64) {
        self.driver = None;
        self.folders.log.lose_power(pattern);
        for folder in self.folders.snapshots.values() {
            folder.lose_power(pattern);
        }
    }
}

fn main() {
    groups::check(0..20, |_| Tested::default());
    println!("20 runs without a mistake");
}
