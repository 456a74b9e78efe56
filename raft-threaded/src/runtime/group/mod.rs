//! The main loop of a server: drives the replica in the thread that also owns all sockets.
//!
//! Each round collects all input that has arrived, passes it to the replica, drains its actions once, and writes once
//! to each connection. This batches proposals and syncs (group commit). Messages are sent before the log thread
//! starts to write, so that followers sync in parallel with the leader.

mod address_changes;
pub(crate) mod admin;
pub(crate) mod attaching;
pub(crate) mod calls;
mod creation;
pub(crate) mod machine_calls;
mod receive_failures;
pub(crate) mod replies;
mod requests;
pub(crate) mod snapshots;

use std::time::Duration;

use mio::{Events, Registry, Token};
use raft_core::replica::{Output, Replica, StateMachine};
use raft_core::wal::{DiskError, LogTask};
use raft_core::{Action, Event, Input, RequestId, RoleKind, Span, Time};
use tracing::error;

use crate::base::clock;
use crate::base::inbox::{Inbox, Outlet};
use crate::base::request_map::RequestMap;
use crate::runtime::front::{FRONT_TOKENS, Front};
use crate::runtime::group::address_changes::{AddressChanges, next_check};
use crate::runtime::group::attaching::{Attachments, next_look};
use crate::runtime::group::calls::Call;
use crate::runtime::group::machine_calls::{Job, MachineReads};
use crate::runtime::group::replies::Waiter;
use crate::runtime::group::snapshots::Snapshots;
use crate::runtime::leadership::Reporters;
use crate::runtime::report::alerts::{Stall, report_halt};
use crate::runtime::report::audit::Audit;
use crate::runtime::report::leader_changes::{Flapping, LeaderChanges, Outage};
use crate::runtime::report::slow_calls::Busy;
use crate::runtime::request::{AdminOutcome, Answer, Request, RequestIds};
use crate::runtime::resources::Resources;
use crate::storage::log::LogWriter;
use crate::storage::log::writer::{LogEvent, LogJob, WriteId};
use crate::storage::snapshots::SnapshotJob;
use crate::transport::{Transport, TransportEvent};
use crate::types::error::{ClientError, StopError};
use crate::types::log_stats::LogStats;
use crate::types::status::ServerStatus;

/// The poller token of the waker.
pub(crate) const WAKER: Token = Token(0);
/// The poller tokens of the transport.
pub(crate) const TCP_TOKENS: core::ops::Range<usize> = 1..FRONT_TOKENS;

/// Maximum number of calls from in-process clients per round.
const CALLS: usize = 4_096;

/// Maximum number of times per round that follow-up actions are carried out before sockets are polled again.
const SETTLE_ROUNDS: usize = 8;

/// A state machine whose commands, queries and replies can be sent between threads.
///
/// Implemented automatically for every such [`StateMachine`].
pub(crate) trait Hosted:
    StateMachine<Command: Send, Query: Send, Reply: Send> + 'static
{
}

impl<S> Hosted for S where S: StateMachine<Command: Send, Query: Send, Reply: Send> + 'static {}

/// How far a turn has come.
#[expect(
    clippy::large_enum_variant,
    reason = "moving a job costs less than an allocation for each"
)]
pub(crate) enum Turn<S: StateMachine> {
    /// The state machine has to be called. Then the turn goes on: see [`ReplicaThread::take_back`] and
    /// [`ReplicaThread::resume`].
    Call(Job<S>),
    Over(Next),
}

/// The next step after a turn.
#[derive(Debug)]
pub(crate) enum Next {
    /// Run another turn immediately.
    Now,
    /// Run another turn when input arrives, or at the given time.
    Later(Option<Time>),
    /// Stop with this result.
    End(Result<(), StopError>),
}

/// Returns the time left until a deadline.
pub(super) fn until(due: Time) -> Duration {
    Duration::from_nanos((due - clock::now()).0)
}

/// The state that the driving thread owns.
pub(crate) struct ReplicaThread<S: StateMachine, F> {
    /// For registering sockets with the thread's poller.
    pub(crate) registry: Registry,
    pub(crate) replica: Replica<S>,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) front: F,
    pub(crate) log: Box<dyn LogWriter>,
    pub(crate) log_events: Inbox<LogEvent>,
    pub(crate) snapshots: Snapshots<S::Image>,
    pub(crate) resources: Resources,
    pub(crate) calls: Inbox<Call<S>>,
    /// For threads that resolve names or query other nodes.
    pub(crate) outlet: Outlet<Call<S>>,
    pub(crate) state: State<S>,
}

/// State that is kept between rounds.
pub(crate) struct State<S: StateMachine> {
    pub(super) ids: RequestIds,
    pub(super) answers: RequestMap<Waiter<S::Reply>>,
    /// Attachments of nodes that are in progress.
    pub(super) attachments: Attachments,
    /// Changes of addresses that are in progress.
    pub(super) address_changes: AddressChanges,
    pub(super) audit: Audit,
    /// Number of administrative requests for which other nodes are being asked for their identity.
    pub(super) asking: usize,
    /// Whether the latest configuration contains this node.
    pub(super) is_member: bool,
    pub(super) leader_changes: LeaderChanges,
    pub(super) outage: Outage,
    pub(super) flapping: Flapping,
    /// The last role that was observed.
    pub(super) role: Option<RoleKind>,
    pub(super) leadership: Reporters,
    pub(super) election_timeout: Span,
    pub(super) request_timeout: Span,
    /// The start of the calls of the state machine that are running.
    pub(super) calling_since: Option<Time>,
    pub(super) busy: Option<Busy>,
    /// No slow call of the state machine is logged before this time.
    pub(super) quiet_until: Time,
    /// Calls of the state machine that are not the replica's.
    pub(super) reads: MachineReads<S>,
    /// The start of the present turn.
    pub(super) start: Time,
    /// Whether more calls of clients may be waiting.
    more_calls: bool,
    /// How often actions were carried out in the present turn.
    rounds: usize,
    outputs: Vec<Output<S>>,
    transport_events: Vec<TransportEvent>,
    requests: Vec<(RequestId, Request<S>)>,
    /// Jobs for the log thread, passed on after messages were sent.
    jobs: Vec<LogJob>,
    pub(super) log_stats: LogStats,
    /// How often the disk had lost acknowledged entries.
    pub(super) disk_losses: u64,
    /// Whether a write was accepted since the last input of the node, so that further requests need no check.
    pub(super) takes_writes: bool,
    /// If the log has no space: how much must be free before it accepts writes.
    pub(super) log_needs: Option<u64>,
    /// The present stall of the disk, if any.
    pub(super) stall: Option<Stall>,
    /// Whether the node was told that its disk is full.
    pub(super) is_full: bool,
    /// When an alert last caused a recording.
    pub(crate) recorded: Option<Time>,
    pub(super) stopping: Option<Result<(), StopError>>,
    pub(crate) now: Time,
}

impl<S: StateMachine> State<S> {
    pub(super) fn new(election_timeout: Span, request_timeout: Span) -> Self {
        Self {
            ids: RequestIds::default(),
            answers: RequestMap::default(),
            attachments: Attachments::new(),
            address_changes: AddressChanges::new(),
            audit: Audit::default(),
            asking: 0,
            is_member: false,
            leader_changes: LeaderChanges::default(),
            outage: Outage::default(),
            flapping: Flapping::default(),
            role: None,
            leadership: Reporters::default(),
            election_timeout,
            request_timeout,
            calling_since: None,
            busy: None,
            quiet_until: Time(0),
            reads: MachineReads::default(),
            start: clock::now(),
            more_calls: false,
            rounds: 0,
            outputs: Vec::new(),
            transport_events: Vec::new(),
            requests: Vec::new(),
            jobs: Vec::new(),
            log_stats: LogStats::default(),
            disk_losses: 0,
            takes_writes: false,
            log_needs: None,
            stall: None,
            is_full: false,
            recorded: None,
            stopping: None,
            now: clock::now(),
        }
    }
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    /// Runs one round: collects input, passes it to the replica, and carries out the resulting actions.
    pub(crate) fn turn(&mut self, events: &Events) -> Turn<S> {
        self.take_in(events);
        self.state.start = clock::now();
        self.state.now = self.state.start;
        self.leave_hanging_machine();
        self.state.more_calls = self.hand_in();
        self.state.rounds = 0;
        self.settle()
    }

    /// Goes on with a turn during or after a call of the state machine.
    pub(crate) fn resume(&mut self) -> Turn<S> {
        self.state.now = clock::now();
        self.settle()
    }

    /// Ends a turn in which nothing is left to do, or for which there is no more time.
    fn end_turn(&mut self, quiet: bool) -> Next {
        // The front also reads the state machine.
        let at_hand = !self.replica.is_calling();
        if at_hand {
            self.front.settled(&self.replica);
        }
        self.front.flush(&self.registry);
        self.note_duration();
        if let Some(result) = self.state.stopping.take() {
            self.front.flush(&self.registry);
            // The log thread ends when `self.log` is dropped. Tell it to close the log first.
            self.log.ask(LogJob::Close);
            return Next::End(result);
        }
        if quiet && !self.state.more_calls && !(at_hand && self.front.has_work()) {
            Next::Later(self.next_deadline())
        } else {
            Next::Now
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        // Overdue work of the front waits for the state machine, which is being called.
        let front = self.front.next_deadline();
        let front = front.filter(|due| !self.replica.is_calling() || *due > self.state.now);
        let deadlines = [
            self.replica.next_deadline(),
            self.transport.next_deadline(),
            self.snapshots.next_deadline(),
            next_look(&self.state.attachments),
            next_check(&self.state.address_changes),
            front,
            self.state.leadership.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Processes readiness events and reads from the transport. Nothing is passed to the replica yet.
    fn take_in(&mut self, events: &Events) {
        let registry = &self.registry;
        self.state.now = clock::now();
        for event in events {
            if event.token() == WAKER {
                // The inboxes are always checked.
            } else if self.transport.owns(event.token()) {
                let (now, found) = (self.state.now, &mut self.state.transport_events);
                self.transport.on_ready(event, now, registry, found);
            } else {
                self.front.on_ready(event, registry);
            }
        }
        let now = self.state.now;
        self.transport
            .receive(now, registry, &mut self.state.transport_events);
        self.transport
            .tick(clock::now(), registry, &mut self.state.transport_events);
    }

    /// Passes all collected input to the replica. Returns true if more calls may be waiting.
    fn hand_in(&mut self) -> bool {
        self.hand_in_log_events();
        self.hand_in_snapshots();
        self.hand_in_transport_events();
        let mut taken = 0;
        while taken < CALLS
            && let Some(call) = self.calls.take()
        {
            self.on_call(call);
            taken += 1;
        }
        self.hand_in_requests();
        self.look_at_attachments();
        self.check_address_changes();
        // Tick last, so that a message from the leader that has arrived prevents an election timeout.
        if self
            .replica
            .next_deadline()
            .is_some_and(|due| due <= self.state.now)
        {
            self.input(Input::Tick);
        }
        self.note_outage();
        self.note_stall();
        taken == CALLS
    }

    /// Passes events of the log to the replica. Returns true if there were any.
    fn hand_in_log_events(&mut self) -> bool {
        let mut found = false;
        while let Some(event) = self.log_events.take() {
            if !found {
                // Read the clock after receiving the event, never before.
                self.state.now = clock::now();
            }
            self.on_log_event(event);
            found = true;
        }
        found
    }

    fn hand_in_transport_events(&mut self) {
        let mut found = core::mem::take(&mut self.state.transport_events);
        for event in found.drain(..) {
            match event {
                TransportEvent::Received(envelope) => self.input(Input::Receive(envelope)),
                TransportEvent::Unreachable(peer) => self.input(Input::PeerUnreachable { peer }),
                TransportEvent::Down(peer) => self.input(Input::PeerDown { peer }),
                TransportEvent::Refused(refusal) => self.replica.count_refused(refusal),
                TransportEvent::Resolve(member, name) => self.look_up(member, &name),
                TransportEvent::Identify(member, address) => self.identify(member, address),
            }
        }
        self.state.transport_events = found;
    }

    fn hand_in_requests(&mut self) {
        let mut requests = core::mem::take(&mut self.state.requests);
        let (replica, served) = (&self.replica, self.front.served());
        let untaken = self.snapshots.untaken.as_deref();
        let stored = (self.state.log_stats, self.state.disk_losses, untaken);
        let (resources, needed, transport) =
            (&self.resources, self.needed_bytes(), &*self.transport);
        let changes = (&self.state.leader_changes, self.state.outage.writes_fail());
        let status = || {
            let measured = resources.latest(needed);
            ServerStatus::new(replica, changes, stored, served, measured, transport)
        };
        self.front
            .take_requests(&mut self.state.ids, &status, &mut requests);
        for (id, request) in requests.drain(..) {
            self.on_request(id, request);
        }
        self.state.requests = requests;
    }

    pub(super) fn input(&mut self, input: Input) {
        let at = self.state.now;
        self.state.takes_writes = false;
        self.replica.handle(Event { at, input });
    }

    fn on_log_event(&mut self, event: LogEvent) {
        match event {
            LogEvent::Persisted(write, stats) => {
                self.state.log_stats = stats;
                let WriteId { store, boot, id } = write;
                self.input(Input::Persisted { store, boot, id });
            }
            LogEvent::Read(ticket, outcome) => self.input(Input::LogRead { ticket, outcome }),
            LogEvent::Wiped(store) => self.input(Input::Wiped { store }),
            LogEvent::RunningOut => self.replica.make_room(self.state.now),
            LogEvent::Full(needed) => {
                self.state.log_needs = Some(needed);
                self.note_space();
            }
            LogEvent::Available => {
                self.state.log_needs = None;
                self.note_space();
            }
            LogEvent::Failed(error) => self.lose_disk(error),
        }
    }

    /// Stops the server after a fatal disk error.
    pub(super) fn lose_disk(&mut self, error: DiskError) {
        error!(%error, "the log failed; nothing more will be acknowledged");
        self.input(Input::StorageFailed);
        self.state.stopping = Some(Err(StopError::Log(error)));
    }

    /// Carries out the replica's actions until there are none left, until the state machine has to be called, or until
    /// the limit of [`SETTLE_ROUNDS`].
    fn settle(&mut self) -> Turn<S> {
        let mut quiet = false;
        self.state.takes_writes = false;
        while !quiet && self.state.rounds < SETTLE_ROUNDS {
            self.state.rounds += 1;
            let mut outputs = core::mem::take(&mut self.state.outputs);
            self.replica.drain(&mut outputs);
            self.follow_identity();
            self.state.leadership.report(self.state.now, &self.replica);
            if let Some(state) = self.replica.take_frozen() {
                self.ask_snapshots(SnapshotJob::Hash(state));
            }
            quiet = outputs.is_empty();
            for output in outputs.drain(..) {
                match output {
                    Output::Action(action) => self.carry_out(action),
                    Output::Reply { request, result } => match result {
                        Ok(reply) => self.reply(request, Ok(reply)),
                        Err(error) => self.failed(request, error),
                    },
                    Output::Done { request, outcome } => {
                        let asker = self.asker_of(request);
                        self.answer_admin(asker, Ok(AdminOutcome::Node(outcome)));
                    }
                    Output::Snapshot { request, result } => {
                        let result = result
                            .map(AdminOutcome::Snapshot)
                            .map_err(ClientError::from);
                        self.answer_admin(request, result);
                    }
                    output @ (Output::TakeSnapshot { .. }
                    | Output::RestoreSnapshot { .. }
                    | Output::ReadChunk(_)
                    | Output::BeginReceive { .. }
                    | Output::WriteChunk { .. }
                    | Output::FinishReceive { .. }
                    | Output::RetainSnapshots { .. }) => self.move_snapshot(output),
                    Output::Registered { request, session } => {
                        self.answer(request, Answer::Session(session))
                    }
                }
            }
            self.state.outputs = outputs;
            let (now, registry) = (self.state.now, &self.registry);
            self.transport
                .flush(now, registry, &mut self.state.transport_events);
            // Write after sending messages, so that followers sync in parallel with the leader.
            self.ask_log();
            self.hand_in_transport_events();
            self.log.work();
            quiet &= !self.hand_in_log_events();
            if let Some(job) = self.next_job() {
                return Turn::Call(job);
            }
            if !quiet {
                // A client may already have sent its next command after a reply.
                self.hand_in_requests();
            }
        }
        Turn::Over(self.end_turn(quiet))
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Send(envelope) => self
                .transport
                .send(envelope, &mut self.state.transport_events),
            Action::Persist(persist) => self
                .state
                .jobs
                .push(LogJob::Write(LogTask::Persist(persist))),
            Action::ReadLog(read) => self.state.jobs.push(LogJob::Read(read)),
            Action::CompactLog(compact) => {
                self.state
                    .jobs
                    .push(LogJob::Write(LogTask::Compact(compact)));
            }
            Action::Wipe { store } => {
                // The log is wiped only after all work on snapshots has ended.
                self.snapshots.end();
                self.state.jobs.push(LogJob::Write(LogTask::Wipe(store)));
            }
            Action::Observed(observation) => self.observe(observation),
            Action::Alert(alert) => {
                self.alert(&alert);
                self.record_alert(&alert);
            }
            Action::Halt(reason) => {
                report_halt(reason);
                self.record_halt(reason);
                self.stop(Err(StopError::Halted(reason)));
            }
            Action::Apply { .. }
            | Action::Resolve { .. }
            | Action::TakeSnapshot
            | Action::RestoreSnapshot { .. }
            | Action::ReceiveSnapshot { .. } => {
                unreachable!("the replica carries out these actions itself")
            }
            other => unreachable!("unknown action: {other:?}"),
        }
    }

    fn ask_log(&mut self) {
        // The queue is bounded by the node, which limits its writes in flight and reads once for each peer.
        let mut jobs = self.state.jobs.drain(..);
        let asked = jobs.all(|job| self.log.ask(job));
        drop(jobs);
        if !asked && self.state.stopping.is_none() {
            // The log thread has ended. Its last event may contain the reason.
            let failure =
                core::iter::from_fn(|| self.log_events.take()).find_map(|event| match event {
                    LogEvent::Failed(error) => Some(StopError::Log(error)),
                    LogEvent::Persisted(..)
                    | LogEvent::Read(..)
                    | LogEvent::Wiped(_)
                    | LogEvent::RunningOut
                    | LogEvent::Full(_)
                    | LogEvent::Available => None,
                });
            let failure = failure.unwrap_or(StopError::Panicked { thread: "log" });
            self.stop(Err(failure));
        }
    }

    /// Stops after this round. The first result is kept.
    pub(super) fn stop(&mut self, result: Result<(), StopError>) {
        self.state.stopping.get_or_insert(result);
    }
}
