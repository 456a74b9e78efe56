//! The creation and the deletion of a host's stores, with their state machines and their folders.
//!
//! A store is the durable state of a replica: its records in the shared log, and its folder of snapshots. Both operations alternate
//! between the driving thread, a pool and the log, because the driving thread must wait for neither the disk nor the program:
//!
//! - Creation: `open` makes the replica, the log writes the store, and `on_opened` starts the replica. `refuse_store` ends a failure.
//! - Deletion: `delete` stops the replica, the folder is marked, the log deletes the store, and `on_deleted` removes the folder.
//!
//! A marked folder counts as a leftover of a crash: the next start removes it, unless the log has a store of its group.
//!
//! The methods of `Replicas` run on the driving thread, except for `start`. A closure that is pushed to a pool runs there, and
//! returns a second one, a `Step`, which runs on the driving thread again. The methods of `Setup` that block run in a pool, or
//! during the start of the host.
//!
//! Invariant: a group is in at most one of `opening`, `entries` and `deleting`, and only then does the host write to its folder.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use raft_core::groups::{GroupsError, GroupsInput, ReplicaId};
use raft_core::replica::{MachineFailure, Replica, ReplicaOptions, StateMachine};
use raft_core::wal::{SharedTask, SnapshotStore};
use raft_core::{
    Boot, Configuration, GroupId, Identity, Index, Options, RequestId, Restored, Span,
};

use super::call_budget::CallDebt;
use super::held_context::HeldContext;
use super::{Callback, DeletionHook, Entry, Listed, Replicas, Step};
use crate::error::admin::AdminError;
use crate::error::storage::StorageError;
use crate::membership::Force;
use crate::mutex::lock;
use crate::os::clock;
use crate::os::disk_limit::DiskLimit;
use crate::os::random::random;
use crate::runtime::group::requests::discard;
use crate::runtime::group::{SendMachine, id_of};
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::RequestIds;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::import::ImportError;
use crate::storage::folder::snapshot_folders::SnapshotFolder;
use crate::storage::usage::Changes;
use crate::threads::channel::{Receiver, Sender, bounded};

/// The settings and resources for new replicas of a host.
pub(crate) struct Setup<S> {
    /// The identity of the host.
    pub(crate) host: Identity,
    /// The number of this start of the host.
    pub(crate) boot: Boot,
    /// The program's function that returns a new state machine for a group, or refuses the group.
    pub(crate) machine: Box<dyn Fn(GroupId) -> Option<S> + Send + Sync>,
    pub(crate) on_deleted: DeletionHook,
    pub(crate) options: Arc<Options>,
    /// The interval at which the members of a group compare their states; 0 for never.
    pub(crate) compare_interval: Span,
    pub(crate) event_bytes_max: usize,
    pub(crate) replicas_max: usize,
    /// Whether the distance between snapshots grows with the state.
    pub(crate) scales_distance: bool,
    /// The data folder.
    pub(crate) disk: FileDisk,
    /// Each job that may change the folder of a group is noted here, so that the size of that folder is measured again.
    pub(crate) changes: Arc<Changes>,
}

/// A store that is being created.
pub(super) struct Opening<S: StateMachine> {
    /// Its replica, while the log writes.
    replica: Option<Box<Replica<S>>>,
    /// The request of the program, for a restore. `None` if `Groups` has asked for the store.
    done: Option<Callback>,
    files: MachineFiles,
}

/// The owner of the files of a group's state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MachineFiles {
    /// They end with the replica: its deletion calls `on_deleted`.
    OfReplica,
    /// They are the source of an import that has not succeeded, and may be the only copy.
    OfProgram,
}

/// The contents of a new store and its replica, before the log has written anything.
struct Prepared<S: StateMachine> {
    replica: Box<Replica<S>>,
    restored: Box<Restored>,
}

/// The reason why a store was not created.
pub(crate) enum NotCreated {
    DiskFull,
    /// The error of the program, of a backup, or another one of the disk.
    Failed(String),
}

impl From<StorageError> for NotCreated {
    fn from(error: StorageError) -> Self {
        if error.is_disk_full() {
            Self::DiskFull
        } else {
            Self::Failed(error.to_string())
        }
    }
}

impl From<ImportError> for NotCreated {
    fn from(error: ImportError) -> Self {
        if error.is_disk_full() {
            Self::DiskFull
        } else {
            Self::Failed(error.to_string())
        }
    }
}

/// A store that is being deleted.
pub(super) struct Deletion {
    id: ReplicaId,
    request: RequestId,
    files: MachineFiles,
    /// Keeps the channel of `machine_dropped` open while the state machine exists.
    machine_alive: Option<Sender<Infallible>>,
    /// Disconnected once the state machine is dropped. Nothing is ever sent.
    machine_dropped: Receiver<Infallible>,
}

impl<S: SendMachine> Setup<S> {
    /// Returns the folder for the snapshots of a group. It syncs large files in steps, so that they do not delay the log.
    pub(crate) fn folder(&self, group: GroupId) -> FileDisk {
        self.snapshot_folder(group).disk().in_steps()
    }

    /// Returns the same folder, for marking and removing it as a whole.
    fn snapshot_folder(&self, group: GroupId) -> SnapshotFolder {
        SnapshotFolder::new(&self.disk, group)
    }

    /// Creates the replica of a store, or returns why there is none. It calls the program's code.
    fn replica(
        &self,
        restored: Restored,
        stored_verdict: Option<Index>,
    ) -> Result<Replica<S>, String> {
        let seed = random().map_err(|error| format!("cannot draw a seed: {}", error.0))?;
        let options = ReplicaOptions {
            stored_verdict,
            compare_interval: self.compare_interval,
            event_bytes_max: self.event_bytes_max,
            // The host chooses the thread for each call of the state machine.
            defers_calls: true,
            applies_from_memory: true,
            ..Arc::clone(&self.options).into()
        };
        let create = || {
            let machine = (self.machine)(restored.identity.group);
            let machine = machine.ok_or("the program has returned no state machine for it")?;
            let replica = Replica::new(clock::now(), options, restored, machine, seed);
            replica.map_err(|error| error.to_string())
        };
        MachineFailure::catch("Host::start(machine)", create).map_err(|panic| panic.to_string())?
    }

    /// Prepares a new store: empties the folder of its group, lets `fill` write to it and return the contents of the store, and
    /// creates the replica. It blocks and calls the program's code, so it runs in the pool.
    fn prepare_store(
        &self,
        group: GroupId,
        fill: impl FnOnce(&mut SnapshotFolder) -> Result<Restored, NotCreated>,
    ) -> Result<Prepared<S>, NotCreated> {
        let folder_job = self.changes.begin_job(group);
        let mut folder = self.snapshot_folder(group);
        // Snapshots that are there already may be the only copy of an earlier group, so they are kept under another name.
        if let Err(error) = folder.make_way() {
            let cause = format!("cannot move unknown snapshots of the group aside: {error}");
            return Err(NotCreated::Failed(cause));
        }
        let mut restored = fill(&mut folder)?;
        drop(folder_job);

        restored.boot = self.boot;
        let replica = self
            .replica(restored.clone(), None)
            .map_err(NotCreated::Failed)?;
        Ok(Prepared {
            replica: Box::new(replica),
            restored: Box::new(restored),
        })
    }

    /// Returns the verdict in the folder of a replica: the index at which a comparison before this start found its state wrong.
    fn stored_verdict(&self, id: ReplicaId) -> Result<Option<Index>, String> {
        // Without comparisons, nothing could ever end the verdict.
        if self.compare_interval == Span(0) {
            return Ok(None);
        }
        let store = SnapshotStore::open(self.folder(id.group));
        let verdict = store.and_then(|mut store| store.stored_verdict(id.store));
        verdict.map_err(|error| error.to_string())
    }
}

impl<S: SendMachine> Replicas<S> {
    /// Adds a store that the log has recovered. If its replica cannot be made, it counts as halted. It runs on the thread that
    /// calls `Host::start`, before the main loop exists, so it may read the disk and call the program's code.
    pub(crate) fn start(&mut self, restored: Restored) {
        let id = id_of(&restored);
        let identity = restored.identity;
        let verdict = self.setup.stored_verdict(id);

        // A replica whose verdict cannot be read does not start, because its state may be wrong.
        let replica = verdict.and_then(|verdict| self.setup.replica(restored, verdict));
        // A failure shows in the status of the replica.
        let _ = self.insert(id, replica);

        // Otherwise `Groups` would tell other hosts that the id of this group is free.
        if self.groups.replica(id).is_none() {
            let input = GroupsInput::StoreWithoutReplica(identity);
            self.groups.handle(clock::now(), input);
        }
    }

    /// Adds a store, with its replica or the reason why it has none. One without a replica counts as halted, so that it can be
    /// deleted and stops no other group.
    ///
    /// Returns an error only if `Groups` refuses the replica. The store is then added as halted, too.
    fn insert(
        &mut self,
        id: ReplicaId,
        replica: Result<Replica<S>, String>,
    ) -> Result<(), GroupsError> {
        let entry = Entry {
            id,
            ids: RequestIds::default(),
            active: None,
            needs_settling: false,
            calling_since: None,
            call_debt: CallDebt::default(),
            failure: None,
            is_dropping: false,
        };
        self.entries.insert(id.group, entry);
        let listed = Listed {
            id,
            has_halted: false,
            feed: None,
        };
        lock(&self.directory).insert(id.group, listed);

        let replica = match replica {
            Ok(replica) => replica,
            Err(failure) => {
                self.note_failure(id, failure);
                return Ok(());
            }
        };
        if let Some(context) = replica.image_context() {
            self.contexts.insert(id.group, HeldContext::new(context));
        }
        if let Err(error) = self.groups.insert(clock::now(), replica) {
            self.note_failure(id, error.to_string());
            return Err(error);
        }
        Ok(())
    }

    /// Creates a blank store for which `Groups` has asked, usually on behalf of another host. It is refused if the group has a
    /// store here. A blank store has no entries and no members.
    pub(super) fn create_store(&mut self, io: &Io, identity: Identity) {
        if self.has_store(identity.group) {
            let refusal = GroupsInput::StoreRefused(identity);
            return self.groups.handle(io.now, refusal);
        }
        self.open(
            io,
            identity,
            MachineFiles::OfReplica,
            None,
            move |_folder| Ok(Restored::new(identity, Configuration::default())),
        );
    }

    /// Reserves the id of a group for a new store, unless any host has the group, and passes the
    /// result to `done`.
    pub(crate) fn reserve(&mut self, io: &Io, identity: Identity, done: Callback) {
        if self.has_store(identity.group) {
            return done(Err(GroupsError::Occupied(identity.group).into()));
        }
        self.ask(io, done, |request| GroupsInput::Reserve {
            request,
            identity,
        });
    }

    /// Returns the latest version of the commands that an imported group may begin with.
    pub(crate) fn commands_version_for_new_groups(&self) -> u32 {
        self.groups.versions_for_new_groups().commands
    }

    /// Creates a store from a backup or an import, and passes the result to `done`. In the pool, `fill` writes the snapshot to the folder that it
    /// gets, and returns the contents of the store.
    pub(crate) fn restore(
        &mut self,
        io: &Io,
        identity: Identity,
        files: MachineFiles,
        done: Callback,
        fill: impl FnOnce(FileDisk) -> Result<Restored, NotCreated> + Send + 'static,
    ) {
        if let Err(error) = self.check_room_for(identity) {
            // This ends the reservation of the id.
            self.groups
                .handle(io.now, GroupsInput::StoreRefused(identity));
            return done(Err(error.into()));
        }

        self.open(io, identity, files, Some(done), move |folder| {
            // After a crash before the log has the store, the mark lets the next start remove the snapshot.
            folder
                .mark()
                .map_err(|error| StorageError::Snapshot(error.into()))?;
            fill(folder.disk().in_steps())
        });
    }

    /// Checks that this host can take a store from a backup or an import.
    fn check_room_for(&self, identity: Identity) -> Result<(), GroupsError> {
        if self.has_store(identity.group) {
            return Err(GroupsError::Occupied(identity.group));
        }
        if self.groups.is_closed() {
            return Err(GroupsError::Closed(identity.member.node));
        }
        // `Groups` would refuse the replica only once its store is durable.
        let stores = self.entries.len() + self.opening.len() + self.deleting.len();
        if stores >= self.setup.replicas_max {
            return Err(GroupsError::Full(identity.member.node));
        }
        Ok(())
    }

    /// Closes the host to new stores, or opens it.
    pub(crate) const fn set_closed(&mut self, is_closed: bool) {
        self.groups.set_closed(is_closed);
    }

    /// Returns whether a group has a store here, including one that is being created or deleted.
    fn has_store(&self, group: GroupId) -> bool {
        self.entries.contains_key(&group)
            || self.opening.contains_key(&group)
            || self.deleting.contains_key(&group)
    }

    /// Begins to create a store with the contents that `fill` returns. The pool makes the replica first, and the log writes the store
    /// second, so that a refusal of the program leaves nothing.
    fn open(
        &mut self,
        io: &Io,
        identity: Identity,
        files: MachineFiles,
        done: Option<Callback>,
        fill: impl FnOnce(&mut SnapshotFolder) -> Result<Restored, NotCreated> + Send + 'static,
    ) {
        let opening = Opening {
            replica: None,
            done,
            files,
        };
        self.opening.insert(identity.group, opening);

        let setup = Arc::clone(&self.setup);
        self.machine_pool.push(io.now, move || -> Step<S> {
            let result = setup.prepare_store(identity.group, fill);
            Box::new(move |replicas, io| match result {
                Ok(prepared) => replicas.write_store(identity.group, prepared),
                Err(reason) => replicas.refuse_store(io, identity, reason),
            })
        });
    }

    /// Asks the log to write a new store, and keeps its replica until that is durable.
    fn write_store(&mut self, group: GroupId, prepared: Prepared<S>) {
        let Prepared { replica, restored } = prepared;
        if let Some(opening) = self.opening.get_mut(&group) {
            opening.replica = Some(replica);
        }
        let id = id_of(&restored);
        self.log_tasks.push((id, SharedTask::Open(restored)));
    }

    /// Starts the replica of a new store, once the log has made it durable. A restored or imported store, the only kind with a snapshot,
    /// first loses the mark that makes its folder a leftover. `Restored` is the contents of any store, also of a blank one.
    pub(super) fn on_opened(&mut self, io: &Io, restored: &Restored) {
        let id = id_of(restored);
        if restored.snapshot.is_none() {
            // A blank store has no folder yet.
            return self.finish_opening(io, id);
        }

        let mut folder = self.setup.snapshot_folder(id.group);
        self.removal_pool.push(io.now, move || -> Step<S> {
            folder.unmark();
            Box::new(move |replicas, io| replicas.finish_opening(io, id))
        });
    }

    /// Ends the creation of a store: adds its replica to the others, and answers the program if that has asked for it.
    fn finish_opening(&mut self, io: &Io, id: ReplicaId) {
        let Some(Opening {
            replica: Some(replica),
            done,
            files,
        }) = self.opening.remove(&id.group)
        else {
            unreachable!("the log opens only the stores that it was asked for");
        };

        self.summary.note("replicas were created", id.group);
        let inserted = self.insert(id, Ok(*replica));
        let Some(done) = done else {
            return;
        };
        // No inventory shows a restore in progress, so a drain may have found this closed host empty.
        let closed = GroupsError::Closed(self.setup.host.member.node);
        let is_open = !self.groups.is_closed();
        match inserted.and(is_open.then_some(()).ok_or(closed)) {
            Ok(()) => done(Ok(())),
            // `Groups` reserves no place for a restore, so a creation may have taken the last one. No procedure would find this
            // store, and the next start would exceed `replicas_max`.
            Err(error) => {
                let report_failure = Box::new(move |_| done(Err(error.into())));
                self.delete(io, id, Force::Yes, report_failure);
                if let Some(deletion) = self.deleting.get_mut(&id.group) {
                    deletion.files = files;
                }
            }
        }
    }

    /// Ends the creation of a store that has failed. The failure is reported only once the pool has dropped the state machine and
    /// removed the folder, so that the next attempt finds neither.
    pub(super) fn refuse_store(&mut self, io: &Io, identity: Identity, reason: NotCreated) {
        let group = identity.group;
        let is_disk_full = matches!(reason, NotCreated::DiskFull);
        let cause = match reason {
            NotCreated::DiskFull => {
                let data = self.setup.disk.path();
                let limit =
                    DiskLimit::recent(data).map_or(String::new(), |limit| format!(": {limit}"));
                format!(
                    "the disk of the data folder {} is full{limit}",
                    data.display()
                )
            }
            NotCreated::Failed(cause) => cause,
        };
        self.summary.warn("stores were refused", group, &cause);

        // There is a replica if it was the log that refused.
        let opening = self.opening.get_mut(&group);
        let replica = opening.and_then(|opening| opening.replica.take());
        let setup = Arc::clone(&self.setup);
        self.removal_pool.push(io.now, move || -> Step<S> {
            discard(replica);
            let folder_job = setup.changes.begin_job(group);
            // A folder without the mark was not written by this attempt.
            setup.snapshot_folder(group).remove_if_marked();
            drop(folder_job);

            Box::new(move |replicas, io| {
                let refusal = if is_disk_full {
                    GroupsInput::NoSpaceForStore(identity)
                } else {
                    GroupsInput::StoreRefused(identity)
                };
                replicas.groups.handle(io.now, refusal);
                if let Some(opening) = replicas.opening.remove(&group)
                    && let Some(done) = opening.done
                {
                    done(Err(AdminError::Store { group, cause }));
                }
            })
        });
    }

    /// Stops a replica and begins to delete its store. `done` gets the result at the end. Without force, the request fails unless the
    /// replica knows that it is no longer a member.
    pub(crate) fn delete(&mut self, io: &Io, id: ReplicaId, force: Force, done: Callback) {
        let is_present = self
            .entries
            .get(&id.group)
            .is_some_and(|entry| entry.id == id);
        if !is_present {
            return done(Err(AdminError::NoReplica(id.group)));
        }
        let request = self.requests.begin(done);
        let force = force == Force::Yes;

        // The task takes the state machine out of the replica, even if no call is due. Dropping it runs the program's code, which
        // must not block this thread. There is no task while another thread has the state machine.
        let mut task = None;
        if let Some(replica) = self.groups.replica_mut(id) {
            task = replica.take_task();
            self.groups
                .handle(io.now, GroupsInput::Delete { request, id, force });
        } else if !force {
            // A store without a replica cannot tell whether it is a member.
            let error = GroupsError::StillAMember(id.group);
            return self.requests.finish(request, Err(error.into()));
        }

        // `Groups` removes the replica at once if it accepts. If the replica is still there, `Groups` has refused, and ends the
        // request with its next drain.
        if self.groups.replica(id).is_none() {
            let has_machine = task.is_some() || self.is_machine_on_other_thread(id.group);
            let (machine_alive, machine_dropped) = bounded(0);
            let deletion = Deletion {
                id,
                request,
                files: MachineFiles::OfReplica,
                machine_alive: has_machine.then_some(machine_alive),
                machine_dropped,
            };
            self.remove_entry(id.group);
            self.deleting.insert(id.group, deletion);
            self.delete_store(io, id);
        }

        // The pool drops the state machine of a deleted replica. After a refusal, it runs the task and returns the state machine.
        if let Some(task) = task {
            self.call_in_pool(io, id, task);
        }
    }

    /// Returns whether another thread calls or drops the state machine of a group.
    fn is_machine_on_other_thread(&self, group: GroupId) -> bool {
        let entry = self.entries.get(&group);
        entry.is_some_and(|entry| entry.calling_since.is_some() || entry.is_dropping)
    }

    /// Forgets the store of a group. Its waiting clients learn that the replica has stopped.
    fn remove_entry(&mut self, group: GroupId) {
        lock(&self.directory).remove(&group);
        self.snapshot_failures.remove(&group);
        self.slow_machines.forget(group);
        if let Some(entry) = self.entries.remove(&group) {
            discard(entry.active);
        }
    }

    /// Marks the folder of a store, and then asks the log to delete the store. In this order, the next start can remove the folder if
    /// a crash follows the deletion in the log.
    fn delete_store(&mut self, io: &Io, id: ReplicaId) {
        let mut folder = self.setup.snapshot_folder(id.group);
        self.removal_pool.push(io.now, move || -> Step<S> {
            folder.mark_for_deletion();
            Box::new(move |replicas, _| replicas.log_tasks.push((id, SharedTask::Delete)))
        });
    }

    /// Drops the state machine of a replica that has halted or is gone. The pool does that, because it runs the program's code.
    /// `machine` is the task or the result that holds the state machine.
    pub(super) fn drop_machine(&mut self, io: &Io, id: ReplicaId, machine: Box<dyn Send>) {
        if let Some(entry) = self.entry_of(id) {
            entry.is_dropping = true;
        }
        self.machine_pool.push(io.now, move || -> Step<S> {
            discard(machine);
            Box::new(move |replicas, _| replicas.on_machine_dropped(id))
        });
    }

    /// Notes that the pool has dropped a state machine, and lets a deletion go on that waits for that.
    fn on_machine_dropped(&mut self, id: ReplicaId) {
        if let Some(entry) = self.entry_of(id) {
            entry.is_dropping = false;
        }
        if let Some(deletion) = self.deleting.get_mut(&id.group)
            && deletion.id == id
        {
            // This disconnects the channel on which `on_deleted` waits.
            deletion.machine_alive = None;
        }
    }

    /// Returns the entry of a replica, also after a halt. Returns `None` if its group has no store by now, or another one.
    fn entry_of(&mut self, id: ReplicaId) -> Option<&mut Entry<S>> {
        self.entries
            .get_mut(&id.group)
            .filter(|entry| entry.id == id)
    }

    /// Completes a deletion that the log has made durable. The pool removes the snapshots, waits until the state machine is dropped,
    /// and calls the program's hook. Only then does the request end, and the group can get a new store.
    pub(super) fn on_deleted(&mut self, io: &Io, id: ReplicaId) {
        let Some(deletion) = self.deleting.get(&id.group) else {
            unreachable!("the log deletes only the stores that it was asked to");
        };
        let request = deletion.request;
        let files = deletion.files;
        let machine_dropped = deletion.machine_dropped.clone();
        let context = self.contexts.remove(&id.group);
        let setup = Arc::clone(&self.setup);
        self.summary.note("replicas were deleted", id.group);

        self.removal_pool.push(io.now, move || -> Step<S> {
            let folder_job = setup.changes.begin_job(id.group);
            setup.snapshot_folder(id.group).remove();
            drop(folder_job);

            // The program may remove the machine's files next. One that hangs must not prevent the deletion.
            let timeout = Duration::from(setup.options.request_timeout);
            let _ = machine_dropped.recv_timeout(timeout);
            drop(context);
            if files == MachineFiles::OfReplica {
                setup.on_deleted.call(id.group);
            }

            Box::new(move |replicas, io| {
                replicas.deleting.remove(&id.group);
                replicas
                    .groups
                    .handle(io.now, GroupsInput::StoreDeleted(id));
                replicas.requests.finish(request, Ok(()));
            })
        });
    }
}
