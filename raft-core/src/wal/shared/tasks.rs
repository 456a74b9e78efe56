//! Performing tasks, and holding back those without space.
//!
//! A replica whose task has no space gets `StorageFull`. That task and its later ones wait in a [`Backlog`], which is tried again
//! in every round. Once it is empty and commands have space, the replica gets `StorageAvailable`.
//!
//! A task has no space if the disk has none for it, or if its store retains too many entries. Both are `DiskError::Full` here,
//! and both depend on its class, [`Room`]. `Whole` is the lowest, for commands. `Carried` is for commands that hold up a later
//! urgent entry. `Urgent` is for votes and compactions, and `Last` for deletions. A round is one `sync` and one `maintain`.
//!
//! Invariant: the writes of one replica stay in order, and a replica that waits for space holds back no other.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::action::{CompactLog, Persist};
use crate::entry::Entry;
use crate::event::Input;
use crate::node::Restored;
use crate::primitives::{Boot, Index, ReplicaId};
use crate::snapshot::SnapshotMeta;
use crate::wal::disk::{Disk, DiskError, unless_full};
use crate::wal::segments::state::{Change, State};
use crate::wal::space::backlog::{Backlog, Step, Stored};
use crate::wal::space::room::Room;
use crate::wal::space::spare::full;

use super::format::{Image, Operation, Place, Slot, UNUSED_SEGMENT, Write};
use super::prefetch::PREFETCHED_TASKS;
use super::reading::QueuedRead;
use super::store::Store;
use super::{SharedEvent, SharedTask, SharedWal};

/// A task that was pushed and has not been looked at.
pub(super) struct QueuedTask {
    pub(super) id: ReplicaId,
    pub(super) task: SharedTask,
}

/// The tasks of a replica that has received `StorageFull`.
#[derive(Debug)]
pub(super) enum Waiting {
    /// Writes and compactions. It is empty if the replica only waits for `StorageAvailable`.
    Backlog(Backlog),
    /// The deletion of the store, which makes all other tasks pointless.
    Deletion,
}

impl Waiting {
    /// Adds a task that has to wait for space.
    fn push(&mut self, task: &SharedTask) {
        let Self::Backlog(backlog) = self else {
            // Tasks after a deletion are ignored.
            return;
        };
        match task {
            SharedTask::Persist(persist) => backlog.push(persist.clone()),
            SharedTask::Compact(log) => backlog.compact(log.clone()),
            SharedTask::Delete => *self = Self::Deletion,
            // These never wait for space.
            SharedTask::Open(_) | SharedTask::Read(_) | SharedTask::CanCompact(_) => {}
        }
    }

    /// Returns whether no task is left.
    fn is_empty(&self) -> bool {
        match self {
            Self::Backlog(backlog) => backlog.is_empty(),
            Self::Deletion => false,
        }
    }
}

impl<D: Disk> SharedWal<D> {
    /// Appends the records of all tasks that have space: first of the new tasks, then of those that wait for space.
    ///
    /// Each `write` and each `sync` begins with it.
    pub(super) fn perform_all(&mut self) -> Result<(), DiskError> {
        self.accept_queued()?;

        // The attempts below use all space that was freed so far.
        self.is_freed = false;
        let waiting: Vec<ReplicaId> = self.waiting.keys().copied().collect();
        for id in waiting {
            self.retry(id)?;
        }
        Ok(())
    }

    /// Accepts the queued tasks in order. Those that wait for cleaning stay queued. So do a task that fails and all later ones.
    ///
    /// Waiting for cleaning is not waiting for space: the replica is not told, and its writes only take longer.
    #[inline]
    fn accept_queued(&mut self) -> Result<(), DiskError> {
        let mut held = Vec::new();
        let mut held_groups = BTreeSet::new();
        let mut result = Ok(());

        for position in 0..self.tasks.len() {
            if position % PREFETCHED_TASKS == 0 {
                self.prefetch_tasks();
            }
            let Some(queued) = self.tasks.pop_front() else {
                unreachable!("only this loop removes tasks");
            };
            let QueuedTask { id, task } = &queued;
            let has_entries =
                matches!(task, SharedTask::Persist(persist) if !persist.entries.is_empty());
            // While entries wait for cleaning, the other tasks of their replicas stay behind them.
            if (has_entries && self.is_throttled()) || held_groups.contains(&id.group) {
                held_groups.insert(id.group);
                held.push(queued);
            } else if let Err(error) = self.accept(*id, task) {
                held.push(queued);
                result = Err(error);
                break;
            }
        }

        if self.tasks.is_empty() {
            // This makes the ring buffer begin at its start again, which is more likely to be in the cache.
            self.tasks.clear();
        }
        for queued in held.into_iter().rev() {
            self.tasks.push_front(queued);
        }
        result
    }

    /// Performs a new task, or lets it wait for space. A read is only queued, and answered after the next sync.
    fn accept(&mut self, id: ReplicaId, task: &SharedTask) -> Result<(), DiskError> {
        match task {
            SharedTask::Open(restored) => self.open(restored)?,
            &SharedTask::Read(request) => self.reads.push_back(QueuedRead { id, request }),
            &SharedTask::CanCompact(can_compact) => self.note_can_compact(id, can_compact),
            SharedTask::Persist(_) | SharedTask::Compact(_) | SharedTask::Delete => {
                if let Some(waiting) = self.waiting.get_mut(&id) {
                    // The task must not pass the earlier ones of its replica.
                    waiting.push(task);
                } else if unless_full(self.perform(id, task))?.is_none() {
                    self.begin_waiting(id).push(task);
                }
            }
        }
        Ok(())
    }

    /// Appends the record of a write, a compaction or a deletion. Returns [`DiskError::Full`] if it has no space.
    fn perform(&mut self, id: ReplicaId, task: &SharedTask) -> Result<(), DiskError> {
        match task {
            SharedTask::Persist(persist) => {
                self.persist(id, persist, Room::of(persist), persist.persisted())
            }
            SharedTask::Compact(log) => self.compact(id, log),
            SharedTask::Delete => self.delete(id),
            // `accept` has handled these.
            SharedTask::Open(_) | SharedTask::Read(_) | SharedTask::CanCompact(_) => Ok(()),
        }
    }

    /// Performs the waiting tasks of a replica that have space. A full disk is no error: the others go on waiting.
    fn retry(&mut self, id: ReplicaId) -> Result<(), DiskError> {
        // The tasks are taken out of the map, because performing them needs the whole log.
        let Some(mut waiting) = self.waiting.remove(&id) else {
            return Ok(());
        };
        let Some(store) = self.store(id) else {
            return Ok(());
        };
        let stored = Stored {
            commit: store.state.hard_state.commit,
            last: store.terms.last().index,
        };

        let result = match &mut waiting {
            Waiting::Deletion => self.delete(id),
            Waiting::Backlog(backlog) => backlog.perform(stored, |step| match step {
                Step::Compact(log) => self.compact(id, log),
                Step::Write(persist, room) => self.persist(id, persist, room, persist.persisted()),
                // The latest hard state and snapshot mark pass the commands that still wait.
                Step::Ahead(head) => self.persist(id, head, Room::Urgent, head.persisted_ahead()),
            }),
        };

        // Even an empty backlog goes back, unless the store is deleted: the replica still has to be told of the space.
        if self.store(id).is_some() {
            self.waiting.insert(id, waiting);
        }
        unless_full(result)?;
        Ok(())
    }

    /// Reports `StorageFull` to a replica and begins its backlog, unless it waits already. Returns its waiting tasks.
    fn begin_waiting(&mut self, id: ReplicaId) -> &mut Waiting {
        self.waiting.entry(id).or_insert_with(|| {
            self.notices
                .push(SharedEvent::Input(id, Input::StorageFull));
            // Compactions are the way to new space.
            self.cleaner.wants_room = true;
            Waiting::Backlog(Backlog::default())
        })
    }

    /// Tells the replicas whose writes could not be synced that the disk is full.
    ///
    /// Their records stay in the buffer for the next sync, so their backlogs begin empty.
    pub(super) fn report_stall(&mut self) {
        for position in 0..self.unsynced.len() {
            if let SharedEvent::Input(id, _) = self.unsynced[position]
                && self.store(id).is_some()
            {
                self.begin_waiting(id);
            }
        }
    }

    /// Reports `StorageAvailable` to the replicas whose waiting tasks are all durable, and whose next commands would not wait
    /// again. It is called after a successful sync.
    pub(super) fn report_available(&mut self) {
        if self.files.is_closed_to_commands() {
            return;
        }

        let mut released = Vec::new();
        for (&id, waiting) in &self.waiting {
            if waiting.is_empty() && self.may_retain_commands(id) {
                released.push(id);
            }
        }
        for id in released {
            self.waiting.remove(&id);
            self.notices
                .push(SharedEvent::Input(id, Input::StorageAvailable));
        }
    }

    /// Returns false if the store of a replica retains too much for further commands.
    fn may_retain_commands(&self, id: ReplicaId) -> bool {
        let store = self.store(id);
        store.is_none_or(|store| self.is_within_limit(store, Room::Whole))
    }

    /// Notes whether a replica can take a snapshot. The store of one that cannot is *stuck*, and counts towards their common limit.
    fn note_can_compact(&mut self, id: ReplicaId, can_compact: bool) {
        let Some(store) = self.stores.get_mut(id.group) else {
            return;
        };
        let is_stuck = !can_compact;
        // The group may have a later replica by now.
        if store.id(self.head.boot) != id || store.is_stuck == is_stuck {
            return;
        }

        store.is_stuck = is_stuck;
        if is_stuck {
            self.files.retained_by_stuck += store.places.bytes;
        } else {
            self.files.retained_by_stuck -= store.places.bytes;
        }
    }

    /// Returns whether a store may add a record of the class `room` to what it retains.
    ///
    /// Its limit is what all stores together leave unused, so one that does not compact takes at most half.
    #[inline]
    fn is_within_limit(&self, store: &Store, room: Room) -> bool {
        // With a limit each, twenty stores that do not compact would leave the others a twenty-first. So all that are known to be
        // stuck share the limit of two stores. With that of one, two large states could refuse each other's commands during any
        // slow call.
        let counted_bytes = if store.is_stuck {
            store.places.bytes.max(self.files.retained_by_stuck / 2)
        } else {
            store.places.bytes
        };
        match room {
            Room::Whole if counted_bytes <= self.unretained() => true,
            Room::Whole if !store.lacks_entry_of_its_term() => false,
            // After a restart, nothing can be applied or compacted before a leader's first entry is committed. So the commands
            // in front of that entry have twice the limit. It may not have arrived yet: a full follower takes no entries before it.
            Room::Whole | Room::Scarce | Room::Carried => counted_bytes <= 2 * self.unretained(),
            // Votes, compactions and deletions are the way out.
            Room::Urgent | Room::Last => true,
        }
    }

    /// Creates a store in a new slot, which `Opened` reports after the next sync. It never waits: `Refused` reports that the store
    /// is invalid, that the group has one, or that there is no space.
    fn open(&mut self, restored: &Restored) -> Result<(), DiskError> {
        let identity = restored.identity;
        let slot = self.head.next_slot;
        let image = image_of_new_store(slot, restored);
        let write = Write::of_operation(slot, Operation::Open(Box::new(image.clone())));

        let is_vacant = self.stores.get(identity.group).is_none();
        let Some(store) = Store::new(image).filter(|_| is_vacant) else {
            self.notices.push(SharedEvent::Refused(identity));
            return Ok(());
        };
        // A new store is no more urgent than a command, so it does not take the last space.
        if unless_full(self.record(&write, &[], Room::Whole))?.is_none() {
            self.notices.push(SharedEvent::Refused(identity));
            return Ok(());
        }

        self.head.next_slot += 1;
        self.unmeasured += 1;
        let restored = Box::new(store.restored(self.head.boot));
        self.unsynced.push(SharedEvent::Opened(restored));
        self.stores.insert(identity.group, Box::new(store));
        Ok(())
    }

    /// Appends a write as a record of the class `room`, and queues `report` for after the next sync. Returns [`DiskError::Full`] if
    /// the store is beyond its limit or the disk has no space. The write of a replica that does not exist is ignored.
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

        let first_entry = persist.entries.first();
        let write = Write {
            slot: store.slot,
            hard_state: persist.hard_state.as_deref().copied(),
            operation: Change::of(persist).map(|change| Operation::Change(Box::new(change))),
            first: first_entry.map_or(Index(0), |entry| entry.id.index),
        };
        let place = self.record(&write, &persist.entries, room)?;
        self.files.stats.persists += 1;
        self.update_store(id, &write, &persist.entries, place, Some(report));
        Ok(())
    }

    /// Appends the record that moves the base of a replica's log forward. It has no effect if the base is there already, or if
    /// the replica does not exist.
    fn compact(&mut self, id: ReplicaId, log: &CompactLog) -> Result<(), DiskError> {
        let Some(store) = self.store(id) else {
            return Ok(());
        };
        if log.base.index <= store.terms.base().index {
            return Ok(());
        }

        let change = Box::new(Change::compacted(log, UNUSED_SEGMENT));
        let write = Write::of_operation(store.slot, Operation::Change(change));
        let place = self.record(&write, &[], Room::Urgent)?;
        self.update_store(id, &write, &[], place, None);
        Ok(())
    }

    /// Appends the record that deletes the store of a replica, if it exists, and releases its records. `Deleted` reports that
    /// after the next sync.
    fn delete(&mut self, id: ReplicaId) -> Result<(), DiskError> {
        let Some(store) = self.store(id) else {
            return Ok(());
        };
        // A deletion may be the only way out of a full disk, so it may take all of the reserve.
        let write = Write::of_operation(store.slot, Operation::Delete);
        self.record(&write, &[], Room::Last)?;

        if let Some(mut store) = self.stores.remove(id.group) {
            let bytes_before = store.places.bytes;
            store.places.clear(&mut self.usage);
            self.files.note_resized(&store, bytes_before);
        }
        self.cleaner.abandon(id, &mut self.usage);
        self.is_freed = true;
        self.unsynced.push(SharedEvent::Deleted(id));
        Ok(())
    }

    /// Applies a record that was appended at `place` to its store, and asks the replica to compact if the store has become large.
    /// `report` is queued for after the next sync.
    #[inline]
    fn update_store(
        &mut self,
        id: ReplicaId,
        write: &Write,
        entries: &[Entry],
        place: Place,
        report: Option<Input>,
    ) {
        let unretained = self.unretained();
        let Some(store) = self.stores.get_mut(id.group) else {
            unreachable!("only a store that exists is written to");
        };
        // This applies the hard state, the operation and the terms of the entries, but not their place.
        let fits = store.follow(write, entries);
        assert!(
            fits,
            "a task fits its store: push the tasks of a replica in order"
        );

        let bytes_before = store.places.bytes;
        if !entries.is_empty() {
            store.places.push(place, &mut self.usage);
            self.cleaner.rewind(id, place.first);
        }
        if write.operation.is_some() {
            // A compaction or an installed snapshot makes records unneeded, and changes the size of the next start record.
            self.unmeasured += 1;
            store.places.trim(&store.terms, &mut self.usage);
        }
        self.files.note_resized(store, bytes_before);

        if store.places.bytes < bytes_before {
            // The limits of all stores have grown, and this replica may be asked again.
            self.is_freed = true;
            store.is_asked = false;
        } else if store.is_large(unretained) && !store.is_asked {
            store.is_asked = true;
            self.notices.push(SharedEvent::MakeRoom(id));
        }

        if let Some(report) = report {
            queue_report(&mut self.unsynced, store, id, report);
        }
    }
}

/// Adds `Persisted` or `PersistedAhead` for the replica of a store to the events that wait for a sync.
///
/// `Persisted` covers all earlier writes. So it replaces the replica's earlier one, and each sync has one for each replica.
#[inline]
fn queue_report(unsynced: &mut Vec<SharedEvent>, store: &mut Store, id: ReplicaId, report: Input) {
    if matches!(report, Input::PersistedAhead { .. }) {
        // It does not cover the entries of earlier writes, so it replaces nothing.
        unsynced.push(SharedEvent::Input(id, report));
        return;
    }

    // The position may be from before the last sync, and then holds another event or none.
    match unsynced.get_mut(store.report_position) {
        Some(SharedEvent::Input(owner, earlier @ Input::Persisted { .. })) if *owner == id => {
            *earlier = report;
        }
        Some(_) | None => {
            store.report_position = unsynced.len();
            unsynced.push(SharedEvent::Input(id, report));
        }
    }
}

/// Returns the state of a new store in the form in which it is written. Panics if `restored` has entries.
fn image_of_new_store(slot: Slot, restored: &Restored) -> Image {
    let base = restored.terms.base();
    assert!(
        restored.terms.last().index == base.index,
        "a new store has no entries"
    );
    let state = State {
        // The shared log has one boot for all stores.
        boot: Boot(0),
        hard_state: restored.hard_state,
        base: SnapshotMeta {
            id: base,
            term: base.term,
            configured: restored.configured,
            configuration: restored.configuration.clone(),
        },
        snapshot: restored.snapshot.clone(),
        oldest: UNUSED_SEGMENT,
    };
    Image {
        slot,
        identity: restored.identity,
        state,
        runs: Vec::new(),
        last: base.index,
        configurations: Vec::new(),
    }
}
