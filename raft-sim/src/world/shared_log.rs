//! Hosts whose replicas share one log. It has a directory of its own, which shares its space with those of the groups.
//!
//! Read first: `raft-core/docs/shared-log-format.md`.
//!
//! Invariant: the log syncs its writes before it takes new tasks. A start finds every store whose creation was reported,
//! unless its deletion has begun, and none whose deletion was reported.

use std::collections::BTreeSet;

use raft_core::collections::IdMap;
use raft_core::groups::{GroupsInput, ReplicaId};
use raft_core::wal::{
    DiskError, LaneEvent, RecoveryError, SharedEvent, SharedTask, SharedWal, SharedWalOptions,
};
use raft_core::{
    Boot, ClusterId, Configuration, GroupId, HaltReason, Identity, Input, LogReadOutcome, NodeId,
    ReadLog, ReadTicket, Restored, Span, Time,
};

use super::cluster::Cluster;
use super::event_loop::{FULL_RETRY, What};
use super::log_lane::refusing_once;
use super::state::World;
use crate::disk::{DiskTraits, MemoryDisk, SEGMENT_SUFFIX};
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// The kind of event under which a step of a shared log enters the hash of a run.
const STEP_EVENT_KIND: u64 = 8;

/// The shared log of a running host. It stands for the thread that owns it in production.
pub(super) struct SharedLane {
    wal: SharedWal<MemoryDisk>,
    /// Tasks that are not written yet.
    waiting: Vec<(ReplicaId, SharedTask)>,
    /// Whether a round has begun, whose sync the next step completes.
    is_syncing: bool,
    /// Whether the log has more to do without new tasks, such as cleaning.
    has_background_work: bool,
    /// The pause after an error, which only new tasks end.
    pause: Option<Span>,
    /// The number of the event of its next step. Other events are out of date.
    timer: Option<u64>,
}

/// Whether a shared log has the store of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Absent,
    /// Its creation or its deletion is not known to be durable.
    Changing,
    Durable,
}

/// Numbers of events in shared logs so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SharedCounts {
    /// Steps in which cleaning copied entries.
    pub(crate) copies: u64,
    /// Crashes before such a copy was synced.
    pub(crate) interrupted: u64,
    /// Stores that were deleted.
    pub(crate) deletions: u64,
    /// Stores that a start found.
    pub(crate) recovered: u64,
    /// Requests to make room.
    pub(crate) asked: u64,
}

/// Returns a disk with the empty log of a host.
pub(super) fn new_disk(node: NodeId, traits: DiskTraits) -> MemoryDisk {
    let mut disk = MemoryDisk::with(traits);
    SharedWal::create(&mut disk, node, ClusterId(1))
        .expect("a log can be created on an empty disk");
    disk
}

/// Returns the size of the segments of a log, which leaves out its spare.
fn segment_bytes(disk: &MemoryDisk) -> u64 {
    let mut total = 0;
    for name in disk.names() {
        if name.ends_with(SEGMENT_SUFFIX)
            && let Some(bytes) = disk.file(&name)
        {
            total += bytes.len() as u64;
        }
    }
    total
}

/// Returns by how much the segments that were files of the reserve exceed `segment_bytes`. The bound of the files
/// assumes that they do not, but simulated segments are tiny.
fn excess_of_reserve(disk: &MemoryDisk, options: SharedWalOptions) -> u64 {
    let mut reserved = BTreeSet::new();
    let mut segments = Vec::new();
    for name in disk.names() {
        let length = disk.file(&name).map_or(0, |bytes| bytes.len() as u64);
        if name.ends_with(SEGMENT_SUFFIX) {
            segments.push(length);
        } else if name.starts_with("reserve-") {
            reserved.insert(length);
        }
    }
    segments.retain(|length| reserved.contains(length));
    let excess = |length: &u64| length.saturating_sub(options.segment_bytes);
    segments.iter().map(excess).sum()
}

impl SharedLane {
    /// Whether all tasks are durable.
    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty() && !self.is_syncing && !self.wal.is_full()
    }

    /// Begins a round: writes the waiting tasks. Returns whether there is anything to do, so that a step has to follow.
    fn begin(&mut self) -> bool {
        // After an error, background work rests until the pause is over or a new task comes.
        if self.pause.is_some() && self.waiting.is_empty() {
            return false;
        }

        for (id, task) in self.waiting.drain(..) {
            self.wal.push(id, task);
        }
        self.is_syncing = self.has_background_work || self.wal.has_work();
        if self.is_syncing {
            // The sync of the next step reports an error of this write.
            let _ = self.wal.write();
        }
        self.is_syncing
    }

    /// Does a step of background work, and marks the log as idle if it is.
    fn maintain(&mut self, events: &mut Vec<SharedEvent>) -> Result<(), DiskError> {
        self.has_background_work = self.wal.maintain(events)?;
        if self.waiting.is_empty() && !self.has_background_work {
            self.wal.rest()?;
        }
        Ok(())
    }

    /// Completes a round after its sync, whose result is `synced`: does a step of background work, and sets the pause before the
    /// next attempt. Returns the error that stops the host, if there is one.
    fn end_round(
        &mut self,
        at: Time,
        disk: &MemoryDisk,
        synced: Result<(), DiskError>,
        events: &mut Vec<SharedEvent>,
    ) -> Result<(), DiskError> {
        // All other errors than bad sectors stand for a device or a machine that has failed as a whole.
        let is_fatal = |result: &Result<(), DiskError>| result.is_err() && disk.failed_reads() == 0;
        if is_fatal(&synced) {
            return synced;
        }

        let maintained = self.maintain(events);
        if is_fatal(&maintained) {
            return maintained;
        }
        // Work that a bad sector has interrupted is tried again.
        self.has_background_work |= maintained.is_err();

        let review = self.wal.review(at)?;
        self.pause = review.retry_after.filter(|pause| *pause > Span(0));
        Ok(())
    }

    /// Reads all entries of a store into its tail, for the checker. Returns whether none is missing.
    fn read_back(&mut self, restored: &mut Restored) -> Result<bool, DiskError> {
        let base = restored.terms.base().index;
        let last = restored.terms.last().index;
        let read = ReadLog {
            ticket: ReadTicket(0),
            from: base.next(),
            to: last,
            bytes_max: u64::MAX,
        };
        let id = id_of(restored.identity, restored.boot);
        let mut events = Vec::new();
        self.wal.push(id, SharedTask::Read(read));
        self.wal.sync(&mut events)?;

        if let Some(SharedEvent::Input(_, Input::LogRead { outcome, .. })) = events.pop()
            && let LogReadOutcome::Entries(entries) = outcome
        {
            restored.tail = entries;
        }
        Ok(restored.tail.len() as u64 == last.0 - base.0)
    }
}

/// Returns the id of the replica that runs on a store in one boot.
const fn id_of(identity: Identity, boot: Boot) -> ReplicaId {
    ReplicaId {
        group: identity.group,
        store: identity.member.store,
        boot,
    }
}

/// Returns the group that an event of the log concerns.
fn group_of(event: &SharedEvent) -> GroupId {
    match event {
        SharedEvent::Opened(restored) => restored.identity.group,
        SharedEvent::Refused(identity) => identity.group,
        SharedEvent::Input(id, _) | SharedEvent::MakeRoom(id) | SharedEvent::Deleted(id) => {
            id.group
        }
        _ => unreachable!("the simulator does not handle this event"),
    }
}

impl<S: Machine> World<S> {
    /// Returns the options of the hosts' shared logs, if they have such logs.
    pub(crate) fn shared_options(&self) -> Option<SharedWalOptions> {
        self.setup.hosting?.log
    }

    /// Returns the shared log of a node's host, if the host runs and has one.
    pub(super) fn shared_lane(&mut self, node: NodeId) -> Option<&mut SharedLane> {
        self.computer_mut(node).host.as_mut()?.log.as_mut()
    }

    /// Adds a task of a node's running replica. The tasks of one that hangs never reach the log.
    pub(super) fn push_shared(&mut self, node: NodeId, task: SharedTask) {
        if self.process(node).is_some_and(|process| !process.is_stuck)
            && let Some(id) = self.id(node)
            && let Some(lane) = self.shared_lane(node)
        {
            lane.waiting.push((id, task));
        }
    }

    /// Begins to create a blank store in the shared log.
    pub(super) fn open_shared(&mut self, identity: Identity) {
        let restored = Restored::new(identity, Configuration::default());
        let id = id_of(identity, restored.boot);
        self.change_shared(identity.member.node, id, SharedTask::Open(restored.into()));
    }

    /// Begins to create or to delete a store.
    pub(super) fn change_shared(&mut self, node: NodeId, id: ReplicaId, task: SharedTask) {
        self.server_mut(node).presence = Presence::Changing;
        if let Some(lane) = self.shared_lane(node) {
            lane.waiting.push((id, task));
        }
    }

    /// Passes an event of the log to the host or to the replica of this group. `is_real` is false if the disk has lied about the
    /// last sync, so that the checker does not count the writes as durable.
    fn on_shared(&mut self, at: Time, node: NodeId, event: SharedEvent, is_real: bool) {
        match event {
            SharedEvent::Opened(restored) => {
                self.server_mut(node).presence = Presence::Durable;
                self.start_replica(at, node, *restored, None)
                    .expect("an empty disk can take snapshots");
            }
            SharedEvent::Refused(identity) => {
                self.discard_store(node);
                self.tell_host(at, node, GroupsInput::NoSpaceForStore(identity));
            }
            SharedEvent::Deleted(id) => {
                self.counts.shared.deletions += 1;
                self.discard_store(node);
                self.tell_host(at, node, GroupsInput::StoreDeleted(id));
            }
            // The completion is for a replica that was deleted meanwhile.
            SharedEvent::Input(id, input) if self.id(node) != Some(id) => {
                self.tell_for_absent_replica(at, node, GroupsInput::Replica(id, input));
            }
            SharedEvent::Input(_, input) => self.on_log_input(at, node, input, is_real),
            SharedEvent::MakeRoom(id) if self.id(node) == Some(id) => {
                self.counts.shared.asked += 1;
                if let Some(replica) = self.given(node) {
                    replica.complete(at, LaneEvent::RunningOut);
                }
            }
            SharedEvent::MakeRoom(_) | _ => {}
        }
    }

    /// Compares the store of this group that a start has `found` with what was created and deleted before (G2, D1). Starts its
    /// replica if the store may exist.
    fn restore_shared(
        &mut self,
        at: Time,
        node: NodeId,
        found: Option<Restored>,
    ) -> Result<(), RecoveryError> {
        let presence = self.server(node).presence;
        let Some(mut restored) = found else {
            // A store whose creation or deletion was under way may be missing.
            if presence == Presence::Durable {
                let text = "recovery does not find a store that was never deleted".to_string();
                self.report(node, Invariant::RecoversWhatWasSynced, text);
            }
            self.discard_store(node);
            return Ok(());
        };
        if presence == Presence::Absent || self.group.deleted.contains(&restored.identity.member) {
            let text = "recovery finds a store that was deleted".to_string();
            self.report(node, Invariant::DeletedStaysDeleted, text);
            return Ok(());
        }

        if let Some(lane) = self.shared_lane(node)
            && !lane.read_back(&mut restored)?
        {
            let text = "recovery finds a log whose entries cannot all be read".to_string();
            self.report(node, Invariant::RecoversWhatWasSynced, text);
        }

        self.counts.shared.recovered += 1;
        self.server_mut(node).presence = Presence::Durable;
        self.start_replica(at, node, restored, None)
    }
}

impl<S: Machine> Cluster<S> {
    /// Returns the disk with a node's log: the shared one, or else that of the selected group.
    pub(crate) fn log_disk(&self, node: NodeId) -> MemoryDisk {
        let shared = self.world.computer(node).shared_disk.clone();
        shared.unwrap_or_else(|| self.disk(node))
    }

    /// Recovers the shared log of a host that has just started, and starts all of its replicas.
    pub(super) fn recover_shared(
        &mut self,
        node: NodeId,
        options: SharedWalOptions,
    ) -> Result<(), RecoveryError> {
        let at = self.local(node);
        let disk = self.log_disk(node);
        let recover = || SharedWal::recover(disk.clone(), options);
        let before = segment_bytes(&disk);
        let recovered = refusing_once(&disk, self.world.setup.disk_traits, recover);
        // Even a start that fails can add a segment, for which `check_files` has to allow.
        self.timing_mut(node).started_bytes += segment_bytes(&disk).saturating_sub(before);
        let (wal, stores) = recovered?;

        if let Some(host) = &mut self.world.computer_mut(node).host {
            host.log = Some(SharedLane {
                wal,
                waiting: Vec::new(),
                is_syncing: false,
                has_background_work: true,
                pause: None,
                timer: None,
            });
        }

        let mut stores: IdMap<GroupId, Restored> = stores
            .into_iter()
            .map(|store| (store.identity.group, store))
            .collect();
        for group in self.groups() {
            let selected = self.select(group);
            let started = self.world.restore_shared(at, node, stores.remove(&group));
            self.collect(node);
            self.select(selected);
            started?;
        }
        self.schedule_shared(node);
        Ok(())
    }

    /// Writes the waiting tasks unless a sync is in progress, and schedules the next step if one is needed.
    pub(super) fn schedule_shared(&mut self, node: NodeId) {
        let Some(lane) = self.world.shared_lane(node) else {
            return;
        };
        if lane.is_syncing {
            return;
        }

        let has_begun_round = lane.begin();
        let delay = if has_begun_round {
            // The step of the new round replaces a scheduled retry.
            self.draw_sync_time(node)
        } else if lane.timer.is_some() {
            // A retry is scheduled already.
            return;
        } else if let Some(pause) = lane.pause {
            pause
        } else if lane.wal.is_delayed() {
            FULL_RETRY
        } else {
            return;
        };

        let timer = self.scheduled;
        self.schedule(self.now() + delay, What::SharedLog(node, timer));
        if let Some(lane) = self.world.shared_lane(node) {
            lane.timer = Some(timer);
        }
    }

    /// Draws the time that a sync takes on the disk of a node, which a fault may have slowed down.
    fn draw_sync_time(&mut self, node: NodeId) -> Span {
        let healthy = 1 + self.draw(self.network.sync_max);
        let timing = self.timing(node);
        Span(healthy * timing.slow + timing.lag.0)
    }

    /// Completes the sync in progress, does a step of background work, and writes the waiting tasks. `timer` is the number of
    /// the event; one that a later event has replaced does nothing.
    pub(super) fn step_shared(&mut self, node: NodeId, timer: u64) {
        let at = self.local(node);
        let disk = self.log_disk(node);
        let Some(lane) = self.world.shared_lane(node) else {
            return;
        };
        if lane.timer != Some(timer) {
            return;
        }
        lane.timer = None;
        lane.is_syncing = false;

        let mut events = Vec::new();
        let copied_before = lane.wal.space().copied_bytes;
        let synced = lane.wal.sync(&mut events);
        // This is read before the background work writes again.
        let is_real = disk.is_durable(SEGMENT_SUFFIX);
        let result = lane.end_round(at, &disk, synced, &mut events);
        let has_copied = lane.wal.space().copied_bytes > copied_before;
        self.count(STEP_EVENT_KIND, node);

        for event in events {
            self.in_group(group_of(&event), |cluster| {
                cluster.world.on_shared(at, node, event, is_real);
                cluster.collect(node);
            });
        }
        // All replicas depend on this log, so its failure stops the whole host.
        if result.is_err() {
            self.kill(node);
            return self.world.halt(node, HaltReason::StorageFailed);
        }

        self.schedule_shared(node);
        self.check_files(node);
        if has_copied {
            self.world.counts.shared.copies += 1;
            self.interrupt_copy(node);
        }
    }

    /// Lets a scheduled crash of a host happen now, before a copy is synced. Few crashes would meet one otherwise.
    fn interrupt_copy(&mut self, node: NodeId) {
        let servers = &self.world.computer(node).servers;
        let death = servers.iter().find_map(|server| server.death);
        if let Some(death) = death {
            self.world.counts.dooms += 1;
            self.world.counts.shared.interrupted += 1;
            self.die(node, death);
        }
    }

    /// Checks that the files stay below 1.5 times `log_bytes_max` plus three segments and those of recent starts (G3).
    fn check_files(&mut self, node: NodeId) {
        let Some(options) = self.world.shared_options() else {
            return;
        };
        // The space that the log reserves for a full disk does not count.
        let lane = self.world.shared_lane(node);
        let reserve = lane.map_or(0, |lane| lane.wal.space().reserve_bytes);
        let used = self.log_disk(node).used().saturating_sub(reserve);

        // Once the log is back at its usual size, cleaning has removed the segments that starts had added.
        let timing = self.timing_mut(node);
        if used <= options.log_bytes_max + options.segment_bytes {
            timing.started_bytes = 0;
        }

        let limit =
            options.log_bytes_max / 2 * 3 + 3 * options.segment_bytes + timing.started_bytes;
        if used > limit && used - excess_of_reserve(&self.log_disk(node), options) > limit {
            let text = format!("its shared log takes {used} bytes, limit {limit}");
            self.world.report(node, Invariant::BudgetsHold, text);
        }
    }
}
