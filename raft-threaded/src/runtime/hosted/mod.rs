//! The replicas of a host: [`Groups`] decides, and this carries its outputs to the transport, the shared log and the pools.
//!
//! Read first: [`LocalReplicas`], through which the main loop drives them.
//!
//! Invariant: the driving thread never waits for the disk, and only for a bounded time for a state machine. A turn does no work
//! for idle replicas.

pub(crate) mod addresses;
mod call_budget;
mod clients;
mod deletion_hook;
mod direct_job;
mod group_table;
mod input_queue;
mod machines;
mod procedures;
mod round;
mod snapshots;
mod status;
mod stores;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raft_core::groups::{Groups, GroupsInput, GroupsOutput, Packet, ReplicaId};
use raft_core::replica::{Output, Replica, StateMachine};
use raft_core::wal::{SharedEvent, SharedSpace, SharedTask};
use raft_core::{
    Action, Configuration, Envelope, GroupId, Input, Member, NodeId, Observation, Refusal,
    RequestId, RoleKind, Time,
};
use tracing::{Level, error};

use self::addresses::Addresses;
use self::call_budget::CallDebt;
pub(crate) use self::call_budget::call_limits;
use self::clients::Active;
pub(crate) use self::deletion_hook::DeletionHook;
use self::group_table::GroupTable;
use self::machines::DirectCalls;
use self::procedures::Procedures;
use self::round::Round;
pub(crate) use self::stores::Setup;
use self::stores::{Deletion, NotCreated, Opening};
use crate::base::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::base::pool::Pool;
use crate::runtime::group::calls::Addressed;
use crate::runtime::group::requests::discard;
use crate::runtime::group::{CALLS, SendMachine};
use crate::runtime::main_loop::io::{Io, Job, LocalReplicas};
use crate::runtime::report::SnapshotFailure;
use crate::runtime::report::alerts::urgency;
use crate::runtime::report::summary::Summary;
use crate::runtime::request::RequestIds;
use crate::storage::log::writer::{LogEvent, LogJob};
use crate::storage::snapshots::Work;
use crate::transport::handshake::host_member;
use crate::types::error::StopError;
use crate::types::host_error::HostError;

/// Capacity of the queues of calls and of steps.
const WAITING: usize = 16_384;
/// The limit of each pool, apart from threads that are blocked.
const THREADS_MAX: usize = 64;
const FULL: &str = "the disk is full, or the log has reached `log_bytes_max`";

/// Work for the driving thread: a request to the host, or the result of a job in a pool.
pub(crate) type Step<S> = Box<dyn FnOnce(&mut Replicas<S>, &mut Io) + Send>;

/// The receiver of the result of a request to the host.
pub(crate) type Done = Box<dyn FnOnce(Result<(), HostError>) + Send>;

/// The replicas that clients can get, for other threads.
pub(crate) type Directory = Arc<Mutex<BTreeMap<GroupId, Listed>>>;

/// A replica in the [`Directory`].
pub(crate) struct Listed {
    pub(crate) id: ReplicaId,
    pub(crate) has_halted: bool,
    /// A value that all of its clients share, once it has one.
    pub(crate) shared: Option<Arc<dyn Any + Send + Sync>>,
}

/// A store of this host.
// The fields of every turn come first, next to the key in the table.
#[repr(C)]
struct Entry<S: StateMachine> {
    /// Whether that state has to be looked at after the next drain. Any use sets this, except for plain requests and their replies.
    needs_settling: bool,
    /// Whether the pool has the state machine of a replica that has halted, and will drop it.
    is_dropping: bool,
    /// Whether its folder says that the state is wrong, or soon will.
    has_stored_verdict: bool,
    /// The state for clients, the state machine and snapshots, while the replica needs it.
    active: Option<Box<Active<S>>>,
    ids: RequestIds,
    call_debt: CallDebt,
    id: ReplicaId,
    /// The start of the job that has the state machine.
    calling_since: Option<Time>,
    /// Why the replica has halted, or could not be started.
    failure: Option<Box<str>>,
}

/// All replicas of a host.
pub(crate) struct Replicas<S: StateMachine> {
    groups: Groups<S>,
    setup: Arc<Setup<S>>,
    /// The [`Directory`] has their order.
    entries: GroupTable<Entry<S>>,
    round: Round<S>,
    direct: DirectCalls<S>,
    opening: BTreeMap<GroupId, Opening<S>>,
    deleting: BTreeMap<GroupId, Deletion>,
    pub(crate) directory: Directory,
    /// When to look at active replicas.
    timers: BTreeSet<(Time, GroupId)>,
    /// Why snapshots fail, for replicas that are not active. It is no part of an [`Entry`], because few have a failure.
    snapshot_failures: BTreeMap<GroupId, SnapshotFailure>,
    pub(crate) calls: (Outlet<Addressed<S>>, Inbox<Addressed<S>>),
    pub(crate) steps: (Outlet<Step<S>>, Inbox<Step<S>>),
    machines: Pool<Step<S>>,
    snapshots: Pool<Step<S>>,
    /// Apart from the others, so that replicas can be deleted however many of them hang.
    removals: Pool<Step<S>>,
    /// The pending requests to the host, and the last id of one.
    requests: (BTreeMap<RequestId, Done>, RequestId),
    procedures: Procedures,
    addresses: Addresses,
    log_tasks: Vec<(ReplicaId, SharedTask)>,
    pub(crate) space: SharedSpace,
    summary: Summary,
    /// The number of messages that replicas have sent, and that of invalid ones.
    sent: u64,
    refused: u64,
    outputs: Vec<GroupsOutput<S>>,
    /// Whether the present round had any.
    has_outputs: bool,
}

impl<S: SendMachine> Replicas<S> {
    /// Creates a host without replicas. `presence` is dropped once no thread can call the program's code any more.
    pub(crate) fn new(
        groups: Groups<S>,
        setup: Setup<S>,
        wakeup: &Arc<Wakeup>,
        presence: &Arc<impl Send + Sync + 'static>,
    ) -> Self {
        let steps = inbox(WAITING, wakeup);
        let panicked = || -> Step<S> {
            Box::new(|_, io| io.stop(Err(StopError::Panicked { thread: "pool" })))
        };
        let pool = |name| {
            Pool::new(
                (name, THREADS_MAX),
                (steps.0.clone(), panicked),
                Box::new(Arc::clone(presence)),
            )
        };
        Self {
            groups,
            setup: Arc::new(setup),
            entries: GroupTable::default(),
            round: Round::default(),
            direct: DirectCalls::default(),
            opening: BTreeMap::new(),
            deleting: BTreeMap::new(),
            directory: Directory::default(),
            timers: BTreeSet::new(),
            snapshot_failures: BTreeMap::new(),
            calls: inbox(WAITING, wakeup),
            machines: pool("raft-machines"),
            snapshots: pool("raft-snapshots"),
            removals: pool("raft-removals"),
            steps,
            requests: (BTreeMap::new(), RequestId(0)),
            procedures: Procedures::default(),
            addresses: Addresses::default(),
            log_tasks: Vec::new(),
            space: SharedSpace::default(),
            summary: Summary::default(),
            sent: 0,
            refused: 0,
            outputs: Vec::new(),
            has_outputs: false,
        }
    }

    /// Sets the other hosts.
    pub(crate) fn set_hosts(&mut self, io: &mut Io, hosts: BTreeMap<NodeId, String>) {
        self.groups
            .set_hosts(&Vec::from_iter(hosts.keys().copied()));
        self.addresses.of_peers.clone_from(&hosts);
        self.publish_addresses();
        let addresses: BTreeMap<_, _> = hosts
            .into_iter()
            .map(|(node, address)| (host_member(node), address))
            .collect();
        let members = addresses
            .keys()
            .copied()
            .chain([io.transport.identity().member]);
        let mut peers = Configuration::of_voters(members);
        peers.addresses = addresses;
        io.transport.set_members(&peers, io.now);
    }

    /// Passes a request to [`Groups`].
    pub(crate) fn ask(
        &mut self,
        io: &Io,
        done: Done,
        input: impl FnOnce(RequestId) -> GroupsInput<S>,
    ) {
        let request = self.wait_for(done);
        self.groups.handle(io.now, input(request));
    }

    fn wait_for(&mut self, done: Done) -> RequestId {
        let (pending, last) = &mut self.requests;
        last.0 += 1;
        pending.insert(*last, done);
        *last
    }

    fn finish(&mut self, request: RequestId, result: Result<(), HostError>) {
        if let Some(done) = self.requests.0.remove(&request) {
            done(result);
        }
    }

    /// Takes results of the pools, requests to the host, and calls of clients. Returns true if more may be waiting.
    fn take_calls(&mut self, io: &mut Io) -> bool {
        let mut taken = [0; 2];
        while taken[0] < CALLS
            && let Some(step) = self.steps.1.take()
        {
            step(self, io);
            taken[0] += 1;
        }
        while taken[1] < CALLS
            && let Some(call) = self.calls.1.take()
        {
            self.round.push_call(call);
            taken[1] += 1;
        }
        taken.contains(&CALLS)
    }

    fn pass_outputs(&mut self, io: &mut Io) {
        if self.outputs.is_empty() {
            return;
        }
        self.has_outputs = true;
        let mut outputs = core::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            self.on_output(io, output);
        }
        self.outputs = outputs;
    }

    #[inline(always)]
    fn on_output(&mut self, io: &mut Io, output: GroupsOutput<S>) {
        match output {
            GroupsOutput::Send(Packet::Group(envelope)) => {
                self.sent += 1;
                io.transport.send(envelope, &mut io.transport_events);
            }
            GroupsOutput::Send(packet) => {
                let mut bytes = Vec::new();
                packet.encode(&mut bytes);
                let to = host_member(packet.to());
                if packet.is_pulse() {
                    io.transport.send_pulse(to, &bytes);
                } else {
                    io.transport.send_to_host(to, &bytes);
                }
            }
            GroupsOutput::Replica(id, Output::Action(Action::Persist(persist))) => {
                self.log_tasks.push((id, SharedTask::Persist(persist)))
            }
            GroupsOutput::Replica(id, Output::Action(action)) => self.on_action(id, action),
            GroupsOutput::Replica(id, output) => self.end_request(io, id, output),
            GroupsOutput::Snapshot(id, job) => self.queue_snapshot_work(io, id, Work::Job(job)),
            GroupsOutput::Task(id, task) => self.call_in_pool(io, id, *task),
            GroupsOutput::Drained(id) => self.on_drained(io, id),
            GroupsOutput::CreateStore(identity) => self.create_store(io, identity),
            // The deletion has begun with its request.
            GroupsOutput::DeleteStore(_) => {}
            GroupsOutput::Done { request, result } => {
                self.finish(request, result.map_err(Into::into))
            }
            GroupsOutput::Ended { request, result } => self.procedures.end(request, *result),
            GroupsOutput::Discard { group, store } => self.discard_store(io, group, store),
            GroupsOutput::AddressesChanged => self.publish_addresses(),
            other => unreachable!("unknown output: {:?}", core::mem::discriminant(&other)),
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other action reaches a host"
    )]
    #[inline(never)]
    fn on_action(&mut self, id: ReplicaId, action: Action) {
        match action {
            Action::ReadLog(read) => self.log_tasks.push((id, SharedTask::Read(read))),
            Action::CompactLog(up_to) => self.log_tasks.push((id, SharedTask::Compact(up_to))),
            Action::Observed(Observation::Role {
                role: RoleKind::Leader,
                ..
            }) => self.summary.note("replicas became leaders", id.group),
            Action::Observed(Observation::Leader { leader: None, .. }) => {
                self.summary.note("replicas lost their leaders", id.group)
            }
            Action::Observed(Observation::Configuration {
                id: entry,
                configuration,
            }) => {
                self.summary
                    .note("replicas got new configurations", id.group);
                if let Some(active) = self
                    .entries
                    .get_mut(&id.group)
                    .and_then(|it| it.active.as_mut())
                {
                    active.state.admin.configured(entry, &configuration);
                }
            }
            Action::Alert(alert) if urgency(&alert) != Level::DEBUG => {
                let is_serious = urgency(&alert) == Level::ERROR;
                let cause = if is_serious {
                    "replicas raised serious alerts"
                } else {
                    "replicas raised alerts"
                };
                self.summary.warn(cause, id.group, &alert);
            }
            Action::Halt(reason) => {
                let failure = self.groups.replica(id).and_then(|it| it.machine_failure());
                let failure = failure.map_or_else(|| reason.to_string(), ToString::to_string);
                self.note_failure(id, failure);
            }
            Action::Observed(_) | Action::Alert(_) => {}
            other => unreachable!("unexpected action: {other:?}"),
        }
    }

    #[inline(always)]
    fn on_shared_event(&mut self, io: &Io, event: SharedEvent) {
        match event {
            SharedEvent::Input(id, input) => {
                if matches!(input, Input::StorageFull) {
                    self.summary.warn("replicas reject writes", id.group, &FULL);
                }
                self.queue_of_log(id, input);
            }
            SharedEvent::MakeRoom(id) => self.round.push_make_room(id),
            SharedEvent::Opened(restored) => self.on_opened(io, &restored),
            // The log is never asked for a second store of a group, so it lacks space.
            SharedEvent::Refused(identity) => self.refuse_store(io, identity, NotCreated::DiskFull),
            SharedEvent::Deleted(id) => self.on_deleted(io, id),
            other => unreachable!("unknown event: {other:?}"),
        }
    }
}

impl<S: SendMachine> LocalReplicas for Replicas<S> {
    fn input(&mut self, _now: Time, input: Input) {
        // The links tell the replicas of hosts that cannot be reached.
        if let Input::PeerDown { peer } = input {
            self.round.ended_hosts.push(peer.node);
        }
    }

    fn receive(&mut self, _now: Time, envelope: Box<Envelope>) {
        self.queue_message(envelope);
    }

    fn receive_opaque(&mut self, now: Time, from: Member, message: Bytes) {
        match Packet::decode(&message) {
            Ok(packet) if packet.sender() == from.node => {
                self.groups.handle(now, GroupsInput::Receive(packet))
            }
            Ok(_) | Err(_) => self.refused += 1,
        }
    }

    fn on_log_event(&mut self, io: &mut Io, event: LogEvent) {
        if let LogEvent::Shared(results) = event {
            (io.log_stats, self.space) = (results.stats, results.space);
            for event in results.events {
                self.on_shared_event(io, event);
            }
        } else if let LogEvent::Failed(error) = event {
            error!(%error, "the log failed; nothing more will be acknowledged");
            io.stop(Err(StopError::Log(error)));
        }
    }

    fn count_refused(&mut self, _refusal: Refusal) {
        self.refused += 1;
    }

    fn take_input(&mut self, io: &mut Io) -> bool {
        self.groups.handle(io.now, GroupsInput::Tick);
        self.round
            .begin_turn(io.now, self.setup.options.heartbeat_interval);
        self.run_timers(io);
        self.summary.tick(io.now);
        self.groups.set_disk_full(io.resources.lacks_segment());
        self.take_calls(io)
    }

    fn take_requests(&mut self, io: &mut Io) {
        self.groups.handle(io.now, GroupsInput::Tick);
        self.take_calls(io);
    }

    fn serve_inputs(&mut self, io: &mut Io) -> Option<Job> {
        self.serve_round(io)
    }

    fn take_back(&mut self, io: &mut Io, done: Job) {
        self.take_direct_job(io, done);
    }

    fn carry_out(&mut self, io: &mut Io) -> bool {
        self.groups.drain(&mut self.outputs);
        self.pass_outputs(io);
        if !self.log_tasks.is_empty() {
            let next = Vec::with_capacity(self.log_tasks.len());
            io.log_jobs.push(LogJob::Shared(core::mem::replace(
                &mut self.log_tasks,
                next,
            )));
        }
        self.machines.flush(io.now);
        self.snapshots.flush(io.now);
        self.removals.flush(io.now);
        core::mem::take(&mut self.has_outputs)
    }

    fn end_turn(&mut self, io: &mut Io, _start: Time) -> bool {
        self.summary.tick(io.now);
        !self.log_tasks.is_empty() || !self.round.is_empty()
    }

    fn next_deadline(&self, _now: Time) -> Option<Time> {
        let deadlines = [
            Some(self.groups.next_deadline()),
            self.timers.first().map(|(due, _)| *due),
            self.machines.next_deadline(),
            self.snapshots.next_deadline(),
            self.removals.next_deadline(),
            self.summary.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }
}

/// Drops the state machines one by one: a second panic while the first unwinds would abort the process.
impl<S: StateMachine> Drop for Replicas<S> {
    fn drop(&mut self) {
        let ids = Vec::from_iter(self.groups.ids());
        for id in ids {
            discard(
                self.groups
                    .replica_after_drain(id)
                    .and_then(Replica::take_task),
            );
        }
        core::mem::take(&mut self.opening)
            .into_values()
            .for_each(discard);
        core::iter::from_fn(|| self.steps.1.take()).for_each(discard);
    }
}
