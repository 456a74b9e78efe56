//! Performing tasks, and holding back those without space.
//!
//! Invariant: the writes of one replica stay in order, and a replica that waits for space holds back no other.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::action::{CompactLog, Persist};
use crate::entry::Entry;
use crate::event::Input;
use crate::node::Restored;
use crate::snapshot::SnapshotMeta;
use crate::types::{Boot, Index, ReplicaId};
use crate::wal::disk::{Disk, DiskError, unless_full};
use crate::wal::segments::state::{Change, State};
use crate::wal::space::backlog::{Backlog, Step, Stored};
use crate::wal::space::room::Room;
use crate::wal::space::spare::full;

use super::format::{Image, Operation, Place, Write};
use super::store::Store;
use super::{SharedEvent, SharedTask, SharedWal};

/// The tasks of a replica that has received `StorageFull`.
#[derive(Debug)]
pub(super) enum Waiting {
    Backlog(Backlog),
    Deletion,
}

impl Waiting {
    fn push(&mut self, task: &SharedTask) {
        match (&mut *self, task) {
            (Self::Backlog(backlog), SharedTask::Persist(persist)) => backlog.push(persist.clone()),
            (Self::Backlog(backlog), SharedTask::Compact(log)) => backlog.compact(log.clone()),
            (Self::Backlog(_), SharedTask::Delete) => *self = Self::Deletion,
            (
                Self::Backlog(_),
                SharedTask::Open(_) | SharedTask::Read(_) | SharedTask::CanCompact(_),
            )
            | (Self::Deletion, _) => {}
        }
    }

    fn is_empty(&self) -> bool {
        matches!(self, Self::Backlog(backlog) if backlog.is_empty())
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
        if self.tasks.is_empty() {
            // The ring begins at its start again, which is more likely to be in the cache.
            self.tasks.clear();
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
        } else if let SharedTask::CanCompact(can_compact) = task {
            self.set_stuck(id, !can_compact);
        } else if let Some(waiting) = self.waiting.get_mut(&id) {
            waiting.push(task);
        } else if unless_full(self.perform(id, task))?.is_none() {
            self.report_full(id).push(task);
        }
        Ok(())
    }

    /// Performs the waiting tasks of a replica that have space.
    fn retry(&mut self, id: ReplicaId) -> Result<(), DiskError> {
        let waiting = self.waiting.remove(&id);
        let stored = self.store(id).map(|store| Stored {
            commit: store.state.hard_state.commit,
            last: store.terms.last().index,
        });
        let (Some(mut waiting), Some(stored)) = (waiting, stored) else {
            return Ok(());
        };
        let result = match &mut waiting {
            Waiting::Deletion => self.delete(id),
            Waiting::Backlog(backlog) => backlog.perform(stored, |step| match step {
                Step::Compact(log) => self.compact(id, log),
                Step::Write(persist, room) => self.persist(id, persist, room, persist.persisted()),
                Step::Ahead(head) => self.persist(id, head, Room::Urgent, head.persisted_ahead()),
            }),
        };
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
            Waiting::Backlog(Backlog::default())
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
        if self.files.is_closed {
            return;
        }
        let idle = self.waiting.iter().filter(|(_, tasks)| tasks.is_empty());
        let has_room = |id: &ReplicaId| {
            self.store(*id)
                .is_none_or(|store| self.is_within_limit(store, Room::Whole))
        };
        let released: Vec<ReplicaId> = idle.map(|(id, _)| *id).filter(has_room).collect();
        for id in released {
            self.waiting.remove(&id);
            self.notices
                .push(SharedEvent::Input(id, Input::StorageAvailable));
        }
    }

    fn perform(&mut self, id: ReplicaId, task: &SharedTask) -> Result<(), DiskError> {
        match task {
            SharedTask::Persist(persist) => {
                self.persist(id, persist, Room::of(persist), persist.persisted())
            }
            SharedTask::Compact(log) => self.compact(id, log),
            SharedTask::Delete => self.delete(id),
            SharedTask::Open(_) | SharedTask::Read(_) | SharedTask::CanCompact(_) => Ok(()),
        }
    }

    fn set_stuck(&mut self, id: ReplicaId, is_stuck: bool) {
        if self
            .store(id)
            .is_some_and(|store| store.is_stuck != is_stuck)
            && let Some(store) = self.stores.get_mut(id.group)
        {
            store.is_stuck = is_stuck;
            if is_stuck {
                self.files.retained_by_stuck += store.places.bytes;
            } else {
                self.files.retained_by_stuck -= store.places.bytes;
            }
        }
    }

    /// Returns whether a store may retain more. Its limit is what all together leave unused, so one that does not compact
    /// takes at most half.
    ///
    /// Twenty such stores would leave the others a twenty-first. So all that are known to be stuck share the limit of two.
    /// With that of one, two large states could refuse each other's commands during any slow call.
    #[inline]
    fn is_within_limit(&self, store: &Store, room: Room) -> bool {
        let bytes = if store.is_stuck {
            store.places.bytes.max(self.files.retained_by_stuck / 2)
        } else {
            store.places.bytes
        };
        match room {
            Room::Whole => bytes <= self.unretained(),
            // After a restart, nothing can be applied or compacted before a leader's first entry is committed.
            Room::Scarce | Room::Carried => bytes <= 2 * self.unretained(),
            Room::Urgent | Room::Last => true,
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
        let store = Store::new(image).filter(|_| self.stores.get(identity.group).is_none());
        match store {
            Some(store) if unless_full(self.record(&write, &[], Room::Whole))?.is_some() => {
                self.head.next_slot += 1;
                self.unmeasured += 1;
                let restored = Box::new(store.restored(self.head.boot));
                self.unsynced.push(SharedEvent::Opened(restored));
                self.stores.insert(identity.group, Box::new(store));
            }
            Some(_) | None => self.notices.push(SharedEvent::Refused(identity)),
        }
        Ok(())
    }

    /// Appends a write, of which `report` tells after the next sync.
    fn persist(
        &mut self,
        id: ReplicaId,
        persist: &Persist,
        room: Room,
        report: Input,
    ) -> Result<(), DiskError> {
        let Some(store) = self.store(id) else {
            return Ok(());
        };
        if !self.is_within_limit(store, room) {
            return Err(full());
        }
        let write = Write {
            slot: store.slot,
            hard_state: persist.hard_state.as_deref().copied(),
            operation: Change::of(persist).map(|change| Operation::Change(Box::new(change))),
            first: persist
                .entries
                .first()
                .map_or(Index(0), |entry| entry.id.index),
        };
        let place = self.record(&write, &persist.entries, room)?;
        self.files.stats.persists += 1;
        self.take_in(id, &write, &persist.entries, place, Some(report));
        Ok(())
    }

    fn compact(&mut self, id: ReplicaId, log: &CompactLog) -> Result<(), DiskError> {
        let store = self.store(id);
        let Some(store) = store.filter(|store| log.base.index > store.terms.base().index) else {
            return Ok(());
        };
        let change = Box::new(Change::compacted(log, 0));
        let write = Write::of(store.slot, Operation::Change(change));
        let place = self.record(&write, &[], Room::Urgent)?;
        self.take_in(id, &write, &[], place, None);
        Ok(())
    }

    fn delete(&mut self, id: ReplicaId) -> Result<(), DiskError> {
        let Some(store) = self.store(id) else {
            return Ok(());
        };
        self.record(&Write::of(store.slot, Operation::Delete), &[], Room::Last)?;
        if let Some(mut store) = self.stores.remove(id.group) {
            let before = store.places.bytes;
            store.places.truncate(Index(0), &mut self.usage);
            self.files.note_resized(&store, before);
        }
        self.cleaner.abandon(id, &mut self.usage);
        self.is_freed = true;
        self.unsynced.push(SharedEvent::Deleted(id));
        Ok(())
    }

    /// Updates a store for a record that was appended.
    #[inline]
    fn take_in(
        &mut self,
        id: ReplicaId,
        write: &Write,
        entries: &[Entry],
        place: Place,
        persisted: Option<Input>,
    ) {
        let unretained = self.unretained();
        let Some(store) = self.stores.get_mut(id.group) else {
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
            self.unmeasured += 1;
            store.places.trim(&store.terms, &mut self.usage);
        }
        self.files.note_resized(store, before);
        if store.places.bytes < before {
            (self.is_freed, store.is_asked) = (true, false);
        } else if store.is_large(unretained) && !store.is_asked {
            store.is_asked = true;
            self.notices.push(SharedEvent::MakeRoom(id));
        }
        let Some(persisted) = persisted else {
            return;
        };
        if matches!(persisted, Input::PersistedAhead { .. }) {
            return self.unsynced.push(SharedEvent::Input(id, persisted));
        }
        match self.unsynced.get_mut(store.persisted) {
            Some(SharedEvent::Input(other, earlier @ Input::Persisted { .. })) if *other == id => {
                *earlier = persisted;
            }
            Some(_) | None => {
                store.persisted = self.unsynced.len();
                self.unsynced.push(SharedEvent::Input(id, persisted));
            }
        }
    }
}
