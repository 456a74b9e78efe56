//! A replica with its clients and its administration, as a server and a host have them.
//!
//! Read first: [`Group`]. The owner of the replica drains it, and carries out the work for the network and the disk.

pub(crate) mod admin;
pub(crate) mod calls;
mod exports;
mod history;
pub(crate) mod machine_calls;
mod membership;
pub(crate) mod publisher;
pub(crate) mod replies;
pub(crate) mod requests;
pub(crate) mod retries;

use raft_core::engine::AdminRequest;
use raft_core::groups::ReplicaId;
use raft_core::remote::internal::Retries;
use raft_core::replica::{
    MachineFailure, Notice, Output, Position, Replica, ReplicaInput, RequestError, StateMachine,
};
use raft_core::{Event, Input, Options, Outcome, RequestId, Restored, Span, Time};

use tracing::warn;

use self::calls::CallOutlet;
use self::machine_calls::MachineReads;
use self::publisher::Publisher;
use self::replies::Waiter;
use self::retries::Retried;
use crate::error::ClientError;
use crate::runtime::front::Front;
use crate::runtime::leadership::Subscribers;
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::Reporter;
use crate::runtime::report::incidents::Autosave;
use crate::runtime::request::{AdminOutcome, Answer, RequestIds};
use crate::runtime::request_map::RequestMap;
use crate::storage::copies::{BackupWork, CopiedPart};

/// Maximum number of calls from in-process clients per round.
pub(crate) const CALLS: usize = 4_096;

/// A state machine that can be sent between threads, with its commands, queries and replies.
///
/// Implemented automatically for every such [`StateMachine`].
pub(crate) trait SendMachine:
    StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static
{
}

impl<S> SendMachine for S where
    S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static
{
}

/// A replica, and the state that is kept for its clients.
pub(crate) struct Group<'a, S: StateMachine, F> {
    pub(crate) replica: &'a mut Replica<S>,
    pub(crate) state: &'a mut GroupState<S, F>,
}

/// The clients of a replica, and its reports.
// The four fields that every request uses come first, so that they share few cache lines.
#[repr(C)]
pub(crate) struct GroupState<S: StateMachine, F> {
    /// Whether a write was accepted since the last input of the node, so that further requests need no check.
    pub(crate) takes_writes: bool,
    pub(crate) ids: RequestIds,
    pub(super) waiters: RequestMap<Waiter<S::Reply>>,
    /// `None` before the first request with retries.
    retries: Option<Box<Retries<Retried<S>>>>,
    pub(crate) front: F,
    /// The number of requests of the front that have no outcome yet.
    pub(crate) open_of_front: usize,
    /// Whether the node becomes a member without a call of its operator, so that requests can wait for that.
    pub(crate) joins_by_itself: bool,
    /// An order with addresses, which a server passes to its engine. A host refuses these earlier.
    pub(crate) order: Option<Box<(RequestId, AdminRequest)>>,
    pub(crate) reporter: Reporter,
    pub(crate) autosave: Autosave,
    pub(crate) leadership: Subscribers,
    pub(crate) publisher: Publisher,
    /// For threads that work for a request.
    outlet: CallOutlet<S>,
    /// Calls of the state machine that are not the replica's.
    reads: MachineReads<S>,
    request_timeout: Span,
    /// Whether the log has said that the present call of the state machine hangs.
    is_hanging: bool,
    /// Whether [`Group::input`] was called since the owner cleared this.
    pub(crate) has_input: bool,
    /// Reads of backups, which the owner passes on.
    pub(crate) copies: Vec<BackupWork>,
    pub(crate) exports: exports::Exports,
    /// The causes of the failed requests whose replies follow.
    panics: Vec<(RequestId, Box<MachineFailure>)>,
}

impl<S: StateMachine, F> GroupState<S, F> {
    pub(crate) fn new(
        options: &Options,
        front: F,
        reporter: Reporter,
        outlet: CallOutlet<S>,
    ) -> Self {
        Self {
            retries: None,
            front,
            open_of_front: 0,
            joins_by_itself: false,
            order: None,
            reporter,
            autosave: Autosave::default(),
            leadership: Subscribers::default(),
            publisher: Publisher::new(options),
            outlet,
            ids: RequestIds::default(),
            waiters: RequestMap::default(),
            reads: MachineReads::default(),
            request_timeout: options.request_timeout,
            is_hanging: false,
            takes_writes: false,
            has_input: false,
            copies: Vec::new(),
            exports: exports::Exports::default(),
            panics: Vec::new(),
        }
    }

    /// Returns whether reads wait for the state machine, of which the replica does not know.
    pub(crate) const fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Returns whether nobody waits for the replica or follows it.
    pub(crate) fn is_unused(&self, now: Time) -> bool {
        let Self {
            waiters,
            retries,
            reads,
            leadership,
            publisher,
            // The work in these fields belongs to requests, each of which has a waiter.
            order: _,
            copies: _,
            exports: _,
            // No client waits in these.
            takes_writes: _,
            ids: _,
            front: _,
            open_of_front: _,
            joins_by_itself: _,
            reporter: _,
            autosave: _,
            outlet: _,
            request_timeout: _,
            is_hanging: _,
            has_input: _,
            panics: _,
        } = self;
        let is_followed = !leadership.is_empty() || publisher.is_used(now);
        let has_retries = retries.as_ref().is_some_and(|retries| !retries.is_unused());
        waiters.is_empty() && reads.is_empty() && !is_followed && !has_retries
    }

    /// Returns whether a client waits for the outcome of a request.
    pub(crate) fn has_requests(&self) -> bool {
        self.open_of_front > 0
            || self
                .retries
                .as_ref()
                .is_some_and(|retries| retries.has_calls())
            || self.waiters.values().any(Waiter::is_client)
    }

    /// Returns when [`Group::run_retries`] has work.
    #[inline]
    pub(crate) fn retries_due(&self) -> Time {
        self.retries_deadline().unwrap_or(Time(u64::MAX))
    }

    #[inline]
    fn retries_deadline(&self) -> Option<Time> {
        self.retries.as_ref()?.next_deadline()
    }

    /// Loads the memory that the next request or reply needs into the cache. The result has no meaning.
    #[inline]
    pub(crate) fn prefetch(&self) -> u64 {
        self.waiters.is_first_waiting().into()
    }

    /// Returns whether a drain of the replica can leave its owner more to do than to pass on replies.
    pub(crate) fn follows_drains(&self) -> bool {
        let Self {
            leadership,
            publisher,
            exports,
            copies,
            reads,
            is_hanging,
            takes_writes,
            has_input,
            // The replies of the drain itself end these requests.
            waiters: _,
            order: _,
            // Its owner follows `retries_due`.
            retries: _,
            // These hold no work that a drain makes due.
            ids: _,
            front: _,
            open_of_front: _,
            joins_by_itself: _,
            reporter: _,
            autosave: _,
            outlet: _,
            request_timeout: _,
            panics: _,
        } = self;
        let has_subscribers = !leadership.is_empty() || publisher.waiting.is_some();
        let has_orders = exports.is_waiting() || !copies.is_empty();
        let has_flags_to_clear = *is_hanging || *takes_writes || *has_input;
        has_subscribers || has_orders || !reads.is_empty() || has_flags_to_clear
    }

    /// Returns the earliest deadline of its subscribers and its retries.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.leadership.next_deadline(),
            self.publisher.next_deadline(),
            self.retries_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }
}

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    pub(crate) fn input(&mut self, at: Time, input: Input) {
        self.state.takes_writes = false;
        self.state.has_input = true;
        self.replica.handle(Event { at, input });
    }

    /// Handles an output that ends a request.
    #[inline]
    pub(crate) fn end_request(&mut self, io: &Io, output: Output<S>) {
        // Errors take the way of all others, which explains and counts them.
        if let Output::Reply {
            request,
            result: Ok(_),
        }
        | Output::Done { request, .. }
        | Output::Registered { request, .. } = output
            && let Some(Waiter::Remote(..)) = self.state.waiters.get(request)
            && let Some(Waiter::Remote(receipt, done)) = self.state.waiters.remove(request)
        {
            return done.end(Ok(receipt.respond(io.now, self.replica, output)));
        }
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "the others are work for the owner"
        )]
        match output {
            Output::Reply { request, result } => match result {
                Ok(reply) => self.answer(request, Answer::Reply(reply)),
                Err(RequestError::Panicked) => {
                    let mut causes = self.state.panics.extract_if(.., |(id, _)| *id == request);
                    let panic = causes.next().map(|(_, cause)| cause);
                    drop(causes);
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
                if let Some(Waiter::OpenedSession) = self.state.waiters.get(request) {
                    self.state.waiters.remove(request);
                    self.session_opened(io, Ok(session));
                } else {
                    self.answer(request, Answer::Session(session));
                }
            }
            Output::Snapshot { request, result } => {
                let result = result.map(AdminOutcome::Snapshot);
                let result = result.map_err(|refusal| self.state.reporter.snapshot_error(refusal));
                self.answer_admin(io, request, result);
            }
            _ => unreachable!("this output ends no request"),
        }
    }

    pub(crate) fn on_notice(&mut self, notice: Notice) {
        match notice {
            Notice::RequestPanicked(request, cause) => self.state.panics.push((request, cause)),
            Notice::ImagePanicked(cause) => self.state.reporter.note_snapshot_panic(cause),
            Notice::OverdueCalls(_) => warn!(group = self.replica.identity().group.0, "{notice}"),
            Notice::SlowCall(call) => {
                let longest = &mut self.state.reporter.slow_call;
                if longest.is_none_or(|longest| longest.took < call.took) {
                    *longest = Some(call);
                }
            }
            Notice::DirectoryChanged(members) => self.state.publisher.members = Some(members),
        }
    }

    /// Answers the request for a part of a backup.
    pub(crate) fn copied(&mut self, io: &Io, copied: CopiedPart) {
        let CopiedPart {
            request, id, part, ..
        } = copied;
        if part.is_err() {
            self.replica
                .report(io.now, ReplicaInput::SnapshotDamaged(id));
        }
        self.answer_admin(io, request, Ok(AdminOutcome::Part(part)));
    }
}

/// Returns the id of the replica of a store that was opened.
pub(crate) const fn id_of(restored: &Restored) -> ReplicaId {
    ReplicaId {
        group: restored.identity.group,
        store: restored.identity.member.store,
        boot: restored.boot,
    }
}
