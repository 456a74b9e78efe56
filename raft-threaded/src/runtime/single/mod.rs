//! The engine of a server, with its own log and its own snapshot threads.
//!
//! Read first: [`LocalReplicas`], through which the main loop drives it.

mod nodes;
mod outputs;
mod peers;
mod snapshots;
mod stop;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use mio::Registry;
use raft_core::engine::{AskError, Engine, LogResult, Output};
use raft_core::groups::ReplicaId;
use raft_core::record::{Kind, Note};
use raft_core::replica::{MachineFailure, ReplicaInput, StateMachine, Task};
use raft_core::wal::{DiskError, LaneEvent};
use raft_core::{Body, Envelope, Event, Input, Member, Options, Refusal, RequestId, Span, Time};
use tracing::error;

use crate::error::StopError;
use crate::log_limit::LogLimit;
use crate::os::clock;
use crate::runtime::front::Front;
use crate::runtime::group::calls::{Addressed, Call, CallOutlet};
use crate::runtime::group::machine_calls::MachineJob;
use crate::runtime::group::{CALLS, Group, GroupState, SendMachine};
use crate::runtime::main_loop::io::{HandOver, Io, Job, LocalReplicas};
use crate::runtime::report::{Reporter, links};
use crate::runtime::request::Request;
use crate::storage::log::writer::LogEvent;
use crate::storage::snapshots::{SnapshotWorkers, Work};
use crate::threads::channel::Sender;
use crate::threads::inbox::{Inbox, Wakeup, inbox};
use crate::transport::Reported;

/// The most calls in which a front writes its last replies. A limit of time would cost the clients
/// of a slow or paused process their replies.
const LAST_FLUSHES_MAX: u32 = 1 << 20;
/// Capacity of the queue of calls from in-process clients.
const CALLS_WAITING: usize = 8_192;

/// An engine, and the state that a server keeps for it.
pub(crate) struct Single<S: StateMachine, F> {
    engine: Engine<S>,
    options: Options,
    state: GroupState<S, F>,
    snapshots: SnapshotWorkers<S>,
    /// The calls of the state machine that the latest drain has returned.
    task: Option<Task<S>>,
    /// Whether the latest attempt to take a snapshot failed for lack of space.
    snapshot_lacks_space: bool,
    /// Limits the warnings about a verdict that cannot be stored.
    verdict_warnings: LogLimit,
    /// Whether the log has no space for its next segment and the next snapshot.
    log_lacks_space: bool,
    /// The clients and orders that the ports for remote clients have refused, and how many of them the history has.
    pub(crate) refused_by_ports: Arc<AtomicU64>,
    noted_refusals: u64,
    /// The changes of the formation in progress: the id of the engine, and that in the history.
    own_changes: Vec<(RequestId, RequestId)>,
    /// For threads that ask other nodes.
    outlet: CallOutlet<S>,
    calls: Inbox<Addressed<S>>,
    /// Whether a planned stop has closed `calls`.
    pub(crate) is_closed: Arc<AtomicBool>,
    /// The latest id that the front has taken. It may hold a request back, and pass it later.
    last_front_id: RequestId,
    /// Forwarded proposals that wait for the front. Each peer limits how many it has in flight.
    held: Vec<Input>,
    outputs: Vec<Output<S>>,
    requests: Vec<(RequestId, Request<S>)>,
}

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    /// Returns the server's side of an engine, and the outlet for its clients.
    pub(crate) fn new(
        options: Options,
        engine: Engine<S>,
        front: F,
        snapshots: SnapshotWorkers<S>,
        wakeup: &Arc<Wakeup>,
    ) -> (Self, CallOutlet<S>) {
        let status = engine.replica().status();
        let to = ReplicaId {
            group: status.identity.group,
            store: status.identity.member.store,
            boot: status.boot,
        };
        let (outlet, calls) = inbox(CALLS_WAITING, wakeup);
        let outlet = CallOutlet { outlet, to };
        let reporter = Reporter::new(&status, options.election_timeout);
        let single = Self {
            engine,
            options,
            state: GroupState::new(&options, front, reporter, outlet.clone()),
            snapshots,
            task: None,
            snapshot_lacks_space: false,
            verdict_warnings: LogLimit::default(),
            log_lacks_space: false,
            refused_by_ports: Arc::default(),
            noted_refusals: 0,
            own_changes: Vec::new(),
            outlet: outlet.clone(),
            calls,
            is_closed: Arc::default(),
            last_front_id: RequestId(0),
            held: Vec::new(),
            outputs: Vec::new(),
            requests: Vec::new(),
        };
        (single, outlet)
    }

    const fn group(&mut self) -> Group<'_, S, F> {
        let replica = self.engine.replica_mut();
        let state = &mut self.state;
        Group { replica, state }
    }

    /// Whether the state machine can be read.
    fn has_machine(&self) -> bool {
        !self.engine.replica().is_calling() && self.engine.replica().machine_failure().is_none()
    }

    /// Stops the server after a fatal disk error.
    fn lose_disk(&mut self, io: &mut Io, error: DiskError) {
        error!(%error, "the log failed; nothing more will be acknowledged");
        self.input(io.now, Input::StorageFailed);
        io.stopping = Some(Err(StopError::Log(error)));
    }

    /// Stops the server after a failure of the program's code. Waiting clients learn that it has stopped.
    fn lose_machine(&mut self, io: &mut Io, failure: Box<MachineFailure>) {
        if !matches!(io.stopping, Some(Err(_))) {
            let error = StopError::Machine(failure);
            error!("stopping: {error}");
            self.group().record_now(io, "the state machine failed");
            io.stopping = Some(Err(error));
        }
    }

    fn note_refusals_of_ports(&mut self, now: Time) {
        let refused = self.refused_by_ports.load(Ordering::Relaxed);
        let count = refused - core::mem::replace(&mut self.noted_refusals, refused);
        if count > 0 {
            let mut note = Note::new(
                now,
                Kind::Refused,
                "a port refused remote clients or their orders; the log has the reason",
            );
            note.count = count;
            self.state.reporter.journal.add(note);
        }
    }
}

impl<S: SendMachine, F: Front<S>> LocalReplicas for Single<S, F> {
    fn on_ready(&mut self, event: &mio::event::Event, registry: &Registry) {
        self.state.front.on_ready(event, registry);
    }

    fn input(&mut self, at: Time, input: Input) {
        self.state.takes_writes = false;
        self.engine.handle(Event { at, input });
    }

    fn receive(&mut self, now: Time, envelope: Box<Envelope>) {
        let is_write = matches!(envelope.body, Body::ForwardProposals { .. });
        let input = Input::Receive(envelope);
        if is_write && (!self.held.is_empty() || self.state.front.holds_writes()) {
            self.held.push(input);
        } else {
            self.input(now, input);
        }
    }

    fn receive_opaque(&mut self, now: Time, from: Member, message: Bytes) {
        match message.split_first() {
            Some((&links::MESSAGE, report)) => {
                self.state.reporter.link_reports.receive(from, report, now)
            }
            Some(_) | None => self.state.front.receive(from, message),
        }
    }

    fn answered(&mut self, io: &Io, question: u64, answer: Result<Reported, AskError>) {
        self.on_answer(io, question, answer);
    }

    fn on_log_event(&mut self, io: &mut Io, event: LogEvent) {
        match event {
            LogEvent::Engine(done, stats) => {
                io.log_stats = stats;
                if let LogResult::Lane(LaneEvent::RunningOut | LaneEvent::Full(_)) = done.result {
                    self.log_lacks_space = true;
                } else if let LogResult::Lane(LaneEvent::Available) = done.result {
                    self.log_lacks_space = false;
                    // The replica repeats that snapshot now.
                    self.snapshot_lacks_space = false;
                }
                self.state.takes_writes = false;
                self.engine.complete(io.now, done);
            }
            LogEvent::Failed(error) => self.lose_disk(io, error),
            LogEvent::Shared(_) | LogEvent::VerdictFailed(..) => {
                unreachable!("a server has a log of its own")
            }
        }
    }

    fn count_refused(&mut self, refusal: Refusal) {
        let input = ReplicaInput::MessageRefused(refusal);
        self.engine.replica_mut().report(clock::now(), input);
    }

    fn take_input(&mut self, io: &mut Io) -> bool {
        self.group().report_hanging_machine(io);
        self.take_snapshot_events(io);
        let mut taken = 0;
        while taken < CALLS
            && let Some((_, call)) = self.calls.take()
        {
            if let Call::Peers(call) = call {
                self.on_peers_call(io, call);
            } else {
                self.group().on_call(io, call);
                self.pass_order(io);
            }
            taken += 1;
        }
        self.take_requests(io);
        // Tick last, so that a message from the leader that has arrived prevents an election timeout.
        let deadline = self.engine.next_deadline();
        if deadline.is_some_and(|due| due <= io.now) {
            if self.engine.has_open_requests() {
                self.before_administration(io);
            }
            self.input(io.now, Input::Tick);
            self.report_formation(io.now);
        }
        if self.state.reporter.is_due(io.now) {
            self.state
                .reporter
                .check(&io.view(self.engine.replica().status()));
            self.state.reporter.link_reports.send(
                &self.engine.replica().status(),
                &mut *io.transport,
                io.now,
            );
            self.note_refusals_of_ports(io.now);
            if let Some(bytes) = io.resources.spare_bytes() {
                self.engine
                    .replica_mut()
                    .report(io.now, ReplicaInput::FreeDiskBytes(bytes));
            }
            self.group().keep_history(io);
        }
        taken == CALLS
    }

    fn take_requests(&mut self, io: &mut Io) {
        if self.state.retries_due() <= io.now {
            self.group().run_retries(io);
        }
        let mut requests = core::mem::take(&mut self.requests);
        let replica = self.engine.replica();
        let machine = self.has_machine().then(|| replica.unchecked_machine());
        let served = self.state.front.status();
        let status = || {
            let process = io.status(replica.diagnostics().needed_bytes);
            self.state.reporter.status(process, replica.into(), served)
        };
        let ids = &mut self.state.ids;
        let before = ids.last();
        let front = &mut self.state.front;
        front.take_requests(ids, machine, &status, &mut requests);
        if ids.last() > before {
            self.last_front_id = ids.last();
        }
        self.state.open_of_front += requests.len();
        for (id, request) in requests.drain(..) {
            // Otherwise the front could get the reply of a client in this process.
            assert!(
                id <= self.last_front_id && self.state.waiters.get(id).is_none(),
                "expected an id from the `ids` of `Front::take_requests`, found {id}"
            );
            self.group().on_request(io, id, request);
            self.pass_order(io);
        }
        self.requests = requests;
        if self.may_release_held() {
            for input in core::mem::take(&mut self.held) {
                self.input(io.now, input);
            }
        }
    }

    fn carry_out(&mut self, io: &mut Io) -> bool {
        self.state.takes_writes = false;
        let mut outputs = core::mem::take(&mut self.outputs);
        self.state
            .publisher
            .share_commit(io.now, self.engine.replica_mut());
        self.engine.drain(&mut outputs);
        if let Some(failure) = self.engine.replica().machine_failure() {
            self.lose_machine(io, Box::new(failure.clone()));
            // A task has the state machine, which must return to its replica. A verdict has to
            // outlast this start.
            outputs.retain(|output| matches!(output, Output::Call(_) | Output::Log(_)));
        }
        self.state.leadership.report(io.now, self.engine.replica());
        let has_outputs = !outputs.is_empty();
        for output in outputs.drain(..) {
            self.on_output(io, output);
        }
        self.outputs = outputs;
        self.group().refuse_exports_if_halted(io);
        while let Some(copy) = self.state.copies.pop() {
            self.queue_snapshot_work(io, Work::Backup(copy));
        }
        self.state.publisher.publish(io.now, self.engine.replica());
        has_outputs
    }

    fn next_job(&mut self) -> Option<Job> {
        let task = self.task.take();
        self.group().due_calls(task)
    }

    fn take_back(&mut self, io: &mut Io, done: Job) {
        self.group().finish_calls(io, &mut MachineJob::of(done));
    }

    fn end_turn(&mut self, io: &mut Io, start: Time) -> bool {
        // The front also reads the state machine.
        let at_hand = self.has_machine();
        let has_messages = at_hand && self.settle_front(io);
        let has_replies = self.state.front.flush(&io.registry);
        self.state.reporter.note_turn(start);
        if io.stopping.is_some() {
            self.group().end_history(io);
            for _ in 0..LAST_FLUSHES_MAX {
                if !self.state.front.flush(&io.registry) {
                    break;
                }
            }
        }
        let front = &self.state.front;
        let has_requests = front.has_input() || at_hand && front.has_work();
        has_messages || has_replies || has_requests || self.may_release_held()
    }

    fn next_deadline(&self, now: Time) -> Option<Time> {
        // Overdue work of the front waits for the state machine, which is being called.
        let front = self.state.front.next_deadline();
        let deadlines = [
            self.engine.next_deadline(),
            self.state.next_deadline(),
            self.state
                .reporter
                .next_deadline(self.state.autosave.next.is_some() || self.state.front.has_notes()),
            front.filter(|due| !self.engine.replica().is_calling() || *due > now),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn hand_over(&mut self, io: &mut Io, _limit: Span, done: Sender<HandOver>) {
        self.retire(io, done);
    }

    fn close_retries(&mut self, _now: Time, deadline: Time) -> bool {
        self.group().close_retries(deadline)
    }

    fn has_requests(&self) -> bool {
        self.state.has_requests()
    }

    fn refuse_queued_calls(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.calls.close(|(_, call)| call.refuse());
    }

    fn record_panic(&mut self, io: &Io) {
        self.group().record_now(io, "the server panicked");
    }
}
