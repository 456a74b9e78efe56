//! A complete member of a cluster without I/O. A driver supplies a clock, runs jobs, and carries bytes.
//!
//! Read first: [the guide](crate::guide::engine), which has a driver and its five duties.
//!
//! | task | items |
//! | --- | --- |
//! | start it | [`Engine`], [`EngineOptions`], [`Storage`], [`OpenError`] |
//! | carry out its work | [`Output`], [`LogWorker`], [`LogJob`], [`LogDone`], [`Job`], [`Completion`], [`Notice`] |
//! | carry its messages as bytes | [`Endpoint`] |
//! | carry them in a protocol of your own | [`PeerOutput`], [`Introduction`], [`AskError`] |
//! | keep its log in a database | [`LogTable`], [`LogBatch`] |
//! | change the members | [`AdminRequest`], [`AdminError`], [`Joiner`], [`MemberRole`], [`Force`] |
//!
//! Invariant: a drain gives the replica no input, so the status after it fits its outputs.

mod admin;
mod endpoint;
mod forming;
mod ids;
mod jobs;
mod log_jobs;
mod options;
mod output;
mod questions;
mod storage;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use self::admin::Requests;
pub use self::admin::request::{AdminError, AdminRequest, Force, Joiner, MemberRole};
pub use self::endpoint::Endpoint;
use self::forming::Forming;
use self::ids::Ids;
pub use self::jobs::{Completion, Job};
use self::jobs::{Finished, Lanes};
use self::log_jobs::LogQueue;
pub use self::options::{EngineOptions, OpenError};
pub use self::output::{Notice, Output, PeerOutput};
pub use self::questions::{AskError, Introduction};
use self::questions::{Purpose, Questions};
pub use self::storage::Storage;
pub use self::storage::database::{LogBatch, LogTable};
pub use self::storage::worker::{LogDone, LogJob, LogWorker};

// For the other crates of this project, and for tests.
#[doc(hidden)]
pub use self::{
    endpoint::addresses::Fault,
    endpoint::letter::{Hello, Letter, REPORT_BYTES_MAX},
    storage::worker::{Eraser, LogResult, LogWork},
};

use crate::action::{Action, Observation};
use crate::event::{Event, Input};
use crate::primitives::{ClusterId, Identity, Time};
use crate::replica::{self, Replica, SnapshotJob, StateMachine};
use crate::wal::LogTask;

/// A [`Replica`] with all its wiring: the order of its log, its snapshot jobs, the ids of its
/// stores, the formation of its cluster, and the requests of operators.
///
/// [The guide](crate::guide::engine) has a complete driver.
pub struct Engine<S: StateMachine> {
    replica: Replica<S>,
    /// The latest time that the driver has passed.
    now: Time,
    /// The identity that the transport has; `None` before the first drain.
    announced: Option<Identity>,
    ids: Ids,
    log: LogQueue,
    lanes: Lanes<S>,
    questions: Questions,
    requests: Requests,
    forming: Forming,
    /// Outputs that inputs have caused, until the next drain.
    pending: Vec<Output<S>>,
    /// Memory for the outputs of the replica.
    drained: Vec<replica::Output<S>>,
}

impl<S: StateMachine> Engine<S> {
    /// Opens the storage, and starts the node. An empty storage gets a store with a new id, which
    /// belongs to no cluster. The call blocks on the storage.
    ///
    /// `seed` has at least 64 random bits, and is new at each start.
    ///
    /// # Errors
    ///
    /// If an option is invalid, the seed is not random, or the storage fails, is damaged or belongs
    /// to another node.
    pub fn open(
        now: Time,
        options: EngineOptions,
        storage: Storage<S>,
        machine: S,
        seed: u128,
    ) -> Result<(Self, LogWorker), OpenError> {
        options.check(seed)?;
        let mut ids = Ids::new(seed, options.id);
        let mut opened = storage.open(&options, ids.store())?;
        // With a seed that is repeated by mistake, `Solo` still gets other ids than `Init`.
        let restored = &opened.restored;
        ids.add_entropy(restored.identity.member.store.0 ^ u128::from(restored.boot.0));

        let mut of_replica = options.replica.clone();
        of_replica.stored_verdict = opened.verdict;
        of_replica.applies_from_memory = opened.writes_votes_ahead;
        let node_options = Arc::clone(&of_replica.node);
        let replica = Replica::new(now, of_replica, opened.restored, machine, seed)?;
        opened.snapshots.set_image_context(replica.image_context());

        let start = ids.number();
        let mut engine = Self {
            replica,
            now,
            announced: None,
            log: LogQueue::new(start),
            lanes: Lanes::new(now, start, opened.snapshots, &options),
            questions: Questions::new(ids.number(), options.answers_all_questions),
            requests: Requests::new(&options),
            forming: Forming::new(node_options, opened.formation),
            ids,
            pending: Vec::new(),
            drained: Vec::new(),
        };
        engine.guard_bound_store();
        if let Some(peers) = options.peers {
            engine.set_peers(now, peers)?;
        }
        Ok((engine, LogWorker::new(opened.log, start)))
    }

    /// Returns the replica, for its status and its state machine.
    pub const fn replica(&self) -> &Replica<S> {
        &self.replica
    }

    /// Returns the replica, for commands, queries and sessions. Their results are outputs of the
    /// engine, so do not drain the replica itself.
    pub const fn replica_mut(&mut self) -> &mut Replica<S> {
        &mut self.replica
    }

    /// Handles `Input::Tick`, or a message or a report of the transport. An [`Endpoint`] passes the
    /// last two for you.
    #[inline]
    pub fn handle(&mut self, event: Event) {
        self.now = self.now.max(event.at);
        let is_tick = matches!(event.input, Input::Tick);
        if let Input::Receive(envelope) = &event.input
            && self
                .announced
                .is_some_and(|own| own.cluster == ClusterId::NONE)
        {
            self.note_recipient(envelope.to);
        }
        self.replica.handle(event);
        if is_tick {
            self.run_timers();
        }
    }

    /// Takes the result of a [`Job`], of a step of the [`LogWorker`], or of a deferred call.
    ///
    /// # Panics
    ///
    /// If the result belongs to another engine, or if results of the log were reordered or left out.
    #[inline]
    pub fn complete(&mut self, now: Time, completion: impl Into<Completion<S>>) {
        self.now = self.now.max(now);
        match completion.into().0 {
            Finished::Log(done) => self.on_log_done(done),
            Finished::Job(done) => self.on_job_done(*done),
            Finished::Call(done) => self.replica.complete(now, done),
        }
    }

    /// Returns the time at which to pass `Input::Tick`, which may have passed; `None` after a halt.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let own = [
            self.lanes.next_check(),
            self.questions.next_deadline(),
            self.requests.next_deadline(),
            self.forming.next_deadline(),
        ];
        let of_replica = self.replica.next_deadline()?;
        Some(own.into_iter().flatten().fold(of_replica, Time::min))
    }

    /// Appends all pending work to `outputs`. Call it after each batch of inputs.
    pub fn drain(&mut self, outputs: &mut Vec<Output<S>>) {
        let mut drained = core::mem::take(&mut self.drained);
        self.replica.drain(&mut drained);
        self.route(&mut drained, outputs);
        self.drained = drained;
    }

    /// The second half of [`Engine::drain`]. The simulator checks the outputs of the replica first.
    #[doc(hidden)]
    #[inline]
    pub fn route(&mut self, drained: &mut Vec<replica::Output<S>>, outputs: &mut Vec<Output<S>>) {
        self.announce(outputs);
        self.record_use_without_list();
        outputs.append(&mut self.pending);
        for output in drained.drain(..) {
            self.route_one(output, outputs);
        }
        self.lanes.lend(outputs);
        self.log.release(&mut self.lanes, outputs);
        self.end_if_halted(outputs);
    }

    /// Mixes random bits into the ids of later stores and clusters. A copy of a running virtual
    /// machine would otherwise draw the same ones as its original.
    pub fn add_entropy(&mut self, entropy: u128) {
        self.ids.add_entropy(entropy);
    }

    #[inline]
    fn route_one(&mut self, output: replica::Output<S>, outputs: &mut Vec<Output<S>>) {
        match output {
            replica::Output::Action(action) => self.route_action(action, outputs),
            replica::Output::Reply {
                request,
                result: Err(error),
            } if self.requests.is_open(request) => {
                outputs.extend(self.finished(request, Err(error)))
            }
            replica::Output::Done { request, outcome } if self.requests.is_open(request) => {
                outputs.extend(self.finished(request, Ok(outcome)));
            }
            replica::Output::Reply { request, result } => {
                outputs.push(Output::Reply { request, result });
            }
            // The jobs on snapshots may hang in an image, and are dropped at a stop.
            replica::Output::Job(SnapshotJob::StoreVerdict(store, verdict)) => {
                self.log.push(LogWork::Verdict(store, verdict), outputs);
            }
            replica::Output::Job(job) => self.lanes.push(job),
            replica::Output::Call(task) => outputs.push(Output::Call(task)),
            replica::Output::Notice(notice) => outputs.push(Notice::Replica(notice).into()),
            // Only a shared log has to know.
            replica::Output::CanCompact(_) => {}
            replica::Output::Done { .. }
            | replica::Output::Registered { .. }
            | replica::Output::Snapshot { .. }
            | replica::Output::Exported(_) => outputs.push(Output::Replica(Box::new(output))),
        }
    }

    #[inline]
    fn route_action(&mut self, action: Action, outputs: &mut Vec<Output<S>>) {
        match action {
            Action::Send(envelope) => outputs.push(Output::Peer(PeerOutput::Send(envelope))),
            Action::Persist(write) => self.log.push(LogTask::Persist(write).into(), outputs),
            Action::CompactLog(log) => self.log.push(LogTask::Compact(log).into(), outputs),
            Action::ReadLog(read) => self.log.push(LogWork::Read(read), outputs),
            Action::Wipe { store } => {
                self.lanes.close();
                self.log.hold_wipe(store);
                outputs.push(Notice::Wiping.into());
            }
            Action::Observed(observation) => {
                if let Observation::Configuration { id, configuration } = &observation {
                    self.requests.configured(*id, configuration);
                    self.announce_members(configuration, outputs);
                }
                outputs.push(Notice::Observed(observation).into());
            }
            Action::Alert(alert) => outputs.push(Notice::Alert(alert).into()),
            Action::Halt(reason) => self.requests.note_halt(reason),
            Action::Apply { .. }
            | Action::Resolve { .. }
            | Action::TakeSnapshot
            | Action::RestoreSnapshot { .. }
            | Action::ReceiveSnapshot { .. } => {
                unreachable!("the replica carries out these actions itself")
            }
        }
    }

    fn run_timers(&mut self) {
        while let Some((purpose, error)) = self.questions.poll(self.now, &mut self.pending) {
            self.on_answer(purpose, Err(error));
        }
        self.poll_requests();
        self.poll_formation();
        self.lanes.check_if_due(self.now, &self.replica);
    }

    /// Takes the answer to [`PeerOutput::Ask`]: the contents of the latest [`PeerOutput::Introduce`]
    /// of the node at that address. An [`Endpoint`] calls it for you.
    pub fn answered(&mut self, now: Time, question: u64, answer: questions::Answer) {
        self.now = self.now.max(now);
        if let Some(purpose) = self.questions.answered(self.now, question, &answer) {
            self.on_answer(purpose, answer);
        }
    }

    fn on_answer(&mut self, purpose: Purpose, answer: questions::Answer) {
        match purpose {
            Purpose::Round(node) => self.on_report(node, answer.map(|(_, report)| report)),
            Purpose::Newcomer(request) | Purpose::Member(request) => {
                self.on_introduction(request, answer.map(|(introduction, _)| introduction));
            }
        }
    }

    fn tell(&mut self, input: Input) {
        let at = self.now;
        self.replica.handle(Event { at, input });
    }
}

impl<S: StateMachine> fmt::Debug for Engine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine")
            .field("replica", &self.replica)
            .finish_non_exhaustive()
    }
}
