//! Performing tasks, and holding back those without space.
//!
//! Invariant: the writes of one replica stay in order, and a replica that waits for space holds back no other.

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::action::{CompactLog, Persist};
use crate::entry::{Entry, Payload};
use crate::event::Input;
use crate::node::Restored;
use crate::snapshot::SnapshotMeta;
use crate::types::{Boot, Index, ReplicaId};
use crate::wal::spare::Room;
use crate::wal::state::{Change, State};
use crate::wal::{Disk, DiskError};

use super::files::{Need, full};
use super::format::{Image, Operation, Place, Write, encode_start};
use super::store::Store;
use super::{SharedEvent, SharedTask, SharedWal, unless_full};

/// The tasks of a replica that has received `StorageFull`.
pub(super) type Waiting = VecDeque<SharedTask>;

impl SharedTask {
    /// Returns whether the task writes commands. The first entry of a leader is none, and must not wait for a compaction:
    /// after a restart, nothing can be applied or compacted before that entry is committed.
    fn has_commands(&self) -> bool {
        let is_command = |entry: &Entry| matches!(entry.payload, Payload::Command(_));
        matches!(self, Self::Persist(persist) if persist.entries.iter().any(is_command))
    }

    /// Returns whether the task frees space or cannot wait for it.
    fn is_urgent(&self) -> bool {
        match self {
            Self::Persist(persist) => Room::of(persist) == Room::Scarce,
            Self::Compact(_) | Self::Delete => true,
            Self::Open(_) | Self::Read(_) => false,
        }
    }
}

impl<D: Disk> SharedWal<D> {
    /// Appends the records of all tasks that have space.
    pub(super) fn perform_all(&mut self) -> Result<(), DiskError> {
        let (mut held, mut holders) = (Vec::new(), BTreeSet::new());
        let mut result = Ok(());
        while let Some((id, task)) = self.tasks.pop_front() {
            // While entries wait for cleaning, the other tasks of their replicas stay behind them.
            let has_entries = matches!(&task, SharedTask::Persist(it) if !it.entries.is_empty());
            if (has_entries && self.is_throttled()) || holders.contains(&id.group) {
                holders.insert(id.group);
                held.push((id, task));
            } else if let Err(error) = self.accept(id, &task) {
                held.push((id, task));
                result = Err(error);
                break;
            }
        }
        held.into_iter()
            .rev()
            .for_each(|task| self.tasks.push_front(task));
        result?;
        self.is_freed = false;
        let waiting: Vec<ReplicaId> = self.waiting.keys().copied().collect();
        waiting.into_iter().try_for_each(|id| self.retry(id))
    }

    /// Performs a new task, or lets it wait.
    fn accept(&mut self, id: ReplicaId, task: &SharedTask) -> Result<(), DiskError> {
        if let SharedTask::Open(restored) = task {
            return self.open(restored);
        }
        if let SharedTask::Read(request) = task {
            self.reads.push_back((id, *request));
        } else if let Some(waiting) = self.waiting.get_mut(&id) {
            if matches!(task, SharedTask::Delete) {
                waiting.clear();
            }
            if !matches!(waiting.front(), Some(SharedTask::Delete)) {
                waiting.push_back(task.clone());
            }
        } else if unless_full(self.perform(id, task, task.is_urgent()))?.is_none() {
            self.report_full(id).push_back(task.clone());
        }
        Ok(())
    }

    /// Performs the waiting tasks of a replica. Entries may take the last space if an urgent task waits behind them.
    fn retry(&mut self, id: ReplicaId) -> Result<(), DiskError> {
        let mut waiting = self.waiting.remove(&id).unwrap_or_default();
        let mut urgent = waiting
            .iter()
            .rposition(SharedTask::is_urgent)
            .map_or(0, |last| last + 1);
        let mut result = Ok(());
        while let Some(task) = waiting.front() {
            result = self.perform(id, task, urgent > 0);
            if result.is_err() {
                break;
            }
            waiting.pop_front();
            urgent = urgent.saturating_sub(1);
        }
        if self.store(id).is_some() {
            self.waiting.insert(id, waiting);
        }
        unless_full(result).map(drop)
    }

    fn report_full(&mut self, id: ReplicaId) -> &mut Waiting {
        self.waiting.entry(id).or_insert_with(|| {
            self.notices
                .push(SharedEvent::Input(id, Input::StorageFull));
            self.cleaner.wants_room = true;
            Waiting::new()
        })
    }

    /// Tells the replicas whose writes could not be synced that the disk is full.
    pub(super) fn report_stall(&mut self) {
        for position in 0..self.unsynced.len() {
            if let SharedEvent::Input(id, _) = self.unsynced[position]
                && self.store(id).is_some()
            {
                self.report_full(id);
            }
        }
    }

    /// Releases the replicas whose waiting tasks are all durable, and whose next entries would not wait again.
    pub(super) fn report_available(&mut self) {
        let idle = self.waiting.iter().filter(|(_, tasks)| tasks.is_empty());
        let has_room = |id: &ReplicaId| {
            self.store(*id)
                .is_none_or(|store| store.places.bytes <= self.unretained())
        };
        let released: Vec<ReplicaId> = idle.map(|(id, _)| *id).filter(has_room).collect();
        for id in released {
            self.waiting.remove(&id);
            self.notices
                .push(SharedEvent::Input(id, Input::StorageAvailable));
        }
    }

    fn perform(
        &mut self,
        id: ReplicaId,
        task: &SharedTask,
        is_urgent: bool,
    ) -> Result<(), DiskError> {
        let Some(store) = self.store(id) else {
            return Ok(());
        };
        // The limit of a replica is what all together leave unused, so those that cannot compact never take it all.
        if !is_urgent && task.has_commands() && store.places.bytes > self.unretained() {
            return Err(full());
        }
        let (slot, base) = (store.slot, store.terms.base().index);
        let need = if is_urgent {
            Need::Urgent
        } else {
            Need::Ordinary
        };
        match task {
            SharedTask::Persist(persist) => self.persist(id, slot, persist, need),
            SharedTask::Compact(log) if log.base.index > base => self.compact(id, slot, log),
            SharedTask::Delete => self.delete(id, slot),
            SharedTask::Compact(_) | SharedTask::Open(_) | SharedTask::Read(_) => Ok(()),
        }
    }

    fn open(&mut self, restored: &Restored) -> Result<(), DiskError> {
        let (identity, base) = (restored.identity, restored.terms.base());
        assert!(
            restored.terms.last().index == base.index,
            "a new store has no entries"
        );
        let slot = self.head.next_slot;
        let state = State {
            boot: Boot(0),
            hard_state: restored.hard_state,
            base: SnapshotMeta {
                id: base,
                term: base.term,
                configured: restored.configured,
                configuration: restored.configuration.clone(),
            },
            snapshot: restored.snapshot.clone(),
            oldest: 0,
        };
        let image = Image {
            slot,
            identity,
            state,
            runs: Vec::new(),
            last: base.index,
            configurations: Vec::new(),
        };
        let write = Write::of(slot, Operation::Open(Box::new(image.clone())));
        let store = Store::new(image).filter(|_| !self.stores.contains_key(&identity.group));
        match store {
            Some(store) if unless_full(self.record(&write, &[], Need::Ordinary))?.is_some() => {
                self.head.next_slot += 1;
                let restored = Box::new(store.restored(self.head.boot));
                self.unsynced.push(SharedEvent::Opened(restored));
                self.stores.insert(identity.group, Box::new(store));
            }
            Some(_) | None => self.notices.push(SharedEvent::Refused(identity)),
        }
        Ok(())
    }

    fn persist(
        &mut self,
        id: ReplicaId,
        slot: u64,
        persist: &Persist,
        need: Need,
    ) -> Result<(), DiskError> {
        let write = Write {
            slot,
            hard_state: persist.hard_state.as_deref().copied(),
            operation: Change::of(persist).map(|change| Operation::Change(Box::new(change))),
            first: persist
                .entries
                .first()
                .map_or(Index(0), |entry| entry.id.index),
        };
        let place = self.record(&write, &persist.entries, need)?;
        self.files.stats.persists += 1;
        let persisted = Input::Persisted {
            store: persist.store,
            boot: persist.boot,
            id: persist.id,
        };
        self.take_in(id, &write, &persist.entries, place, Some(persisted));
        Ok(())
    }

    fn compact(&mut self, id: ReplicaId, slot: u64, log: &CompactLog) -> Result<(), DiskError> {
        let write = Write::of(slot, Operation::Change(Box::new(Change::compacted(log, 0))));
        let place = self.record(&write, &[], Need::Urgent)?;
        self.take_in(id, &write, &[], place, None);
        Ok(())
    }

    fn delete(&mut self, id: ReplicaId, slot: u64) -> Result<(), DiskError> {
        self.record(&Write::of(slot, Operation::Delete), &[], Need::Urgent)?;
        if let Some(mut store) = self.stores.remove(&id.group) {
            self.retained -= store.places.bytes;
            store.places.truncate(Index(0), &mut self.usage);
        }
        self.cleaner.abandon(id, &mut self.usage);
        self.is_freed = true;
        self.unsynced.push(SharedEvent::Deleted(id));
        Ok(())
    }

    /// Updates a store for a record that was appended.
    fn take_in(
        &mut self,
        id: ReplicaId,
        write: &Write,
        entries: &[Entry],
        place: Place,
        persisted: Option<Input>,
    ) {
        let unretained = self.unretained();
        let Some(store) = self.stores.get_mut(&id.group) else {
            unreachable!("only a store that exists is written to");
        };
        assert!(
            store.follow(write, entries),
            "a task fits its store: push the tasks of a replica in order"
        );
        let before = store.places.bytes;
        if !entries.is_empty() {
            store.places.push(place, &mut self.usage);
            self.cleaner.rewind(id, place.first);
        }
        if write.operation.is_some() {
            store.places.trim(&store.terms, &mut self.usage);
        }
        self.retained = self.retained - before + store.places.bytes;
        if store.places.bytes < before {
            (self.is_freed, store.is_asked) = (true, false);
        } else if store.is_large(unretained) && !store.is_asked {
            store.is_asked = true;
            self.notices.push(SharedEvent::MakeRoom(id));
        }
        let Some(persisted) = persisted else {
            return;
        };
        match self.unsynced.get_mut(store.persisted) {
            Some(SharedEvent::Input(other, earlier)) if *other == id => *earlier = persisted,
            Some(_) | None => {
                store.persisted = self.unsynced.len();
                self.unsynced.push(SharedEvent::Input(id, persisted));
            }
        }
    }

    /// Appends one record, in a new segment if it does not fit into the current one.
    pub(super) fn record(
        &mut self,
        write: &Write,
        entries: &[Entry],
        need: Need,
    ) -> Result<Place, DiskError> {
        if self.files.is_stalled {
            return Err(full());
        }
        loop {
            let room = match self.files.append(write, entries, need) {
                Ok(place) => return Ok(place),
                // Only `maintain` looks for space again, so that waiting entries cost little.
                Err(_) if self.files.is_starved && need == Need::Ordinary => return Err(full()),
                Err(room) => room,
            };
            let start = encode_start(self.head, self.stores.values().map(|store| store.image()));
            self.files.rotate(start, room, need)?;
            self.cleaner.wants_room = true;
            // One batch of tasks may fill many segments, so the bound on the space cannot wait for `maintain`.
            if self.files.bytes > self.options.log_bytes_max {
                self.remove_unneeded()?;
                self.plan();
            }
        }
    }
}
