//! The replicas of a host: [`Groups`] decides, and this carries its outputs to the transport, the shared log and the pools.
//!
//! Read first: [`LocalReplicas`], through which the main loop drives them. In each turn, the host collects inputs by group,
//! serves them in a [`round`], and carries out the outputs. [`machines`] calls the state machines, [`clients`] answers requests,
//! and [`stores`] creates and deletes replicas.
//!
//! This code runs on the driving thread: the one that runs the main loop at the moment, `raft-replica` or a `raft-standby` that has
//! taken over. Only the start of a host uses it earlier, on the caller's thread. A turn is the work after one poll of the sockets.
//! It has up to eight rounds: `serve_inputs`, then `carry_out`, and then the main loop writes to the sockets and the log.
//!
//! A store is the durable state of one replica. A drain collects the outputs of replicas. A pulse is the heartbeat between two
//! hosts, for all of their groups. The program is the user of this library.
//!
//! Invariant: the driving thread never waits for the disk, and only for a bounded time for a state machine. A turn does no work
//! for idle replicas.

pub(crate) mod addresses;
mod call_budget;
mod clients;
mod deletion_hook;
mod direct_job;
mod group_table;
mod held_context;
mod input_queue;
mod known_hosts;
mod machines;
pub(crate) mod pool;
mod prefetch;
mod procedures;
mod round;
mod slow_machines;
mod snapshot_checks;
mod snapshots;
mod status;
pub(crate) mod stores;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raft_core::codec::UPGRADE_ADVICE;
use raft_core::collections::IdMap;
use raft_core::groups::{Groups, GroupsInput, GroupsOutput, Packet, ReplicaId};
use raft_core::replica::{Output, Replica, SnapshotDone, SnapshotJob, StateMachine};
use raft_core::wal::{SharedEvent, SharedSpace, SharedTask};
use raft_core::{
    Action, Alert, Envelope, GroupId, HaltReason, Input, Member, Observation, Refusal, RequestId,
    RoleKind, Span, Time,
};
use tracing::{Level, error, warn};

use self::addresses::Addresses;
use self::call_budget::CallDebt;
pub(crate) use self::call_budget::call_limits;
use self::clients::{Active, Timer};
pub(crate) use self::deletion_hook::DeletionHook;
use self::group_table::GroupTable;
use self::held_context::HeldContext;
use self::machines::DirectCalls;
use self::procedures::Procedures;
use self::round::Round;
use self::slow_machines::SlowMachines;
use self::snapshot_checks::SnapshotChecks;
pub(crate) use self::stores::Setup;
use self::stores::{Deletion, NotCreated, Opening};
use crate::error::StopError;
use crate::error::admin::AdminError;
use crate::runtime::group::calls::Addressed;
use crate::runtime::group::requests::discard;
use crate::runtime::group::{CALLS, SendMachine};
use crate::runtime::hosted::pool::Pool;
use crate::runtime::main_loop::io::{HandOver, Io, Job, LocalReplicas};
use crate::runtime::report::SnapshotFailure;
use crate::runtime::report::alerts::urgency;
use crate::runtime::report::summary::Summary;
use crate::runtime::request::RequestIds;
use crate::storage::folder::hosts_file::HostsFile;
use crate::storage::log::writer::{LogEvent, LogJob};
use crate::storage::snapshots::Work;
use crate::threads::channel::Sender;
use crate::threads::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::transport::handshake::host_member;

/// Capacity of the queues of calls and of steps.
const QUEUE_CAPACITY: usize = 16_384;
/// The most threads in each pool, apart from threads that are blocked.
const THREADS_MAX: usize = 64;
/// The details in the warning about replicas that reject writes.
const NO_SPACE: &str = "the disk is full, or the log has reached `log_bytes_max`";

/// A function that another thread sends to the driving thread: a request to the host, or the result of a job in a pool.
pub(crate) type Step<S> = Box<dyn FnOnce(&mut Replicas<S>, &mut Io) + Send>;

/// The receiver of the result of a request to the host.
pub(crate) type Callback = Box<dyn FnOnce(Result<(), AdminError>) + Send>;

/// The replicas that clients can get, for other threads.
pub(crate) type Directory = Arc<Mutex<BTreeMap<GroupId, Listed>>>;

/// A replica in the [`Directory`].
pub(crate) struct Listed {
    pub(crate) id: ReplicaId,
    pub(crate) has_halted: bool,
    /// The feed of events that all of its clients share, once it has one. Its type belongs to a higher layer.
    pub(crate) feed: Option<Arc<dyn Any + Send + Sync>>,
}

/// The state that the host keeps for each store, also while its replica is idle or has halted.
// The fields of every turn come first, next to the key in the table.
#[repr(C)]
struct Entry<S: StateMachine> {
    /// Whether `settle` has to run after the next drain, because `active` may have work. Any use sets this, except for plain
    /// commands and queries and their replies.
    needs_settling: bool,
    /// Whether another thread has the state machine of a replica that has halted, and the pool will drop it.
    is_dropping: bool,
    /// The state for clients, the state machine and snapshots, while the replica needs it.
    active: Option<Box<Active<S>>>,
    /// The request ids with which the next `active` continues.
    ids: RequestIds,
    /// Decides whether the state machine is called on the driving thread, or in the pool.
    call_debt: CallDebt,
    id: ReplicaId,
    /// Since when another thread has the state machine.
    calling_since: Option<Time>,
    /// Why the replica has halted, or could not be started.
    failure: Option<Box<str>>,
}

impl<S: StateMachine> Entry<S> {
    /// Returns whether this is the entry of the replica `id`, and that replica has not halted. An input may be meant for an earlier
    /// replica of the same group.
    #[inline]
    fn is_running_as(&self, id: ReplicaId) -> bool {
        self.id == id && self.failure.is_none()
    }
}

/// Both ends of a queue from other threads to the driving thread.
pub(crate) struct Channel<T> {
    pub(crate) outlet: Outlet<T>,
    inbox: Inbox<T>,
}

impl<T> Channel<T> {
    fn new(wakeup: &Arc<Wakeup>) -> Self {
        let (outlet, inbox) = inbox(QUEUE_CAPACITY, wakeup);
        Self { outlet, inbox }
    }
}

/// The requests to the host that have no result yet, such as the creation of a group.
#[derive(Default)]
struct HostRequests {
    callbacks: IdMap<RequestId, Callback>,
    last_id: u64,
}

impl HostRequests {
    /// Returns the id for a new request, whose result goes to `done`.
    fn begin(&mut self, done: Callback) -> RequestId {
        self.last_id += 1;
        let request = RequestId(self.last_id);
        self.callbacks.insert(request, done);
        request
    }

    /// Passes the result of a request to its callback, unless the request has ended before.
    fn finish(&mut self, request: RequestId, result: Result<(), AdminError>) {
        if let Some(done) = self.callbacks.remove(&request) {
            done(result);
        }
    }
}

/// All replicas of a host.
pub(crate) struct Replicas<S: StateMachine> {
    /// Owns the replicas, and makes all decisions.
    groups: Groups<S>,
    setup: Arc<Setup<S>>,
    /// One for each store. The table has no order; the [`Directory`] lists the same groups in order.
    entries: GroupTable<Entry<S>>,
    round: Round<S>,
    direct: DirectCalls<S>,
    slow_machines: SlowMachines,
    /// Stores that are being created, and have no entry yet.
    opening: IdMap<GroupId, Opening<S>>,
    /// Stores that are being deleted, and have no entry any more.
    deleting: IdMap<GroupId, Deletion>,
    /// The image contexts of the replicas that have one. They must be dropped after `groups`.
    contexts: IdMap<GroupId, HeldContext>,
    pub(crate) directory: Directory,
    /// When to look at active replicas, the earliest first.
    timers: BTreeSet<Timer>,
    /// Why snapshots fail, for replicas that are not active. It is no part of an [`Entry`], because few have a failure.
    snapshot_failures: IdMap<GroupId, SnapshotFailure>,
    /// When to tell the replicas again how long their logs may grow; never at a fixed distance.
    headroom_due: Time,
    snapshot_checks: SnapshotChecks,
    /// The calls of clients to single replicas.
    pub(crate) calls: Channel<Addressed<S>>,
    /// Whether a planned stop has closed `calls`.
    pub(crate) is_closed: Arc<AtomicBool>,
    /// Requests to the host, and results of the pools.
    pub(crate) steps: Channel<Step<S>>,
    /// Creates, calls and drops state machines.
    machine_pool: Pool<Step<S>>,
    /// Reads and writes snapshots.
    snapshot_pool: Pool<Step<S>>,
    /// Marks and removes folders, and writes the list of hosts. It is apart from the others, so that replicas can be deleted however many of them hang.
    removal_pool: Pool<Step<S>>,
    requests: HostRequests,
    procedures: Procedures,
    addresses: Addresses,
    pub(crate) hosts_file: Arc<HostsFile>,
    /// When to write that file again, after a failure. The turn of the next pulse notices it.
    hosts_due: Option<Time>,
    /// Tasks that go to the log thread together, at the end of the round.
    log_tasks: Vec<(ReplicaId, SharedTask)>,
    /// The space that the log takes, as of its latest report.
    pub(crate) space: SharedSpace,
    /// Counts the events of all groups, and logs them together after a second.
    summary: Summary,
    /// The number of messages that replicas have sent.
    sent_messages: u64,
    /// The number of invalid messages that have arrived.
    refused_messages: u64,
    /// The outputs of the latest drain that were not carried out yet.
    outputs: Vec<GroupsOutput<S>>,
    /// Whether the present round had any outputs.
    has_outputs: bool,
}

impl<S: SendMachine> Replicas<S> {
    /// Creates a host without replicas. `presence` is dropped once no thread can call the program's code any more.
    pub(crate) fn new(
        groups: Groups<S>,
        setup: Setup<S>,
        hosts_file: HostsFile,
        wakeup: &Arc<Wakeup>,
        presence: &Arc<impl Send + Sync + 'static>,
    ) -> Self {
        let steps = Channel::new(wakeup);
        // Jobs catch the panics of the program's code. Any other panic is a bug of the host, and stops it.
        let after_panic = || -> Step<S> {
            Box::new(|_, io| io.stop(Err(StopError::Panicked { thread: "pool" })))
        };
        let pool = |name| {
            Pool::new(
                (name, THREADS_MAX),
                (steps.outlet.clone(), after_panic),
                Box::new(Arc::clone(presence)),
            )
        };
        Self {
            headroom_due: if setup.scales_distance {
                Time(0)
            } else {
                Time(u64::MAX)
            },
            snapshot_checks: SnapshotChecks::default(),
            groups,
            setup: Arc::new(setup),
            entries: GroupTable::default(),
            round: Round::default(),
            direct: DirectCalls::default(),
            slow_machines: SlowMachines::default(),
            opening: IdMap::new(),
            deleting: IdMap::new(),
            contexts: IdMap::new(),
            directory: Directory::default(),
            timers: BTreeSet::new(),
            snapshot_failures: IdMap::new(),
            calls: Channel::new(wakeup),
            is_closed: Arc::default(),
            machine_pool: pool("raft-machines"),
            snapshot_pool: pool("raft-snapshots"),
            removal_pool: pool("raft-removals"),
            steps,
            requests: HostRequests::default(),
            procedures: Procedures::default(),
            addresses: Addresses::default(),
            hosts_file: Arc::new(hosts_file),
            hosts_due: None,
            log_tasks: Vec::new(),
            space: SharedSpace::default(),
            summary: Summary::default(),
            sent_messages: 0,
            refused_messages: 0,
            outputs: Vec::new(),
            has_outputs: false,
        }
    }

    /// Passes a request to [`Groups`]. `input` builds it from its new id, and `done` gets its result. That happens after a later
    /// drain, with `GroupsOutput::Done`.
    pub(crate) fn ask(
        &mut self,
        io: &Io,
        done: Callback,
        input: impl FnOnce(RequestId) -> GroupsInput<S>,
    ) {
        let request = self.requests.begin(done);
        self.groups.handle(io.now, input(request));
    }

    /// Runs the steps that other threads have sent, and queues the calls of clients for the next round. Returns true if more may
    /// be waiting.
    fn take_steps_and_calls(&mut self, io: &mut Io) -> bool {
        // Without the limits, threads that keep sending would never let the turn go on.
        let mut steps_taken = 0;
        while steps_taken < CALLS
            && let Some(step) = self.steps.inbox.take()
        {
            step(self, io);
            steps_taken += 1;
        }

        let mut calls_taken = 0;
        while calls_taken < CALLS
            && let Some(call) = self.calls.inbox.take()
        {
            self.round.push_call(call);
            calls_taken += 1;
        }

        steps_taken == CALLS || calls_taken == CALLS
    }

    /// Carries out the outputs of the latest drain, in order.
    fn pass_outputs(&mut self, io: &mut Io) {
        if self.outputs.is_empty() {
            return;
        }
        self.has_outputs = true;

        // The handlers need all of `self`. The list is put back afterwards, so that the next drain reuses its memory.
        let mut outputs = core::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            self.on_output(io, output);
        }
        self.outputs = outputs;
    }

    /// Carries out one output of [`Groups`].
    #[inline(always)]
    fn on_output(&mut self, io: &mut Io, output: GroupsOutput<S>) {
        match output {
            GroupsOutput::Send(Packet::Group(envelope)) => {
                self.sent_messages += 1;
                io.transport.send(envelope, &mut io.transport_events);
            }
            GroupsOutput::Send(packet) => send_host_packet(io, &packet),
            // Every command causes this action, so it does not take the way through `on_action`.
            GroupsOutput::Replica(id, Output::Action(Action::Persist(persist))) => {
                self.log_tasks.push((id, SharedTask::Persist(persist)))
            }
            GroupsOutput::Replica(id, Output::Action(action)) => self.on_action(id, action),
            GroupsOutput::Replica(id, Output::CanCompact(can)) => {
                self.log_tasks.push((id, SharedTask::CanCompact(can)))
            }
            GroupsOutput::Replica(id, Output::Notice(notice)) => self.on_notice(io, id, notice),
            GroupsOutput::Replica(id, Output::Exported(export)) => {
                match self.group_for_input(io.now, id) {
                    Some(mut group) => group.begin_export(io, export),
                    None => discard(export),
                }
            }
            GroupsOutput::Replica(id, output) => self.end_request(io, id, output),
            GroupsOutput::Snapshot(id, SnapshotJob::StoreVerdict(_, verdict)) => {
                // Without comparisons, no start of this host would read the verdict, or remove it.
                if self.setup.compare_interval > Span(0) {
                    io.log_jobs.push(LogJob::Verdict(id, verdict));
                }
            }
            GroupsOutput::Snapshot(id, job) => self.queue_snapshot_work(io, id, Work::Job(job)),
            GroupsOutput::Task(id, task) => self.call_in_pool(io, id, *task),
            GroupsOutput::Drained(id) => self.on_drained(io, id),
            GroupsOutput::CreateStore(identity) => self.create_store(io, identity),
            // `Replicas::delete` has begun the deletion already, when it passed the request.
            GroupsOutput::DeleteStore(_) => {}
            GroupsOutput::Done { request, result } => {
                self.requests.finish(request, result.map_err(Into::into))
            }
            GroupsOutput::Ended { request, result } => self.procedures.end(request, *result),
            GroupsOutput::Discard { group, store } => self.discard_store(io, group, store),
            GroupsOutput::AddressesChanged => self.publish_addresses(),
            GroupsOutput::RosterChanged => self.follow_hosts(io),
            other => unreachable!("unknown output: {:?}", core::mem::discriminant(&other)),
        }
    }

    /// Carries out a rare action of a replica: any but a message, a write of the log, a job on snapshots, or the end of a request.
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
            Action::Observed(Observation::Configuration { .. }) => self
                .summary
                .note("replicas got new configurations", id.group),
            Action::Observed(_) => {}
            Action::Alert(alert) => self.on_alert(id.group, &alert),
            Action::Halt(reason) => self.on_halt(id, reason),
            other => unreachable!("unexpected action: {other:?}"),
        }
    }

    /// Counts an alert for the next warning, unless it is of use only for debugging.
    fn on_alert(&mut self, group: GroupId, alert: &Alert) {
        let level = urgency(alert);
        if level == Level::ERROR {
            self.summary
                .warn("replicas raised serious alerts", group, alert);
        } else if level != Level::DEBUG {
            self.summary.warn("replicas raised alerts", group, alert);
        }
    }

    /// Notes that a replica has halted by itself.
    fn on_halt(&mut self, id: ReplicaId, reason: HaltReason) {
        // The failure of a state machine has details that the reason lacks.
        let failure = match self.groups.replica(id).and_then(Replica::machine_failure) {
            Some(machine_failure) => machine_failure.to_string(),
            None => reason.to_string(),
        };
        self.note_failure(id, failure);
    }

    /// Handles one result of the shared log. Inputs for replicas wait for the next round.
    #[inline(always)]
    fn on_shared_event(&mut self, io: &Io, event: SharedEvent) {
        match event {
            SharedEvent::Input(id, input) => {
                if matches!(input, Input::StorageFull) {
                    self.summary
                        .warn("replicas reject writes", id.group, &NO_SPACE);
                }
                self.queue_log_input(id, input);
            }
            SharedEvent::MakeRoom(id) => self.round.push_make_room(id),
            // The store that `write_store` has asked for is durable. Recovered stores do not come this way.
            SharedEvent::Opened(restored) => self.on_opened(io, &restored),
            // The log is never asked for a second store of a group, so it lacks space.
            SharedEvent::Refused(identity) => self.refuse_store(io, identity, NotCreated::DiskFull),
            SharedEvent::Deleted(id) => self.on_deleted(io, id),
            other => unreachable!("unknown event: {other:?}"),
        }
    }
}

/// Sends a packet that is from this host itself, and not from one of its replicas.
fn send_host_packet(io: &mut Io, packet: &Packet) {
    let mut bytes = Vec::new();
    packet.encode(&mut bytes);
    let to = host_member(packet.to());
    if packet.is_pulse() {
        // Pulses keep the leaders of idle groups, so they go ahead of the messages that wait.
        io.transport.send_pulse(to, &bytes);
    } else {
        io.transport.send_to_host(to, &bytes);
    }
}

impl<S: SendMachine> LocalReplicas for Replicas<S> {
    /// Notes that the process of another host has ended. The replicas learn of it at the end of the next round.
    fn input(&mut self, _now: Time, input: Input) {
        // `PeerUnreachable` is ignored: the links of `Groups` find out by themselves which hosts cannot be reached.
        if let Input::PeerDown { peer } = input {
            self.round.ended_hosts.push(peer.node);
        }
    }

    /// Takes a message from a replica on another host. It usually waits for the next round.
    fn receive(&mut self, _now: Time, envelope: Box<Envelope>) {
        self.queue_message(envelope);
    }

    /// Handles a packet that is from another host itself, and not from one of its replicas. One that is damaged, or names another
    /// sender than its connection has, is only counted.
    fn receive_opaque(&mut self, now: Time, from: Member, message: Bytes) {
        match Packet::decode(&message) {
            Ok(packet) if packet.sender() == from.node => {
                let was_outdated = self.groups.is_outdated(from.node);
                self.groups.handle(now, GroupsInput::Receive(packet));
                if !was_outdated && self.groups.is_outdated(from.node) {
                    warn!(
                        host = from.node.0,
                        "refusing a host whose release is too old: {UPGRADE_ADVICE}"
                    );
                }
            }
            Ok(_) | Err(_) => self.refused_messages += 1,
        }
    }

    /// Handles the results of the shared log. Its failure stops the whole host. Other events come only from the log of a server.
    fn on_log_event(&mut self, io: &mut Io, event: LogEvent) {
        if let LogEvent::Shared(results) = event {
            io.log_stats = results.stats;
            self.space = results.space;
            for event in results.events {
                self.on_shared_event(io, event);
            }
        } else if let LogEvent::VerdictFailed(id, error) = event {
            let cause = "replicas cannot store whether their state is wrong";
            self.summary.warn(cause, id.group, &error);
            let done = SnapshotDone::VerdictStored(Err(error));
            self.groups
                .handle(io.now, GroupsInput::SnapshotDone(id, done));
        } else if let LogEvent::Failed(error) = event {
            error!(%error, "the log failed; nothing more will be acknowledged");
            io.stop(Err(StopError::Log(error)));
        }
    }

    fn count_refused(&mut self, _refusal: Refusal) {
        self.refused_messages += 1;
    }

    /// Runs the timers, and takes the work that other threads have sent. The main loop calls it once in each turn, after it has
    /// passed on the messages and the results of the log, and before the first round. Returns true if more may be waiting: the next
    /// turn then begins at once.
    fn take_input(&mut self, io: &mut Io) -> bool {
        self.groups.handle(io.now, GroupsInput::Tick);
        self.round
            .begin_turn(io.now, self.setup.options.heartbeat_interval);
        self.run_timers(io);
        self.summary.tick(io.now);
        self.groups.set_disk_full(io.resources.lacks_segment());
        if self.headroom_due <= io.now {
            self.report_headroom(io);
        }
        self.check_snapshots_if_due(io);
        if self.hosts_due.is_some_and(|due| due <= io.now) {
            self.write_hosts(io);
        }
        self.take_steps_and_calls(io)
    }

    /// Takes the work that other threads have sent since the previous round of this turn.
    fn take_requests(&mut self, io: &mut Io) {
        self.groups.handle(io.now, GroupsInput::Tick);
        self.take_steps_and_calls(io);
    }

    fn serve_inputs(&mut self, io: &mut Io) -> Option<Job> {
        self.serve_round(io)
    }

    /// Takes a job back that `serve_inputs` has returned, after it has run.
    fn take_back(&mut self, io: &mut Io, done: Job) {
        self.take_direct_job(io, done);
    }

    /// Ends a round: carries out the remaining work of [`Groups`], and passes the jobs of the whole round to the log and the pools.
    /// Returns true if the round had any outputs, after which the main loop runs another round.
    fn carry_out(&mut self, io: &mut Io) -> bool {
        self.groups.drain(&mut self.outputs);
        self.pass_outputs(io);

        // One job has the tasks of all groups, so that they share a sync.
        if !self.log_tasks.is_empty() {
            // The next round probably has about as many tasks.
            let next_tasks = Vec::with_capacity(self.log_tasks.len());
            let tasks = core::mem::replace(&mut self.log_tasks, next_tasks);
            io.log_jobs.push(LogJob::Shared(tasks));
        }

        self.machine_pool.flush(io.now);
        self.snapshot_pool.flush(io.now);
        self.removal_pool.flush(io.now);
        core::mem::take(&mut self.has_outputs)
    }

    /// Returns true if tasks for the log or inputs are left, so that the next turn has to begin at once.
    fn end_turn(&mut self, io: &mut Io, _start: Time) -> bool {
        // The events of this turn need their deadline before the thread sleeps.
        self.summary.tick(io.now);
        !self.log_tasks.is_empty() || !self.round.is_empty()
    }

    fn hand_over(&mut self, io: &mut Io, limit: Span, done: Sender<HandOver>) {
        self.retire(io, limit, done);
    }

    fn close_retries(&mut self, now: Time, deadline: Time) -> bool {
        let active = self.entries.values().filter(|entry| entry.active.is_some());
        let mut has_any = false;
        for id in Vec::from_iter(active.map(|entry| entry.id)) {
            if let Some(mut group) = self.group_for_input(now, id) {
                has_any |= group.close_retries(deadline);
            }
        }
        has_any
    }

    fn has_requests(&self) -> bool {
        let mut active = self
            .entries
            .values()
            .filter_map(|entry| entry.active.as_ref());
        active.any(|active| active.state.has_requests())
    }

    fn refuse_queued_calls(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.round.take_calls().for_each(|(_, call)| call.refuse());
        self.calls.inbox.close(|(_, call)| call.refuse());
    }

    /// Returns when the next turn is due even without any input.
    fn next_deadline(&self, _now: Time) -> Option<Time> {
        let deadlines = [
            Some(self.groups.next_deadline()),
            self.timers.first().map(|timer| timer.due),
            self.machine_pool.next_deadline(),
            self.snapshot_pool.next_deadline(),
            self.removal_pool.next_deadline(),
            self.summary.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }
}

/// Drops the state machines one by one: a second panic while the first unwinds would abort the process.
impl<S: StateMachine> Drop for Replicas<S> {
    fn drop(&mut self) {
        // The pool drops a job that has not begun. The other hosts make up for a failure.
        let _ = self.hosts_file.flush();

        let ids: Vec<ReplicaId> = self.groups.ids().collect();
        for id in ids {
            // The task takes the state machine out of its replica.
            let replica = self.groups.replica_after_drain(id);
            discard(replica.and_then(Replica::take_task));
        }

        // Stores that are being created, and the results of the pools, hold state machines as well.
        for opening in core::mem::take(&mut self.opening).into_values() {
            discard(opening);
        }
        while let Some(step) = self.steps.inbox.take() {
            discard(step);
        }
    }
}
