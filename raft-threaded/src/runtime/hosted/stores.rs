//! The creation and the deletion of a host's stores, with their state machines and their folders.
//!
//! Invariant: a group is in at most one of `opening`, `entries` and `deleting`, and only then does the host write to its folder.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use raft_core::groups::{GroupsError, GroupsInput, ReplicaId};
use raft_core::replica::{MachineFailure, Replica, StateMachine};
use raft_core::wal::{SharedTask, SnapshotStore};
use raft_core::{
    Boot, Configuration, GroupId, Identity, Index, Options, RequestId, Restored, Span,
};

use super::call_budget::CallDebt;
use super::{DeletionHook, Done, Entry, Listed, Replicas, Step};
use crate::base::clock;
use crate::base::mutex::lock;
use crate::runtime::group::requests::discard;
use crate::runtime::group::{SendMachine, id_of};
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::RequestIds;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::backup::BackupError;
use crate::storage::folder::snapshot_folders::SnapshotFolder;
use crate::storage::snapshots::Work;
use crate::storage::usage::Changes;
use crate::types::host_error::HostError;
use crate::types::membership::Force;

/// The settings and resources for new replicas of a host.
pub(crate) struct Setup<S> {
    /// The identity of the host, and the number of this start.
    pub(crate) host: Identity,
    pub(crate) boot: Boot,
    pub(crate) machine: Box<dyn Fn(GroupId) -> Option<S> + Send + Sync>,
    pub(crate) on_deleted: DeletionHook,
    pub(crate) options: Arc<Options>,
    pub(crate) compare_interval: Span,
    pub(crate) event_bytes_max: usize,
    pub(crate) replicas_max: usize,
    pub(crate) disk: FileDisk,
    /// Each job that may change the folder of a group is noted here.
    pub(crate) changes: Arc<Changes>,
}

/// A store that is being created.
pub(super) struct Opening<S: StateMachine> {
    /// Its replica, while the log writes.
    replica: Option<Box<Replica<S>>>,
    /// The request of the program, unless another host has asked for the store.
    done: Option<Done>,
}

/// The reason why a store was not created.
pub(crate) enum NotCreated {
    DiskFull,
    /// The error of the program, of a backup, or another one of the disk.
    Failed(String),
}

impl From<BackupError> for NotCreated {
    fn from(error: BackupError) -> Self {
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
    /// A channel that ends when its state machine is dropped.
    dropped: (Option<Sender<Infallible>>, Receiver<Infallible>),
}

impl<S: SendMachine> Setup<S> {
    /// Returns the folder for the snapshots of a group.
    pub(crate) fn folder(&self, group: GroupId) -> FileDisk {
        self.snapshot_folder(group).disk().in_steps()
    }

    fn snapshot_folder(&self, group: GroupId) -> SnapshotFolder {
        SnapshotFolder::new(&self.disk, group)
    }

    /// Creates the replica of a store, or returns why there is none. It calls the program's code.
    fn replica(&self, restored: Restored) -> Result<Replica<S>, String> {
        let create = || {
            let machine = (self.machine)(restored.identity.group);
            let machine = machine.ok_or("the program has returned no state machine for it")?;
            let replica = Replica::new(clock::now(), Arc::clone(&self.options), restored, machine);
            replica.map_err(|error| error.to_string())
        };
        let created = MachineFailure::catch("Host::start(machine)", create);
        let mut replica = created.map_err(|panic| panic.to_string())??;
        replica.contain_panics();
        replica.defer_calls();
        replica.apply_from_memory();
        replica.compare_states(self.compare_interval);
        replica.keep_events(self.event_bytes_max);
        Ok(replica)
    }

    /// Returns the verdict in the folder of a replica. Without comparisons, nothing could end it.
    fn stored_verdict(&self, id: ReplicaId) -> Result<Option<Index>, String> {
        if self.compare_interval == Span(0) {
            return Ok(None);
        }
        let store = SnapshotStore::open(self.folder(id.group));
        let verdict = store.and_then(|mut store| store.stored_verdict(id.store));
        verdict.map_err(|error| error.to_string())
    }
}

impl<S: SendMachine> Replicas<S> {
    /// Adds a store that the log has recovered.
    pub(crate) fn start(&mut self, restored: Restored) {
        let (id, identity) = (id_of(&restored), restored.identity);
        let verdict = self.setup.stored_verdict(id);
        let replica = self.setup.replica(restored).and_then(|mut replica| {
            if let Some(index) = verdict.clone()? {
                replica.recall_verdict(index);
            }
            Ok(replica)
        });
        // A failure shows in the status of the replica.
        let _ = self.insert(id, replica);
        if let Some(entry) = self.entries.get_mut(&id.group) {
            entry.has_stored_verdict = matches!(verdict, Ok(Some(_)));
        }
        if self.groups.replica(id).is_none() {
            let input = GroupsInput::StoreWithoutReplica(identity);
            self.groups.handle(clock::now(), input);
        }
    }

    /// Stores the verdict about a replica's state, if that has begun or ended.
    #[inline]
    pub(super) fn store_verdict(&mut self, io: &Io, id: ReplicaId) {
        if self.setup.compare_interval > Span(0)
            && let Some(entry) = self.entries.get_mut(&id.group)
            && let Some(replica) = self.groups.replica(id)
            && let Some(work) = Work::for_verdict(replica, &mut entry.has_stored_verdict)
        {
            self.queue_snapshot_work(io, id, work);
        }
    }

    /// Adds a store. One without a replica counts as halted, so that it can be deleted and stops no other group.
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
            has_stored_verdict: false,
        };
        self.entries.insert(id.group, entry);
        lock(&self.directory).insert(
            id.group,
            Listed {
                id,
                has_halted: false,
                shared: None,
            },
        );
        match replica.map(|replica| self.groups.insert(clock::now(), replica)) {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                self.note_failure(id, error.to_string());
                return Err(error);
            }
            Err(failure) => self.note_failure(id, failure),
        }
        Ok(())
    }

    /// Creates a blank store for which another host has asked.
    pub(super) fn create_store(&mut self, io: &Io, identity: Identity) {
        if self.has_store(identity.group) {
            return self
                .groups
                .handle(io.now, GroupsInput::StoreRefused(identity));
        }
        self.open(io, identity, None, move |_| {
            Ok(Restored::new(identity, Configuration::default()))
        });
    }

    /// Checks that neither this host nor a linked one has a group with this id.
    pub(crate) fn check_unused(&mut self, io: &Io, group: GroupId, done: Done) {
        if self.has_store(group) {
            return done(Err(GroupsError::Occupied(group).into()));
        }
        self.ask(io, done, |request| GroupsInput::CheckUnused {
            request,
            group,
        });
    }

    /// Creates a store with the contents that `fill` returns, and whose snapshot it has written to the folder.
    pub(crate) fn restore(
        &mut self,
        io: &Io,
        (identity, done): (Identity, Done),
        fill: impl FnOnce(FileDisk) -> Result<Restored, NotCreated> + Send + 'static,
    ) {
        if self.has_store(identity.group) {
            done(Err(GroupsError::Occupied(identity.group).into()));
        } else if self.entries.len() + self.opening.len() + self.deleting.len()
            >= self.setup.replicas_max
        {
            done(Err(GroupsError::Full(identity.member.node).into()));
        } else {
            self.open(io, identity, Some(done), move |folder| {
                folder
                    .mark()
                    .map_err(|error| BackupError::Snapshot(error.into()))?;
                fill(folder.disk().in_steps())
            });
        }
    }

    fn has_store(&self, group: GroupId) -> bool {
        self.entries.contains_key(&group)
            || self.opening.contains_key(&group)
            || self.deleting.contains_key(&group)
    }

    /// Makes the replica first and its store second, so that a refusal of the program leaves nothing.
    fn open(
        &mut self,
        io: &Io,
        identity: Identity,
        done: Option<Done>,
        fill: impl FnOnce(&mut SnapshotFolder) -> Result<Restored, NotCreated> + Send + 'static,
    ) {
        let (group, setup) = (identity.group, Arc::clone(&self.setup));
        self.opening.insert(
            group,
            Opening {
                replica: None,
                done,
            },
        );
        self.machines.push(io.now, move || -> Step<S> {
            let job = setup.changes.begin_job(group);
            let mut folder = setup.snapshot_folder(group);
            let cleared = folder.make_way().map_err(|error| {
                NotCreated::Failed(format!(
                    "cannot move unknown snapshots of the group aside: {error}"
                ))
            });
            let filled = cleared.and_then(|()| fill(&mut folder));
            drop(job);
            let made = filled.and_then(|mut restored| {
                restored.boot = setup.boot;
                let replica = setup
                    .replica(restored.clone())
                    .map_err(NotCreated::Failed)?;
                Ok((Box::new(replica), Box::new(restored)))
            });
            Box::new(move |replicas, io| match made {
                Ok((replica, restored)) => {
                    replicas
                        .opening
                        .entry(group)
                        .and_modify(|it| it.replica = Some(replica));
                    replicas
                        .log_tasks
                        .push((id_of(&restored), SharedTask::Open(restored)));
                }
                Err(reason) => replicas.refuse_store(io, identity, reason),
            })
        });
    }

    /// Starts the replica of a store that is durable, once its folder is no longer marked as a leftover.
    pub(super) fn on_opened(&mut self, io: &Io, restored: &Restored) {
        let id = id_of(restored);
        if restored.snapshot.is_none() {
            // A blank store has no folder yet.
            return self.finish_opening(id);
        }
        let mut folder = self.setup.snapshot_folder(id.group);
        self.removals.push(io.now, move || -> Step<S> {
            folder.unmark();
            Box::new(move |replicas, _| replicas.finish_opening(id))
        });
    }

    fn finish_opening(&mut self, id: ReplicaId) {
        let Some(Opening {
            replica: Some(replica),
            done,
        }) = self.opening.remove(&id.group)
        else {
            unreachable!("the log opens only the stores that it was asked for");
        };
        self.summary.note("replicas were created", id.group);
        let inserted = self.insert(id, Ok(*replica));
        if let Some(done) = done {
            done(inserted.map_err(HostError::from));
        }
    }

    /// Ends the creation of a store that has failed, once its state machine and its folder are gone.
    pub(super) fn refuse_store(&mut self, io: &Io, identity: Identity, reason: NotCreated) {
        let (group, setup) = (identity.group, Arc::clone(&self.setup));
        let (input, cause): (fn(Identity) -> GroupsInput<S>, _) = match reason {
            NotCreated::DiskFull => {
                let data = setup.disk.path().display();
                let cause = format!("the disk of the data folder {data} is full");
                (GroupsInput::NoSpaceForStore, cause)
            }
            NotCreated::Failed(cause) => (GroupsInput::StoreRefused, cause),
        };
        self.summary.warn("stores were refused", group, &cause);
        let replica = self
            .opening
            .get_mut(&group)
            .and_then(|it| it.replica.take());
        self.removals.push(io.now, move || -> Step<S> {
            discard(replica);
            let job = setup.changes.begin_job(group);
            setup.snapshot_folder(group).remove_if_marked();
            drop(job);
            Box::new(move |replicas, io| {
                replicas.groups.handle(io.now, input(identity));
                if let Some(done) = replicas.opening.remove(&group).and_then(|it| it.done) {
                    done(Err(HostError::Store { group, cause }));
                }
            })
        });
    }

    /// Stops a replica and deletes its store, unless it is a member.
    pub(crate) fn delete(&mut self, io: &Io, id: ReplicaId, force: Force, done: Done) {
        if self.entries.get(&id.group).is_none_or(|it| it.id != id) {
            return done(Err(HostError::NoReplica(id.group)));
        }
        let (request, force) = (self.wait_for(done), force == Force::Yes);
        // The state machine must not be dropped on this thread.
        let mut task = None;
        if let Some(replica) = self.groups.replica_mut(id) {
            task = replica.take_task();
            self.groups
                .handle(io.now, GroupsInput::Delete { request, id, force });
        } else if !force {
            return self.finish(request, Err(GroupsError::StillAMember(id.group).into()));
        }
        if self.groups.replica(id).is_none() {
            lock(&self.directory).remove(&id.group);
            self.snapshot_failures.remove(&id.group);
            let entry = self.entries.remove(&id.group);
            let is_dropping = entry.as_ref().is_some_and(|it| it.is_dropping);
            let is_calling = entry
                .as_ref()
                .is_some_and(|entry| entry.calling_since.is_some());
            let active = entry.and_then(|it| it.active);
            let has_machine = task.is_some() || is_calling || is_dropping;
            let (sender, receiver) = bounded(0);
            let dropped = (has_machine.then_some(sender), receiver);
            discard(active);
            self.deleting.insert(
                id.group,
                Deletion {
                    id,
                    request,
                    dropped,
                },
            );
            self.delete_store(io, id);
        }
        if let Some(task) = task {
            self.call_in_pool(io, id, task);
        }
    }

    /// Marks the folder first, so that a start can remove it if a crash follows the deletion in the log.
    fn delete_store(&mut self, io: &Io, id: ReplicaId) {
        let mut folder = self.setup.snapshot_folder(id.group);
        self.removals.push(io.now, move || -> Step<S> {
            folder.mark_for_deletion();
            Box::new(move |replicas, _| replicas.log_tasks.push((id, SharedTask::Delete)))
        });
    }

    /// Drops the state machine of a replica that has halted or is gone, on another thread.
    pub(super) fn drop_machine(&mut self, io: &Io, id: ReplicaId, machine: Box<dyn Send>) {
        self.set_dropping(id, true);
        self.machines.push(io.now, move || -> Step<S> {
            discard(machine);
            Box::new(move |replicas, _| {
                replicas.set_dropping(id, false);
                let deletion = replicas.deleting.get_mut(&id.group);
                if let Some(deletion) = deletion.filter(|it| it.id == id) {
                    deletion.dropped.0 = None;
                }
            })
        });
    }

    fn set_dropping(&mut self, id: ReplicaId, is_dropping: bool) {
        if let Some(entry) = self.entries.get_mut(&id.group).filter(|it| it.id == id) {
            entry.is_dropping = is_dropping;
        }
    }

    /// Removes the snapshots once the deletion is durable, and ends the request once the state machine is dropped.
    pub(super) fn on_deleted(&mut self, io: &Io, id: ReplicaId) {
        let Some(deletion) = self.deleting.get(&id.group) else {
            unreachable!("the log deletes only the stores that it was asked to");
        };
        let (request, dropped, setup) = (
            deletion.request,
            deletion.dropped.1.clone(),
            Arc::clone(&self.setup),
        );
        self.summary.note("replicas were deleted", id.group);
        self.removals.push(io.now, move || -> Step<S> {
            let job = setup.changes.begin_job(id.group);
            setup.snapshot_folder(id.group).remove();
            drop(job);
            // The program may remove the machine's files next. One that hangs must not prevent the deletion.
            let _ = dropped.recv_timeout(Duration::from_nanos(setup.options.request_timeout.0));
            setup.on_deleted.call(id.group);
            Box::new(move |replicas, io| {
                replicas.deleting.remove(&id.group);
                replicas
                    .groups
                    .handle(io.now, GroupsInput::StoreDeleted(id));
                replicas.finish(request, Ok(()));
            })
        });
    }
}
