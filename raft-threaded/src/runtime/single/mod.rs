//! The only replica of a server, with its own log and its own snapshot threads.
//!
//! Read first: [`LocalReplicas`], through which the main loop drives it.

mod formation;
mod peers;
mod snapshots;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mio::Registry;
use raft_core::record::{Kind, Note};
use raft_core::replica::{
    Formation, MachineFailure, Output, Replica, SnapshotBackoff, SnapshotJob, StateMachine,
};
use raft_core::wal::{DiskError, LaneEvent, LogTask};
use raft_core::{
    Action, Body, Envelope, Event, Input, Member, Observation, Options, Refusal, RequestId,
    RestoreError, Restored, Span, Time,
};
use tracing::{error, info};

use self::formation::FormationDriver;
use crate::base::clock;
use crate::base::inbox::{Inbox, Wakeup, inbox};
use crate::runtime::front::Front;
use crate::runtime::group::calls::{Addressed, Call, CallOutlet};
use crate::runtime::group::machine_calls::{MachineJob, report_overdue_deadline};
use crate::runtime::group::{CALLS, Group, GroupState, SendMachine, id_of};
use crate::runtime::main_loop::io::{Io, Job, LocalReplicas};
use crate::runtime::report::Reporter;
use crate::runtime::report::alerts::report_halt;
use crate::runtime::report::incidents::{self, MEMORY_BYTES};
use crate::runtime::report::{links, recorder};
use crate::runtime::request::Request;
use crate::storage::log::writer::{LogEvent, LogJob};
use crate::storage::snapshots::{SnapshotWorkers, StoredBeside, Work};
use crate::storage::verdict::StoredVerdict;
use crate::types::error::StopError;

/// Capacity of the queue of calls from in-process clients.
const CALLS_WAITING: usize = 8_192;
/// The interval between two comparisons of the members' states, unless `Server::compare_states` sets another one.
const COMPARE_INTERVAL: Span = Span::from_millis(600_000);

/// A replica, and the state that a server keeps for it.
pub(crate) struct Single<S: StateMachine, F> {
    replica: Replica<S>,
    state: GroupState<S, F>,
    snapshots: SnapshotWorkers<S::Image>,
    backoff: SnapshotBackoff,
    /// Whether the latest attempt to take a snapshot failed for lack of space.
    snapshot_lacks_space: bool,
    /// When to look for the file of the latest snapshot. `None` while that is under way, and without a data folder.
    check_snapshot_at: Option<Time>,
    /// Whether the log has no space for its next segment and the next snapshot.
    log_lacks_space: bool,
    /// The clients and orders that the ports for remote clients have refused, and how many of them the history has.
    pub(crate) refused_by_ports: Arc<AtomicU64>,
    noted_refusals: u64,
    stored_verdict: StoredVerdict,
    peers: FormationDriver<S>,
    calls: Inbox<Addressed<S>>,
    /// Forwarded proposals that wait for the front. Each peer limits how many it has in flight.
    held: Vec<Input>,
    outputs: Vec<Output<S>>,
    requests: Vec<(RequestId, Request<S>)>,
}

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    /// Creates the replica, and the outlet for its clients. If the server has threads of its own, it goes on during calls of
    /// the state machine.
    pub(crate) fn new(
        (options, restored, stored): (Options, Restored, StoredBeside),
        (machine, front): (S, F),
        snapshots: SnapshotWorkers<S::Image>,
        wakeup: &Arc<Wakeup>,
        has_threads: bool,
        seed: u128,
    ) -> Result<(Self, CallOutlet<S>), RestoreError> {
        let StoredBeside { verdict, formation } = stored;
        let to = id_of(&restored);
        let mut replica = Replica::new(clock::now(), options, restored, machine, seed)?;
        replica.contain_panics();
        replica.apply_from_memory();
        replica.time_calls(clock::now);
        if has_threads {
            replica.defer_calls();
        }
        replica.record(MEMORY_BYTES);
        replica.compare_states(COMPARE_INTERVAL);
        if let Some(index) = verdict {
            replica.recall_verdict(index);
        }
        if let Some(input) = Formation::first_input(&replica.status(), formation.as_deref()) {
            let at = clock::now();
            replica.handle(Event { at, input });
        }
        let (outlet, calls) = inbox(CALLS_WAITING, wakeup);
        let outlet = CallOutlet { outlet, to };
        let reporter = Reporter::new(&replica.status(), options.election_timeout);
        let single = Self {
            replica,
            state: GroupState::new(&options, front, reporter, outlet.clone()),
            snapshots,
            backoff: SnapshotBackoff::new(&options),
            snapshot_lacks_space: false,
            check_snapshot_at: Some(clock::now()),
            log_lacks_space: false,
            refused_by_ports: Arc::default(),
            noted_refusals: 0,
            stored_verdict: StoredVerdict::new(verdict.is_some()),
            peers: FormationDriver::new(options, formation, outlet.clone()),
            calls,
            held: Vec::new(),
            outputs: Vec::new(),
            requests: Vec::new(),
        };
        Ok((single, outlet))
    }

    const fn group(&mut self) -> Group<'_, S, F> {
        let replica = &mut self.replica;
        let state = &mut self.state;
        Group { replica, state }
    }

    /// Whether the state machine can be read.
    fn has_machine(&self) -> bool {
        !self.replica.is_calling() && self.replica.machine_failure().is_none()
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

    /// Updates the transport after the node has joined or left a cluster.
    fn follow_identity(&mut self, io: &mut Io) {
        let identity = self.replica.identity();
        if identity != io.transport.identity() {
            info!(cluster = %identity.cluster, store = %identity.member.store, "the node's identity has changed");
            io.transport.set_identity(identity, io.now, &io.registry);
            self.follow_list(io);
        }
    }

    fn on_output(&mut self, io: &mut Io, output: Output<S>) {
        match output {
            Output::Action(action) => self.on_action(io, action),
            Output::Reply { .. }
            | Output::Done { .. }
            | Output::Registered { .. }
            | Output::Snapshot { .. } => self.group().end_request(io, output),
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
                io.recorder.complete(recorder::Job::Erase);
                io.log_jobs.push(LogJob::Write(LogTask::Wipe(store)));
            }
            Action::Observed(observation) => {
                self.state
                    .reporter
                    .observe(&io.view(self.replica.status()), &observation);
                self.group().keep_history(io);
                if let Observation::Configuration { id, configuration } = observation {
                    self.state.admin.configured(id, &configuration);
                    if !self.follow_list(io) {
                        io.transport.set_members(&configuration, io.now);
                    }
                }
            }
            Action::Alert(alert) => {
                let view = io.view(self.replica.status());
                self.state
                    .reporter
                    .alert(&view, &alert, self.replica.divergence());
                self.group().record_alert(io, &alert);
            }
            Action::Halt(reason) => {
                report_halt(reason);
                if incidents::is_recorded(reason) {
                    self.group()
                        .record_now(io, &format!("the node halted: {reason}"));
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

impl<S: SendMachine, F: Front<S>> LocalReplicas for Single<S, F> {
    fn on_ready(&mut self, event: &mio::event::Event, registry: &Registry) {
        self.state.front.on_ready(event, registry);
    }

    fn input(&mut self, at: Time, input: Input) {
        self.group().input(at, input);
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

    fn on_log_event(&mut self, io: &mut Io, event: LogEvent) {
        let input = match event {
            LogEvent::Lane(event, stats) => {
                io.log_stats = stats;
                match event {
                    LaneEvent::Input(input) => input,
                    LaneEvent::Full(needed) => {
                        self.log_lacks_space = true;
                        self.backoff.log_needs(Some(needed))
                    }
                    LaneEvent::Available => {
                        self.log_lacks_space = false;
                        self.retry_snapshot(io);
                        self.backoff.log_needs(None)
                    }
                    LaneEvent::RunningOut => {
                        self.log_lacks_space = true;
                        return self.replica.make_room(io.now);
                    }
                    other => unreachable!("unknown event: {other:?}"),
                }
            }
            LogEvent::Read(ticket, outcome) => Input::LogRead { ticket, outcome },
            LogEvent::Failed(error) => return self.lose_disk(io, error),
            LogEvent::Shared(_) => unreachable!("a server has a log of its own"),
        };
        self.input(io.now, input);
    }

    fn count_refused(&mut self, refusal: Refusal) {
        self.replica.count_refused(refusal);
    }

    fn take_input(&mut self, io: &mut Io) -> bool {
        self.group().report_hanging_machine(io);
        report_overdue_deadline(&mut self.replica);
        self.take_snapshot_events(io);
        self.state.needed_bytes = self.backoff.needed_bytes();
        let mut taken = 0;
        while taken < CALLS
            && let Some((_, call)) = self.calls.take()
        {
            if let Call::Formation(call) = call {
                self.on_formation_call(io, call);
            } else {
                self.group().on_call(io, call);
            }
            taken += 1;
        }
        self.take_requests(io);
        if self.state.admin.next_deadline().is_some() {
            self.group().poll_admin(io);
        }
        if self.peers.next_deadline().is_some_and(|due| due <= io.now) {
            self.poll_formation(io);
        }
        if self.peers.lacks_record {
            self.record_use_without_list(io);
        }
        // Tick last, so that a message from the leader that has arrived prevents an election timeout.
        let deadline = self.replica.next_deadline();
        if deadline.is_some_and(|due| due <= io.now) {
            self.input(io.now, Input::Tick);
        }
        if self.state.reporter.is_due(io.now) {
            self.state.reporter.check(&io.view(self.replica.status()));
            self.state.reporter.link_reports.send(
                &self.replica.status(),
                &mut *io.transport,
                io.now,
            );
            self.note_refusals_of_ports(io.now);
            if let Some(bytes) = io.resources.spare_bytes() {
                self.replica.set_free_disk_bytes(bytes);
            }
            self.group().keep_history(io);
        }
        taken == CALLS
    }

    fn take_requests(&mut self, io: &mut Io) {
        let mut requests = core::mem::take(&mut self.requests);
        let replica = &self.replica;
        let machine = self.has_machine().then(|| replica.unchecked_machine());
        let served = self.state.front.served();
        let backoff = &self.backoff;
        let status = || {
            self.state
                .reporter
                .status(io.status(backoff.needed_bytes()), replica.into(), served)
        };
        self.state
            .front
            .take_requests(&mut self.state.ids, machine, &status, &mut requests);
        for (id, request) in requests.drain(..) {
            self.group().on_request(io, id, request);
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
        self.state.publisher.share_commit(io.now, &mut self.replica);
        self.replica.drain(&mut outputs);
        if let Some(failure) = self.replica.machine_failure() {
            self.lose_machine(io, Box::new(failure.clone()));
            outputs.clear();
        } else if let Some(panic) = self.replica.take_image_panic() {
            self.state.reporter.note_snapshot_panic(panic);
        }
        self.follow_identity(io);
        self.state.leadership.report(io.now, &self.replica);
        if let Some(work) = self.stored_verdict.follow(io.now, &self.replica) {
            self.queue_snapshot_work(io, work);
        }
        if let Some(state) = self.replica.take_frozen() {
            self.queue_snapshot_work(io, Work::Job(SnapshotJob::Hash(state)));
        }
        self.group().begin_export(io);
        while let Some(copy) = self.state.copies.pop() {
            self.queue_snapshot_work(io, copy);
        }
        let has_outputs = !outputs.is_empty();
        for output in outputs.drain(..) {
            self.on_output(io, output);
        }
        self.outputs = outputs;
        self.state.publisher.publish(io.now, &mut self.replica);
        has_outputs
    }

    fn next_job(&mut self) -> Option<Job> {
        self.group().due_calls()
    }

    fn take_back(&mut self, io: &mut Io, done: Job) {
        self.group().finish_calls(io, &mut MachineJob::of(done));
    }

    fn end_turn(&mut self, io: &mut Io, start: Time) -> bool {
        // The front also reads the state machine.
        let at_hand = self.has_machine();
        let has_messages = at_hand && self.settle_front(io);
        let has_replies = self.state.front.flush(&io.registry);
        self.state
            .reporter
            .note_turn(start, self.replica.take_longest_call());
        if io.stopping.is_some() {
            self.group().end_history(io);
            while self.state.front.flush(&io.registry) {}
        }
        let front = &self.state.front;
        let has_requests = front.has_input() || at_hand && front.has_work();
        has_messages || has_replies || has_requests || self.may_release_held()
    }

    fn next_deadline(&self, now: Time) -> Option<Time> {
        // Overdue work of the front waits for the state machine, which is being called.
        let front = self.state.front.next_deadline();
        let deadlines = [
            self.replica.next_deadline(),
            self.backoff.next_deadline(),
            self.check_snapshot_at,
            self.peers.next_deadline(),
            self.state.next_deadline(),
            self.state
                .reporter
                .next_deadline(self.state.autosave.next.is_some() || self.state.front.has_notes()),
            front.filter(|due| !self.replica.is_calling() || *due > now),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn record_panic(&mut self, io: &Io) {
        self.group().record_now(io, "the server panicked");
    }
}
