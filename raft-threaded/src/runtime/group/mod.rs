//! A replica with its clients, its snapshots and its administration.
//!
//! Read first: [`AnyGroup`], through which the host drives it.

mod admin;
pub(crate) mod calls;
mod history;
pub(crate) mod machine_calls;
mod membership;
mod peers;
pub(crate) mod publisher;
pub(crate) mod replies;
mod requests;
mod snapshots;

use std::sync::Arc;

use bytes::Bytes;
use mio::Registry;
use raft_core::replica::{
    Admin, MachineFailure, Output, Position, Replica, RequestError, SnapshotBackoff, SnapshotJob,
    StateMachine,
};
use raft_core::wal::{DiskError, LogTask};
use raft_core::{
    Action, Body, Envelope, Event, Input, Member, Observation, Options, Outcome, Refusal,
    RequestId, RestoreError, Restored, Span, Time,
};
use tracing::{error, info};

use self::calls::Call;
use self::history::Autosave;
use self::machine_calls::MachineReads;
use self::publisher::Publisher;
use self::replies::Waiter;
use crate::base::clock;
use crate::base::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::base::request_map::RequestMap;
use crate::runtime::front::Front;
use crate::runtime::host::io::{AnyGroup, Io, Job, JobDone};
use crate::runtime::leadership::Subscribers;
use crate::runtime::report::Reporter;
use crate::runtime::report::alerts::report_halt;
use crate::runtime::report::incidents::{self, MEMORY_BYTES};
use crate::runtime::request::{AdminOutcome, Answer, Request, RequestIds};
use crate::storage::log::writer::{LogEvent, LogJob, WriteId};
use crate::storage::snapshots::{SnapshotWorkers, Work};
use crate::types::error::{ClientError, StopError};

/// Maximum number of calls from in-process clients per round.
const CALLS: usize = 4_096;
/// Capacity of the queue of these calls.
const CALLS_WAITING: usize = 8_192;
/// The interval between two comparisons of the members' states, unless `Server::compare_states` sets another one.
const COMPARE_INTERVAL: Span = Span::from_millis(600_000);
/// How long an attachment waits for a leader.
const LEADER_TIMEOUT: Span = Span::from_millis(30_000);

/// A state machine that can be sent between threads, with its commands, queries and replies.
///
/// Implemented automatically for every such [`StateMachine`].
pub(crate) trait Hosted:
    StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static
{
}

impl<S> Hosted for S where S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static {}

/// A replica, and the state that a server keeps for it.
pub(crate) struct Group<S: StateMachine, F> {
    replica: Replica<S>,
    front: F,
    snapshots: SnapshotWorkers<S::Image>,
    backoff: SnapshotBackoff,
    /// Whether the latest attempt to take a snapshot failed for lack of space.
    snapshot_lacks_space: bool,
    admin: Admin,
    reporter: Reporter,
    autosave: Autosave,
    leadership: Subscribers,
    publisher: Publisher,
    calls: Inbox<Call<S>>,
    /// For clients, and for threads that query other nodes.
    pub(crate) outlet: Outlet<Call<S>>,
    ids: RequestIds,
    waiters: RequestMap<Waiter<S::Reply>>,
    /// Calls of the state machine that are not the replica's.
    reads: MachineReads<S>,
    /// Number of administrative requests for which other nodes are being asked for their identity.
    asking: usize,
    request_timeout: Span,
    /// The start of the calls of the state machine that are running.
    calling_since: Option<Time>,
    /// Whether a write was accepted since the last input of the node, so that further requests need no check.
    takes_writes: bool,
    /// Forwarded proposals that wait for the front. Each peer limits how many it has in flight.
    held: Vec<Input>,
    outputs: Vec<Output<S>>,
    requests: Vec<(RequestId, Request<S>)>,
}

impl<S: Hosted, F: Front<S>> Group<S, F> {
    /// Creates the replica. If the host has threads of its own, it goes on during calls of the state machine.
    pub(crate) fn new(
        (options, restored): (Options, Restored),
        (machine, front): (S, F),
        snapshots: SnapshotWorkers<S::Image>,
        wakeup: &Arc<Wakeup>,
        has_threads: bool,
    ) -> Result<Self, RestoreError> {
        let mut replica = Replica::new(clock::now(), options, restored, machine)?;
        replica.contain_panics();
        replica.time_calls(clock::now);
        if has_threads {
            replica.defer_calls();
        }
        replica.record(MEMORY_BYTES);
        replica.compare_states(COMPARE_INTERVAL);
        let (outlet, calls) = inbox(CALLS_WAITING, wakeup);
        Ok(Self {
            reporter: Reporter::new(&replica.status(), options.election_timeout),
            replica,
            front,
            snapshots,
            backoff: SnapshotBackoff::new(&options),
            snapshot_lacks_space: false,
            admin: Admin::new(&options, LEADER_TIMEOUT),
            autosave: Autosave::default(),
            leadership: Subscribers::default(),
            publisher: Publisher::new(&options),
            calls,
            outlet,
            ids: RequestIds::default(),
            waiters: RequestMap::default(),
            reads: MachineReads::default(),
            asking: 0,
            request_timeout: options.request_timeout,
            calling_since: None,
            takes_writes: false,
            held: Vec::new(),
            outputs: Vec::new(),
            requests: Vec::new(),
        })
    }

    /// Stops the server after a fatal disk error.
    fn lose_disk(&mut self, io: &mut Io, error: DiskError) {
        error!(%error, "the log failed; nothing more will be acknowledged");
        self.input(io.now, Input::StorageFailed);
        io.stopping = Some(Err(StopError::Log(error)));
    }

    /// Stops the server after a failure of the program's code. Waiting clients learn that it has stopped.
    fn lose_machine(&self, io: &mut Io, failure: Box<MachineFailure>) {
        if !matches!(io.stopping, Some(Err(_))) {
            let error = StopError::Machine(failure);
            error!("stopping: {error}");
            self.record_now(io, "the state machine failed");
            io.stopping = Some(Err(error));
        }
    }

    /// Updates the transport after the node has joined or left a cluster.
    fn follow_identity(&self, io: &mut Io) {
        let identity = self.replica.identity();
        if identity != io.transport.identity() {
            info!(cluster = %identity.cluster, store = %identity.member.store, "the node's identity has changed");
            io.transport.set_identity(identity, io.now, &io.registry);
        }
    }

    fn on_output(&mut self, io: &mut Io, output: Output<S>) {
        match output {
            Output::Action(action) => self.on_action(io, action),
            Output::Reply { request, result } => match result {
                Ok(reply) => self.answer(request, Answer::Reply(reply)),
                Err(RequestError::Panicked) => {
                    let panic = self.replica.take_panic(request);
                    let error = panic.map_or(RequestError::Panicked.into(), ClientError::Panicked);
                    self.fail(io, request, error);
                }
                Err(error) => self.finished(io, request, Err(error)),
            },
            Output::Done {
                request,
                outcome: Outcome::ReadReady(index),
            } => {
                let position = Position::after(self.replica.identity(), index);
                self.answer(request, Answer::Admin(AdminOutcome::Position(position)));
            }
            Output::Done { request, outcome } => self.finished(io, request, Ok(outcome)),
            Output::Registered { request, session } => {
                self.answer(request, Answer::Session(session))
            }
            Output::Snapshot { request, result } => {
                let result = result.map(AdminOutcome::Snapshot);
                let result = result.map_err(|refusal| self.reporter.snapshot_error(refusal));
                self.answer_admin(io, request, result);
            }
            Output::TakeSnapshot { .. }
            | Output::RestoreSnapshot { .. }
            | Output::ReadChunk(_)
            | Output::BeginReceive { .. }
            | Output::WriteChunk { .. }
            | Output::FinishReceive { .. }
            | Output::RetainSnapshots { .. } => {
                let job = output.into_snapshot_job().expect("each of them has a job");
                self.queue_snapshot_work(io, Work::Job(job));
            }
        }
    }

    fn on_action(&mut self, io: &mut Io, action: Action) {
        match action {
            Action::Send(envelope) => io.transport.send(envelope, &mut io.transport_events),
            Action::Persist(persist) => io.log_jobs.push(LogJob::Write(LogTask::Persist(persist))),
            Action::ReadLog(read) => io.log_jobs.push(LogJob::Read(read)),
            Action::CompactLog(up_to) => io.log_jobs.push(LogJob::Write(LogTask::Compact(up_to))),
            Action::Wipe { store } => {
                // The log is wiped only after all work on snapshots has ended.
                self.snapshots.end();
                io.log_jobs.push(LogJob::Write(LogTask::Wipe(store)));
            }
            Action::Observed(observation) => {
                self.reporter
                    .observe(&io.view(self.replica.status()), &observation);
                self.keep_history(io);
                if let Observation::Configuration { id, configuration } = observation {
                    self.admin.configured(id, &configuration);
                    io.transport.set_members(&configuration, io.now);
                }
            }
            Action::Alert(alert) => {
                let view = io.view(self.replica.status());
                self.reporter
                    .alert(&view, &alert, self.replica.divergence());
                if self.reporter.is_incident(&alert, io.now)
                    && let Some(incident) = self.incident(io, &alert.to_string())
                {
                    incident.save_in_background();
                }
            }
            Action::Halt(reason) => {
                report_halt(reason);
                if incidents::is_recorded(reason) {
                    self.record_now(io, &format!("the node halted: {reason}"));
                }
                io.stop(Err(StopError::Halted(reason)));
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
}

impl<S: Hosted, F: Front<S>> AnyGroup for Group<S, F> {
    fn on_ready(&mut self, event: &mio::event::Event, registry: &Registry) {
        self.front.on_ready(event, registry);
    }

    fn input(&mut self, at: Time, input: Input) {
        self.takes_writes = false;
        self.replica.handle(Event { at, input });
    }

    fn receive(&mut self, now: Time, envelope: Box<Envelope>) {
        let is_write = matches!(envelope.body, Body::ForwardProposals { .. });
        let input = Input::Receive(envelope);
        if is_write && (!self.held.is_empty() || self.front.holds_writes()) {
            self.held.push(input);
        } else {
            self.input(now, input);
        }
    }

    fn receive_opaque(&mut self, from: Member, message: Bytes) {
        self.front.receive(from, message);
    }

    fn on_log_event(&mut self, io: &mut Io, event: LogEvent) {
        let input = match event {
            LogEvent::Persisted(WriteId { store, boot, id }, stats) => {
                io.log_stats = stats;
                Input::Persisted { store, boot, id }
            }
            LogEvent::Read(ticket, outcome) => Input::LogRead { ticket, outcome },
            LogEvent::Wiped(store) => Input::Wiped { store },
            LogEvent::Full(needed) => self.backoff.log_needs(Some(needed)),
            LogEvent::Available => {
                self.retry_snapshot(io);
                self.backoff.log_needs(None)
            }
            LogEvent::RunningOut => return self.replica.make_room(io.now),
            LogEvent::Failed(error) => return self.lose_disk(io, error),
        };
        self.input(io.now, input);
    }

    fn count_refused(&mut self, refusal: Refusal) {
        self.replica.count_refused(refusal);
    }

    fn take_input(&mut self, io: &mut Io) -> bool {
        self.leave_hanging_machine(io);
        self.take_snapshot_events(io);
        let mut taken = 0;
        while taken < CALLS
            && let Some(call) = self.calls.take()
        {
            self.on_call(io, call);
            taken += 1;
        }
        self.take_requests(io);
        if self.admin.next_deadline().is_some() {
            self.poll_admin(io);
        }
        // Tick last, so that a message from the leader that has arrived prevents an election timeout.
        let deadline = self.replica.next_deadline();
        if deadline.is_some_and(|due| due <= io.now) {
            self.input(io.now, Input::Tick);
        }
        if self.reporter.is_due(io.now) {
            self.reporter.check(&io.view(self.replica.status()));
            self.keep_history(io);
        }
        taken == CALLS
    }

    fn take_requests(&mut self, io: &mut Io) {
        let mut requests = core::mem::take(&mut self.requests);
        let (replica, served, backoff) = (&self.replica, self.front.served(), &self.backoff);
        let status = || {
            self.reporter
                .status(io, replica.into(), served, backoff.needed_bytes())
        };
        self.front
            .take_requests(&mut self.ids, &status, &mut requests);
        for (id, request) in requests.drain(..) {
            self.on_request(io, id, request);
        }
        self.requests = requests;
        if self.may_release_held() {
            for input in core::mem::take(&mut self.held) {
                self.input(io.now, input);
            }
        }
    }

    fn carry_out(&mut self, io: &mut Io) -> bool {
        self.takes_writes = false;
        let mut outputs = core::mem::take(&mut self.outputs);
        self.publisher.share_commit(io.now, &mut self.replica);
        self.replica.drain(&mut outputs);
        if let Some(failure) = self.replica.machine_failure() {
            self.lose_machine(io, Box::new(failure.clone()));
            outputs.clear();
        } else if let Some(panic) = self.replica.take_image_panic() {
            self.reporter.note_snapshot_panic(panic);
        }
        self.follow_identity(io);
        self.leadership.report(io.now, &self.replica);
        if let Some(state) = self.replica.take_frozen() {
            self.queue_snapshot_work(io, Work::Job(SnapshotJob::Hash(state)));
        }
        let has_outputs = !outputs.is_empty();
        for output in outputs.drain(..) {
            self.on_output(io, output);
        }
        self.outputs = outputs;
        self.publisher.publish(io.now, &mut self.replica);
        has_outputs
    }

    fn next_job(&mut self) -> Option<Job> {
        self.due_calls()
    }

    fn take_back(&mut self, io: &mut Io, done: JobDone) {
        self.finish_calls(io, done);
    }

    fn end_turn(&mut self, io: &mut Io, start: Time) -> bool {
        // The front also reads the state machine.
        let at_hand = !self.replica.is_calling() && self.replica.machine_failure().is_none();
        let has_messages = at_hand && self.settle_front(io);
        self.front.flush(&io.registry);
        self.reporter
            .note_turn(start, self.replica.take_longest_call());
        if io.stopping.is_some() {
            self.end_history(io);
            self.front.flush(&io.registry);
        }
        has_messages || self.may_release_held() || at_hand && self.front.has_work()
    }

    fn next_deadline(&self, now: Time) -> Option<Time> {
        // Overdue work of the front waits for the state machine, which is being called.
        let front = self.front.next_deadline();
        let deadlines = [
            self.replica.next_deadline(),
            self.backoff.next_deadline(),
            self.admin.next_deadline(),
            self.leadership.next_deadline(),
            self.publisher.next_deadline(),
            self.reporter.next_deadline(self.autosave.next.is_some()),
            front.filter(|due| !self.replica.is_calling() || *due > now),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn record_panic(&self, io: &Io) {
        self.record_now(io, "the server panicked");
    }
}
