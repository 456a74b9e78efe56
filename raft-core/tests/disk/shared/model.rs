//! A host that writes to a shared log, and a naive model of its stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_core::groups::ReplicaId;
use raft_core::wal::{
    DiskError, RecoveryError, SharedEvent, SharedTask, SharedWal, SharedWalOptions,
};
use raft_core::{
    Bytes, ClusterId, CompactLog, Configuration, Entry, EntryId, GroupId, HardState, Identity,
    Index, Input, LogReadOutcome, Member, NodeId, Payload, Persist, PersistId, ReadLog, ReadTicket,
    Restored, SnapshotMark, SnapshotMeta, StorageId, Term,
};
use raft_sim::MemoryDisk;

pub(super) const SEGMENT: u64 = 8 << 10;

/// A sequence of random numbers.
pub(super) struct Dice(pub(super) u64);

impl Dice {
    pub(super) const fn below(&mut self, limit: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

/// The contents of one store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Model {
    pub(super) store: u128,
    pub(super) term: u64,
    pub(super) base: EntryId,
    pub(super) snapshot: EntryId,
    pub(super) log: Vec<Entry>,
}

impl Model {
    fn last(&self) -> EntryId {
        self.log.last().map_or(self.base, |entry| entry.id)
    }
}

pub(super) fn new_disk() -> MemoryDisk {
    let mut disk = MemoryDisk::new();
    SharedWal::create(&mut disk, NodeId(1), ClusterId(7)).unwrap();
    disk
}

pub(super) fn options(segments: u64) -> SharedWalOptions {
    let mut options = SharedWalOptions::default();
    (options.segment_bytes, options.log_bytes_max) = (SEGMENT, segments * SEGMENT);
    options
}

fn meta(id: EntryId) -> SnapshotMeta {
    SnapshotMeta {
        id,
        term: id.term,
        configured: EntryId::ZERO,
        configuration: Arc::default(),
    }
}

pub(super) struct Host {
    pub(super) wal: SharedWal<MemoryDisk>,
    /// The stores after all tasks that were pushed.
    pub(super) stores: BTreeMap<u64, Model>,
    /// For each group, the latest acknowledged contents and all later ones, with the number of their task.
    history: BTreeMap<u64, Vec<(u64, Option<Model>)>>,
    /// Groups that wait for `Opened`, `Refused` or `Deleted`, with the number of that task.
    changing: BTreeMap<u64, u64>,
    pub(super) full: BTreeSet<u64>,
    pub(super) asked: BTreeSet<u64>,
    /// The first entry of each group that could not be read at the start.
    pub(super) damaged: BTreeMap<u64, Index>,
    tasks: u64,
}

impl Host {
    pub(super) fn start(disk: &MemoryDisk, segments: u64) -> Result<Self, RecoveryError> {
        let (wal, all) = SharedWal::recover(disk.clone(), options(segments))?;
        let tasks = wal.boot().0 << 32;
        let mut host = Self {
            wal,
            stores: BTreeMap::new(),
            history: BTreeMap::new(),
            changing: BTreeMap::new(),
            full: BTreeSet::new(),
            asked: BTreeSet::new(),
            damaged: BTreeMap::new(),
            tasks,
        };
        for restored in all {
            let group = restored.identity.group.0;
            let model = Model {
                store: restored.identity.member.store.0,
                term: restored.hard_state.term.0,
                base: restored.terms.base(),
                snapshot: restored.snapshot.map_or(EntryId::ZERO, |meta| meta.id),
                log: Vec::new(),
            };
            host.stores.insert(group, model);
            let log = host.read(group, restored.terms.last().index)?;
            assert!(
                log.iter()
                    .all(|it| restored.terms.term(it.id.index) == Some(it.id.term))
            );
            host.stores.get_mut(&group).unwrap().log = log;
            host.history
                .insert(group, vec![(0, host.stores.get(&group).cloned())]);
        }
        Ok(host)
    }

    pub(super) fn id(&self, group: u64) -> ReplicaId {
        let store = StorageId(self.stores[&group].store);
        ReplicaId {
            group: GroupId(group),
            store,
            boot: self.wal.boot(),
        }
    }

    /// Reads a log up to `to` or its first damaged entry.
    pub(super) fn read(&mut self, group: u64, to: Index) -> Result<Vec<Entry>, DiskError> {
        let (mut log, mut from) = (Vec::new(), self.stores[&group].base.index.next());
        while from <= to {
            let request = ReadLog {
                ticket: ReadTicket(1),
                from,
                to,
                bytes_max: 1_500,
            };
            self.wal.push(self.id(group), SharedTask::Read(request));
            let Some(LogReadOutcome::Entries(entries)) = self.sync()? else {
                self.damaged.insert(group, from);
                break;
            };
            from = entries.last().unwrap().id.index.next();
            log.extend(entries);
        }
        Ok(log)
    }

    fn push(&mut self, id: ReplicaId, task: SharedTask) {
        let history = self
            .history
            .entry(id.group.0)
            .or_insert_with(|| vec![(0, None)]);
        history.push((self.tasks, self.stores.get(&id.group.0).cloned()));
        self.tasks += 1;
        self.wal.push(id, task);
    }

    pub(super) fn open(&mut self, group: u64) {
        let store = u128::from(self.tasks);
        self.stores.insert(
            group,
            Model {
                store,
                ..Model::default()
            },
        );
        let member = Member {
            node: NodeId(1),
            store: StorageId(store),
        };
        let identity = Identity {
            group: GroupId(group),
            cluster: ClusterId(9),
            member,
        };
        self.changing.insert(group, self.tasks);
        let restored = Restored::new(identity, Configuration::default());
        self.push(self.id(group), SharedTask::Open(Box::new(restored)));
    }

    pub(super) fn delete(&mut self, group: u64) {
        let id = self.id(group);
        self.stores.remove(&group);
        self.changing.insert(group, self.tasks);
        self.push(id, SharedTask::Delete);
    }

    fn persist(&mut self, group: u64, mark: Option<SnapshotMark>, entries: Vec<Entry>) {
        let (id, term) = (self.id(group), Term(self.stores[&group].term));
        let persist = Persist {
            id: PersistId(self.tasks),
            store: id.store,
            boot: id.boot,
            hard_state: Some(Box::new(HardState {
                term,
                ..HardState::default()
            })),
            snapshot: mark.map(Box::new),
            identity: None,
            entries: entries.into(),
        };
        self.push(id, SharedTask::Persist(persist));
    }

    pub(super) fn vote(&mut self, group: u64) {
        self.stores.get_mut(&group).unwrap().term += 1;
        self.persist(group, None, Vec::new());
    }

    /// Appends entries, which replace up to `replaced` of those after the snapshot.
    pub(super) fn append(&mut self, group: u64, replaced: u64, count: u64, bytes: u64) {
        let model = self.stores.get_mut(&group).unwrap();
        let replaced = replaced.min(model.last().index.0 - model.snapshot.index.0);
        model.log.truncate(model.log.len() - replaced as usize);
        model.term += u64::from(replaced > 0 || model.term == 0);
        let entry = |index| {
            let mut command = self.tasks.to_le_bytes().to_vec();
            command.resize(8 + bytes as usize, group as u8);
            let id = EntryId {
                term: Term(model.term),
                index: Index(index),
            };
            Entry {
                id,
                payload: Payload::Command(Bytes::from(command)),
            }
        };
        let first = model.last().index.0 + 1;
        let entries: Vec<Entry> = (first..first + count).map(entry).collect();
        model.log.extend(entries.clone());
        self.persist(group, None, entries);
    }

    /// Takes a snapshot, and compacts all but `kept` entries.
    pub(super) fn compact(&mut self, group: u64, kept: usize) {
        let model = self.stores.get_mut(&group).unwrap();
        let Some(position) = model.log.len().checked_sub(kept + 1) else {
            return;
        };
        let base = model.log[position].id;
        if base.index > model.snapshot.index {
            model.snapshot = base;
            self.persist(group, Some(SnapshotMark::Taken(meta(base))), Vec::new());
        }
        let model = self.stores.get_mut(&group).unwrap();
        model.base = base;
        model.log.drain(..=position);
        let log = CompactLog {
            base,
            configured: EntryId::ZERO,
            configuration: Arc::default(),
        };
        self.push(self.id(group), SharedTask::Compact(log));
    }

    fn install(&mut self, group: u64, ahead: u64) {
        let model = self.stores.get_mut(&group).unwrap();
        model.term += 1;
        let id = EntryId {
            term: Term(model.term),
            index: Index(model.snapshot.index.0 + ahead),
        };
        (model.base, model.snapshot, model.log) = (id, id, Vec::new());
        self.persist(group, Some(SnapshotMark::Installed(meta(id))), Vec::new());
    }

    /// Pushes a random task. Groups 0 and 1 are rarely used, so that their entries have to be copied.
    pub(super) fn act(&mut self, dice: &mut Dice) {
        let group = if dice.below(12) == 0 {
            dice.below(2)
        } else {
            2 + dice.below(3)
        };
        if self.changing.contains_key(&group) {
            return;
        }
        if !self.stores.contains_key(&group) {
            return self.open(group);
        }
        match dice.below(40) {
            0 => self.delete(group),
            1 => self.install(group, 1 + dice.below(6)),
            2..5 => self.vote(group),
            5..12 => self.compact(group, dice.below(3) as usize),
            _ if self.full.contains(&group) => {}
            12 => self.append(group, 0, 1, SEGMENT),
            13..18 => self.append(group, 1 + dice.below(4), 1, dice.below(300)),
            _ => self.append(group, 0, 1 + dice.below(3), dice.below(300)),
        }
    }

    /// Syncs, and returns the result of a read.
    fn sync(&mut self) -> Result<Option<LogReadOutcome>, DiskError> {
        let mut events = Vec::new();
        let result = self.wal.sync(&mut events);
        let read = self.take(events);
        result.map(|()| read)
    }

    /// Does one round of the driver. Returns whether there is more to do.
    pub(super) fn round(&mut self) -> Result<bool, DiskError> {
        self.sync()?;
        let mut events = Vec::new();
        let more = self.wal.maintain(&mut events)?;
        self.take(events);
        Ok(more || self.wal.has_work())
    }

    pub(super) fn settle(&mut self) {
        assert!(
            (0..1_000).any(|_| !self.round().unwrap()),
            "the log comes to rest"
        );
    }

    fn take(&mut self, events: Vec<SharedEvent>) -> Option<LogReadOutcome> {
        let mut read = None;
        for event in events {
            match event {
                SharedEvent::Opened(restored) => self.changed(restored.identity.group.0),
                SharedEvent::Deleted(id) => self.changed(id.group.0),
                SharedEvent::Refused(identity) => {
                    self.changing.remove(&identity.group.0);
                    self.stores.remove(&identity.group.0);
                    self.history.remove(&identity.group.0);
                }
                SharedEvent::MakeRoom(id) => drop(self.asked.insert(id.group.0)),
                SharedEvent::Input(replica, input) => match input {
                    Input::Persisted { id, .. } => self.acknowledge(replica.group.0, id.0),
                    Input::StorageFull => drop(self.full.insert(replica.group.0)),
                    Input::StorageAvailable => assert!(self.full.remove(&replica.group.0)),
                    Input::LogRead { outcome, .. } => read = Some(outcome),
                    other => panic!("{other:?}"),
                },
                other => panic!("{other:?}"),
            }
        }
        read
    }

    fn changed(&mut self, group: u64) {
        let task = self.changing.remove(&group).unwrap();
        self.acknowledge(group, task);
        self.full.remove(&group);
    }

    fn acknowledge(&mut self, group: u64, task: u64) {
        self.history
            .get_mut(&group)
            .unwrap()
            .retain(|(at, _)| *at >= task);
    }

    /// Returns whether the latest task of a group is acknowledged.
    pub(super) fn is_durable(&self, group: u64) -> bool {
        self.history[&group].len() == 1
    }

    /// Checks that each store of the next start is as it was acknowledged, or as a later task left it.
    pub(super) fn check(&self, next: &Self) {
        assert_eq!(next.damaged, BTreeMap::new());
        assert!(
            next.stores
                .keys()
                .all(|group| self.history.contains_key(group))
        );
        for (group, history) in &self.history {
            let found = next.stores.get(group);
            assert!(
                history.iter().any(|(_, it)| it.as_ref() == found),
                "group {group}"
            );
        }
    }
}
