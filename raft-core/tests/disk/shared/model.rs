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
    Restored, SnapshotMark, SnapshotMeta, StorageId, Term, TermRuns,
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

/// The number of groups that get random tasks.
pub(super) const GROUPS: u64 = 5;

/// The contents of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Model {
    identity: Identity,
    hard_state: HardState,
    /// The position before the log, with the configuration in force there.
    base: SnapshotMeta,
    snapshot: Option<SnapshotMeta>,
    pub(super) log: Vec<Entry>,
}

impl Model {
    /// Returns a store without its entries.
    fn of(restored: &Restored) -> Self {
        let id = restored.terms.base();
        Self {
            identity: restored.identity,
            hard_state: restored.hard_state,
            base: SnapshotMeta {
                id,
                term: id.term,
                configured: restored.configured,
                configuration: restored.configuration.clone(),
            },
            snapshot: restored.snapshot.clone(),
            log: Vec::new(),
        }
    }

    fn last(&self) -> EntryId {
        self.log.last().map_or(self.base.id, |entry| entry.id)
    }

    /// Returns the last index that the snapshot covers.
    fn covered(&self) -> Index {
        self.snapshot
            .as_ref()
            .map_or(Index(0), |meta| meta.id.index)
    }

    /// Describes a snapshot that ends with the entry at this position in the log.
    fn meta_at(&self, position: usize) -> SnapshotMeta {
        let mut meta = self.base.clone();
        for entry in &self.log[..=position] {
            meta.id = entry.id;
            meta.term = entry.id.term;
            if let Payload::Configuration(configuration) = &entry.payload {
                meta.configured = entry.id;
                meta.configuration = configuration.clone();
            }
        }
        meta
    }

    fn configurations(&self) -> Vec<(Index, Arc<Configuration>)> {
        let configuration_of = |entry: &Entry| match &entry.payload {
            Payload::Configuration(configuration) => Some((entry.id.index, configuration.clone())),
            Payload::Noop | Payload::Command(_) => None,
        };
        self.log.iter().filter_map(configuration_of).collect()
    }

    /// Returns the entries that the snapshot does not contain.
    fn after_snapshot(&self) -> &[Entry] {
        let covered = self.covered();
        &self.log[self.log.partition_point(|entry| entry.id.index <= covered)..]
    }

    /// Returns whether a full log may have left this store: with the entries of one task, and the vote and the snapshot of the
    /// same or a later one. That snapshot may have replaced entries that had no space.
    fn is_mixture(&self, entries: &Self, head: &Self) -> bool {
        let vote = |model: &Self| (model.hard_state.term, model.hard_state.voted_for);
        let is_after = |entry: &&Entry| entry.id.index > head.covered();
        let follows_snapshot = |model: &Self| {
            let mut ids = model
                .log
                .iter()
                .map(|entry| entry.id)
                .chain([model.base.id]);
            head.snapshot
                .as_ref()
                .is_none_or(|meta| ids.any(|id| id == meta.id))
        };
        let has_entries = follows_snapshot(entries)
            && self
                .after_snapshot()
                .iter()
                .eq(entries.log.iter().filter(is_after));
        let is_replaced = self.log.is_empty() && head.snapshot != entries.snapshot;
        self.identity == entries.identity
            && vote(self) == vote(head)
            && self.snapshot == head.snapshot
            && self.hard_state.commit <= head.hard_state.commit.max(head.covered())
            && self.hard_state.commit <= self.last().index
            && (has_entries || is_replaced)
    }

    fn begin_term(&mut self) {
        self.hard_state.term.0 += 1;
        self.hard_state.voted_for = None;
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

/// Returns a member that no other task has.
fn member_of(task: u64) -> Member {
    Member {
        node: NodeId(1),
        store: StorageId(task.into()),
    }
}

fn configuration_of(task: u64) -> Arc<Configuration> {
    Arc::new(Configuration::of_voters([member_of(task)]))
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
    /// The groups that have been full, with the last task whose vote and snapshot were reported ahead of its entries.
    ahead: BTreeMap<u64, u64>,
    pub(super) asked: BTreeSet<u64>,
    /// The first entry of each group that could not be read at the start.
    pub(super) damaged: BTreeMap<u64, Index>,
    /// The result of the latest read of each group.
    pub(super) outcomes: BTreeMap<u64, LogReadOutcome>,
    /// The number of `Persisted`, `Opened` and `Deleted` events so far.
    pub(super) reports: u64,
    tasks: u64,
}

impl Host {
    pub(super) fn start(disk: &MemoryDisk, segments: u64) -> Result<Self, RecoveryError> {
        Self::start_with(disk, options(segments))
    }

    pub(super) fn start_with(
        disk: &MemoryDisk,
        options: SharedWalOptions,
    ) -> Result<Self, RecoveryError> {
        let (wal, all) = SharedWal::recover(disk.clone(), options)?;
        let tasks = wal.boot().0 << 32;
        let mut host = Self {
            wal,
            stores: BTreeMap::new(),
            history: BTreeMap::new(),
            changing: BTreeMap::new(),
            full: BTreeSet::new(),
            ahead: BTreeMap::new(),
            asked: BTreeSet::new(),
            damaged: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            reports: 0,
            tasks,
        };
        for restored in all {
            let group = restored.identity.group.0;
            host.stores.insert(group, Model::of(&restored));
            let log = host.read(group, restored.terms.last().index)?;
            assert!(
                log.iter()
                    .all(|entry| restored.terms.term(entry.id.index) == Some(entry.id.term))
            );
            let model = host.stores.get_mut(&group).unwrap();
            model.log = log;
            if !host.damaged.contains_key(&group) {
                let expected = model.configurations();
                assert_eq!(restored.configurations, expected, "group {group}");
            }
            host.history.insert(group, vec![(0, Some(model.clone()))]);
        }
        Ok(host)
    }

    pub(super) fn id(&self, group: u64) -> ReplicaId {
        let store = self.stores[&group].identity.member.store;
        ReplicaId {
            group: GroupId(group),
            store,
            boot: self.wal.boot(),
        }
    }

    /// Reads a log up to `to` or its first damaged entry.
    pub(super) fn read(&mut self, group: u64, to: Index) -> Result<Vec<Entry>, DiskError> {
        let mut log = Vec::new();
        let mut from = self.first_kept(group);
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

    /// Returns the first entry that the log must have. A full one may drop those in a snapshot.
    fn first_kept(&self, group: u64) -> Index {
        let model = &self.stores[&group];
        match self.ahead.contains_key(&group) {
            true => model.covered().next(),
            false => model.base.id.index.next(),
        }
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
        self.open_store(self.blank_store(group));
    }

    /// Opens a store that begins after a snapshot, as one from a backup does.
    fn restore(&mut self, group: u64) {
        let mut restored = self.blank_store(group);
        let meta = self.foreign_snapshot(Term(3), Index(20));
        restored.hard_state.term = meta.term;
        restored.terms = TermRuns::new(meta.id);
        restored.configured = meta.configured;
        restored.configuration = meta.configuration.clone();
        restored.snapshot = Some(meta);
        self.open_store(restored);
    }

    fn blank_store(&self, group: u64) -> Restored {
        let identity = Identity {
            group: GroupId(group),
            cluster: ClusterId(9),
            member: member_of(self.tasks),
        };
        Restored::new(identity, Configuration::default())
    }

    fn open_store(&mut self, restored: Restored) {
        let group = restored.identity.group.0;
        self.stores.insert(group, Model::of(&restored));
        self.changing.insert(group, self.tasks);
        self.push(self.id(group), SharedTask::Open(Box::new(restored)));
    }

    /// Describes a snapshot that was not taken from the log.
    fn foreign_snapshot(&self, term: Term, index: Index) -> SnapshotMeta {
        let id = EntryId { term, index };
        SnapshotMeta {
            id,
            term,
            configured: id,
            configuration: configuration_of(self.tasks),
        }
    }

    pub(super) fn delete(&mut self, group: u64) {
        let id = self.id(group);
        self.stores.remove(&group);
        self.changing.insert(group, self.tasks);
        self.push(id, SharedTask::Delete);
    }

    /// Pushes a write. As that of a node, it has the hard state and the identity only if they have changed.
    fn persist(&mut self, group: u64, mark: Option<SnapshotMark>, entries: Vec<Entry>) {
        let id = self.id(group);
        let model = &self.stores[&group];
        let (_, before) = self.history[&group].last().unwrap();
        let before = before.as_ref().unwrap();
        let persist = Persist {
            id: PersistId(self.tasks),
            store: id.store,
            boot: id.boot,
            hard_state: (model.hard_state != before.hard_state).then(|| model.hard_state.into()),
            snapshot: mark.map(Box::new),
            identity: (model.identity != before.identity).then(|| model.identity.into()),
            entries: entries.into(),
        };
        self.push(id, SharedTask::Persist(persist));
    }

    pub(super) fn vote(&mut self, group: u64) {
        let model = self.stores.get_mut(&group).unwrap();
        model.begin_term();
        model.hard_state.voted_for = Some(member_of(self.tasks));
        self.persist(group, None, Vec::new());
    }

    fn change_cluster(&mut self, group: u64) {
        self.stores.get_mut(&group).unwrap().identity.cluster.0 += 1;
        self.persist(group, None, Vec::new());
    }

    /// Appends commands, which replace up to `replaced` of the entries after the snapshot.
    pub(super) fn append(&mut self, group: u64, replaced: u64, count: u64, bytes: u64) {
        let mut command = self.tasks.to_le_bytes().to_vec();
        command.resize(8 + bytes as usize, group as u8);
        let command = Payload::Command(Bytes::from(command));
        let entries = self.extend(group, replaced, vec![command; count as usize]);
        self.persist(group, None, entries);
    }

    /// Appends entries of these kinds.
    pub(super) fn append_payloads(&mut self, group: u64, payloads: Vec<Payload>) {
        let entries = self.extend(group, 0, payloads);
        self.persist(group, None, entries);
    }

    /// Appends a no-op and a configuration, which replace entries as in [`Host::append`].
    pub(super) fn configure(&mut self, group: u64, replaced: u64) {
        let configuration = Payload::Configuration(configuration_of(self.tasks));
        let entries = self.extend(group, replaced, vec![Payload::Noop, configuration]);
        self.persist(group, None, entries);
    }

    /// Adds entries to the model, and returns them.
    fn extend(&mut self, group: u64, replaced: u64, payloads: Vec<Payload>) -> Vec<Entry> {
        let model = self.stores.get_mut(&group).unwrap();
        let replaced = replaced.min(model.last().index.0 - model.covered().0);
        model.log.truncate(model.log.len() - replaced as usize);
        if replaced > 0 || model.hard_state.term == Term(0) {
            model.begin_term();
        }
        let kept = model.log.len();
        for payload in payloads {
            let id = EntryId {
                term: model.hard_state.term,
                index: model.last().index.next(),
            };
            model.log.push(Entry { id, payload });
        }
        model.log[kept..].to_vec()
    }

    /// Takes a snapshot of all but `kept` entries, unless a later one exists. Returns its description.
    pub(super) fn take_snapshot(&mut self, group: u64, kept: usize) -> Option<SnapshotMeta> {
        let model = self.stores.get_mut(&group).unwrap();
        let meta = model.meta_at(model.log.len().checked_sub(kept + 1)?);
        if meta.id.index > model.covered() {
            model.snapshot = Some(meta.clone());
            model.hard_state.commit = meta.id.index;
            self.persist(group, Some(SnapshotMark::Taken(meta.clone())), Vec::new());
        }
        Some(meta)
    }

    /// Takes a snapshot, and compacts all but `kept` entries.
    pub(super) fn compact(&mut self, group: u64, kept: usize) {
        let Some(base) = self.take_snapshot(group, kept) else {
            return;
        };
        let log = CompactLog {
            base: base.id,
            configured: base.configured,
            configuration: base.configuration.clone(),
        };
        let model = self.stores.get_mut(&group).unwrap();
        model.log.drain(..model.log.len() - kept);
        model.base = base;
        self.push(self.id(group), SharedTask::Compact(log));
    }

    /// Installs a snapshot that is `ahead` of the present one. So many entries follow in the same write.
    pub(super) fn install(&mut self, group: u64, ahead: u64, following: u64) {
        self.stores.get_mut(&group).unwrap().begin_term();
        let model = &self.stores[&group];
        let meta = self.foreign_snapshot(model.hard_state.term, Index(model.covered().0 + ahead));
        let model = self.stores.get_mut(&group).unwrap();
        model.base = meta.clone();
        model.snapshot = Some(meta.clone());
        model.log.clear();
        let entries = self.extend(group, 0, vec![Payload::Noop; following as usize]);
        self.persist(group, Some(SnapshotMark::Installed(meta)), entries);
    }

    /// Returns whether a replica could write entries now.
    pub(super) fn takes_entries(&self, group: u64) -> bool {
        self.stores.contains_key(&group)
            && !self.changing.contains_key(&group)
            && !self.full.contains(&group)
    }

    /// Pushes a random task. Groups 0 and 1 are rarely used, so that their entries have to be copied.
    pub(super) fn act(&mut self, dice: &mut Dice) {
        let group = if dice.below(12) == 0 {
            dice.below(2)
        } else {
            2 + dice.below(GROUPS - 2)
        };
        if self.changing.contains_key(&group) {
            return;
        }
        if !self.stores.contains_key(&group) {
            return match dice.below(3) {
                0 => self.restore(group),
                _ => self.open(group),
            };
        }
        match dice.below(48) {
            0 => self.delete(group),
            1 => self.install(group, 1 + dice.below(6), dice.below(3)),
            2 => self.change_cluster(group),
            3 => drop(self.take_snapshot(group, dice.below(3) as usize)),
            4..7 => self.vote(group),
            7..14 => self.compact(group, dice.below(4) as usize),
            _ if self.full.contains(&group) => {}
            14 => self.append(group, 0, 1, SEGMENT),
            15..20 => self.append(group, 1 + dice.below(4), 1, dice.below(300)),
            20..26 => self.configure(group, dice.below(2) * dice.below(4)),
            _ => self.append(group, 0, 1 + dice.below(3), dice.below(300)),
        }
    }

    /// Syncs, and returns the result of a read.
    pub(super) fn sync(&mut self) -> Result<Option<LogReadOutcome>, DiskError> {
        let mut events = Vec::new();
        let result = self.wal.sync(&mut events);
        let read = self.take(events);
        result?;
        // No event reports a compaction, but it is durable with the next sync.
        if !self.wal.has_work() && !self.wal.is_full() {
            for history in self.history.values_mut() {
                history.drain(..history.len() - 1);
            }
        }
        Ok(read)
    }

    /// Does one step of background work. Returns whether there is more of it.
    pub(super) fn maintain(&mut self) -> Result<bool, DiskError> {
        let mut events = Vec::new();
        let more = self.wal.maintain(&mut events);
        self.take(events);
        more
    }

    /// Does one round of the driver. Returns whether there is more to do.
    pub(super) fn round(&mut self) -> Result<bool, DiskError> {
        self.sync()?;
        Ok(self.maintain()? || self.wal.has_work())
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
                    Input::PersistedAhead { id, .. } => {
                        self.reports += 1;
                        self.ahead.insert(replica.group.0, id.0);
                    }
                    Input::StorageFull => {
                        self.full.insert(replica.group.0);
                        self.ahead.entry(replica.group.0).or_default();
                    }
                    Input::StorageAvailable => assert!(self.full.remove(&replica.group.0)),
                    Input::LogRead { outcome, .. } => {
                        self.outcomes.insert(replica.group.0, outcome.clone());
                        read = Some(outcome);
                    }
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
        self.ahead.remove(&group);
    }

    fn acknowledge(&mut self, group: u64, task: u64) {
        self.reports += 1;
        self.history
            .get_mut(&group)
            .unwrap()
            .retain(|(at, _)| *at >= task);
    }

    /// Returns whether the latest task of a group is acknowledged.
    pub(super) fn is_durable(&self, group: u64) -> bool {
        self.history[&group].len() == 1
    }

    /// Checks that the running log returns the entries of a group, unless one of its tasks is still under way.
    pub(super) fn check_entries(&mut self, group: u64) -> Result<(), DiskError> {
        if self.stores.contains_key(&group) && self.is_durable(group) {
            let found = self.read(group, self.stores[&group].last().index)?;
            let is_kept = |entry: &&Entry| entry.id.index >= self.first_kept(group);
            let expected = self.stores[&group].log.iter().filter(is_kept);
            assert!(found.iter().eq(expected), "entries of group {group}");
        }
        Ok(())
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
            let ahead = self.ahead.get(group).copied();
            let is_reported = |task: u64| task >= ahead.unwrap_or(0);
            let is_whole = |(task, model): &(u64, Option<Model>)| {
                is_reported(*task) && model.as_ref() == found
            };
            let is_mixture = |found: &Model| {
                let stores = history
                    .iter()
                    .filter_map(|(task, model)| Some((*task, model.as_ref()?)));
                let mut heads = stores.clone().filter(|(task, _)| is_reported(*task));
                heads.any(|(later, head)| {
                    let mut earlier = stores.clone().filter(|(task, _)| *task <= later);
                    earlier.any(|(_, entries)| found.is_mixture(entries, head))
                })
            };
            let was_full = ahead.is_some() || self.wal.is_full();
            assert!(
                history.iter().any(is_whole) || (was_full && found.is_some_and(is_mixture)),
                "group {group}"
            );
        }
    }
}
