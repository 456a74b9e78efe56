//! Hosting a state machine: a [`Node`] and the machine to which its entries are applied.
//!
//! Like the node, a `Replica` does no I/O. It executes `Apply`, keeps requests until their reply exists, and passes
//! all other actions to the driver. The driver can also call the state machine, if that may take long: see [`Task`].
//!
//! Invariant: every request ends in exactly one reply, and a linearizable query sees every write that was acknowledged
//! before the query was made.

mod admin;
mod apply;
mod comparison;
mod directory;
mod events;
mod machine;
mod output;
mod requests;
mod sessions;
mod snapshots;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

pub use self::admin::standing::{LeaveRefusal, Standing};
pub use self::admin::{Admin, AdminStep};
use self::apply::agreed_version::Agreed;
use self::apply::executor::Executor;
pub use self::apply::failure::MachineFailure;
use self::apply::failure::{Failures, contain, named};
pub use self::apply::stopwatch::{MachineCall, MachineCalls, MethodCalls};
use self::apply::task::Calls;
pub use self::apply::task::{Done, Task};
use self::apply::watchdog::Watchdog;
use self::comparison::Comparison;
pub use self::comparison::Divergence;
pub use self::comparison::frozen::{FrozenState, StateHash};
use self::directory::Directory;
pub use self::events::{Batch, Emitted, EventLog, Filter, Outbox, Position, WatchRefusal};
pub use self::machine::command::{Command, CommandError, Serde, decode_reply, encode_reply};
pub use self::machine::deadlines::{Deadline, DeadlineQueue, Deadlines};
#[cfg(feature = "described")]
pub use self::machine::described::{Described, Migrating};
pub use self::machine::durable::Durable;
use self::machine::durable::{self, Store};
pub use self::machine::image::{
    Image, ImageError, Sink, Source, Verified, read_exact, read_part, write_part,
};
pub use self::machine::interface::Interface;
#[cfg(feature = "processors")]
pub use self::machine::processors::{
    Call, EnqueueError, Failure, ProcessorReply, Processors, ReplyError,
};
#[cfg(feature = "described")]
pub use self::machine::simple::{Simple, SimpleMachine};
pub use self::machine::{Applied, StateMachine};
pub use self::output::{Output, RequestError};
use self::requests::arena::Arena;
pub(crate) use self::requests::cancellation::{CancelToken, Cancellable};
pub use self::requests::encoding::{ReplicatedRequest, command_of};
use self::requests::encoding::{put_in_session, put_plain};
use self::requests::held_commands::Held;
use self::requests::positions::ReadIndexes;
pub use self::requests::stale_reads::Stale;
use self::requests::waiting::{Committed, Waiting};
pub use self::sessions::client::{ClientSession, SESSION_WINDOW, Sequence, Serial, SessionId};
pub use self::sessions::table::Sessions;
use self::sessions::{Bound, SessionRequest};
pub use self::snapshots::SnapshotRefusal;
use self::snapshots::Snapshots;
pub use self::snapshots::backoff::SnapshotBackoff;
pub use self::snapshots::export::Export;
pub use self::snapshots::fetch::Receiving;
pub use self::snapshots::image::ReplicaImage;
pub(crate) use self::snapshots::image::copy_without_sessions;
pub use self::snapshots::jobs::{SnapshotDone, SnapshotJob};
pub use self::snapshots::table::{SnapshotTable, TableSnapshots};
pub use self::snapshots::transfer::ReadChunk;
use self::snapshots::transfer::Transfer;

use crate::action::{Action, Observation, Outcome, Quota, Refusal, Rejection};
use crate::entry::Entry;
use crate::error::RestoreError;
use crate::event::{Consistency, Event, Input};
use crate::node::{Leadership, Node, Restored, Status};
use crate::options::Options;
use crate::record::{Occasion, RecordedNode};
use crate::types::{EntryId, Identity, Index, RequestId, Term, Time};

/// A node and its state machine.
// Large parts that few drains use are boxed: a host with many replicas mostly waits for their cache lines.
#[derive(Debug)]
pub struct Replica<S: StateMachine> {
    node: RecordedNode,
    /// The state machine; `None` while a task has it.
    executor: Option<Box<Executor<S>>>,
    /// Whether the driver calls the state machine.
    defers: bool,
    watchdog: Watchdog,
    /// Calls of the state machine for the next task.
    calls: Box<Calls<S>>,
    now: Time,
    /// Index of the last entry applied to the state machine, as far as the node knows.
    applied: Index,
    /// Index of the next entry, if this program cannot apply it, until the node is notified.
    unknown: Option<Index>,
    /// Requests that wait until the state machine reaches an index.
    waiting: Waiting<S>,
    /// Queries whose read index is not known yet.
    asked: BTreeMap<RequestId, Cancellable<S::Query>>,
    /// Deadlines of all requests that wait until the state machine reaches an index, in order of time.
    deadlines: VecDeque<(Time, Index)>,
    /// Number of queries without a reply.
    queries: usize,
    /// Replies to requests that were refused immediately.
    refused: Vec<Output<S>>,
    /// Commands that wait for the state machine before they are proposed.
    held: Held,
    /// Requests in sessions that are not committed yet.
    session_requests: BTreeMap<RequestId, SessionRequest>,
    agreed: Agreed,
    /// Memory for the bytes of commands.
    arena: Arena,
    options: Arc<Options>,
    actions: Vec<Action>,
    /// Outputs for the driver that inputs caused, until the next drain.
    begun: Vec<Output<S>>,
    /// Outputs of tasks, until the next drain.
    results: Vec<Output<S>>,
    durable: Store,
    /// Changes of the origin of that store, while a task has the state machine.
    origin_changes: Vec<machine::origin::Change>,
    snapshots: Snapshots,
    transfer: Transfer,
    /// The encoding of images, if equal states always have equal ones.
    canonical: Option<u32>,
    /// The comparison of states, if there is any.
    comparison: Option<Box<Comparison>>,
    /// Whether the comparison has a verdict about this replica.
    is_wrong: bool,
    /// Whether entries without space on the disk are applied all the same.
    applies_from_memory: bool,
    /// The calls of the state machine before the present task.
    machine_calls: Option<Box<MachineCalls>>,
    failures: Failures,
    /// The latest events, if the state machine emits any.
    events: Option<Box<EventLog>>,
    /// The last time at which claims stood for heartbeats, if there are events.
    kept_current: Option<Time>,
    reads: ReadIndexes,
    directory: Option<Box<Directory>>,
    /// Number of further commands and queries that the budget of the host admits.
    pub(crate) allowance: u64,
}

impl<S: StateMachine> Replica<S> {
    /// Creates a replica from the contents of a store. The machine starts empty and is filled from snapshot and log,
    /// unless it has a durable store of its own.
    ///
    /// # Errors
    ///
    /// As [`Node::new`], or if the machine's own store contains entries that the log does not, or names another cluster.
    pub fn new(
        at: Time,
        options: impl Into<Arc<Options>>,
        mut restored: Restored,
        mut machine: S,
    ) -> Result<Self, RestoreError> {
        let options = options.into();
        let own = named("StateMachine::durable", None, || machine.durable());
        let opened = durable::open(&mut restored, own.as_ref())?;
        let durable = opened.store;
        let snapshot = restored.snapshot.as_ref().map(|snapshot| snapshot.id);
        let mut node = Node::new(at, options.clone(), restored)?;
        let stored = own.map_or(EntryId::ZERO, |own| own.applied);
        let agreed = Agreed::restored(opened.agreed, stored, &mut machine, &mut node)?;
        let canonical = named("StateMachine::canonical_image", None, || {
            machine.canonical_image()
        });
        let events = EventLog::of(
            &mut machine,
            Position::after(node.identity(), durable.holds()),
        );
        let mut executor = Executor::new(at, machine, opened);
        executor.is_sound_after("StateMachine::durable");
        let transfer = Transfer::new(&node);
        Ok(Self {
            node: RecordedNode::new(node),
            executor: Some(Box::new(executor)),
            defers: false,
            watchdog: Watchdog::Off,
            calls: Box::default(),
            now: at,
            applied: Index(0),
            unknown: None,
            waiting: Waiting::default(),
            asked: BTreeMap::new(),
            deadlines: VecDeque::new(),
            queries: 0,
            refused: Vec::new(),
            held: Held::default(),
            session_requests: BTreeMap::new(),
            agreed,
            arena: Arena::default(),
            options,
            actions: Vec::new(),
            begun: Vec::new(),
            results: Vec::new(),
            durable,
            origin_changes: Vec::new(),
            snapshots: Snapshots::new(snapshot),
            transfer,
            canonical,
            comparison: None,
            is_wrong: false,
            applies_from_memory: false,
            machine_calls: None,
            failures: Failures::default(),
            events,
            kept_current: None,
            reads: ReadIndexes::default(),
            directory: None,
            allowance: u64::MAX,
        })
    }

    /// Lets a new replica number its messages as if it had forwarded so many, to simulate a long uptime.
    #[doc(hidden)]
    pub fn skip_numbers(&mut self, count: u64) {
        self.node.skip_numbers(count);
    }

    /// Returns the state machine in its current state; for a linearizable answer use [`Replica::query`].
    ///
    /// # Panics
    ///
    /// While a [`Task`] has the state machine.
    pub const fn machine(&self) -> &S {
        &self.executor().machine
    }

    /// Returns the status of the node.
    #[must_use]
    pub fn status(&self) -> Status<'_> {
        self.node.status()
    }

    /// Returns the identity of the node, like [`Replica::status`] but in less time.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.node.identity()
    }

    /// Returns this node's view of the leadership, as [`Node::leadership`].
    #[must_use]
    pub fn leadership(&self, at: Time) -> Leadership {
        self.node.leadership(at)
    }

    /// Returns the end of this node's leadership unless it is extended, as [`Node::leads_until`].
    #[must_use]
    pub fn leads_until(&self) -> Option<Time> {
        self.node.leads_until()
    }

    /// Records the latest calls that change the node, as [`RecordedNode::record`].
    pub fn record(&mut self, bytes_max: usize) {
        self.node.record(bytes_max);
    }

    /// Also records the content of commands, as [`RecordedNode::record_commands`].
    pub fn record_commands(&mut self) {
        self.node.record_commands();
    }

    /// Returns the file with the recorded calls, as [`RecordedNode::recording`].
    #[must_use]
    pub fn recording(&self, occasion: &Occasion) -> Option<Vec<Bytes>> {
        self.node.recording(occasion)
    }

    /// Returns a smaller file, as [`RecordedNode::recording_since`].
    #[must_use]
    pub fn recording_since(&self, occasion: &Occasion, since: Time) -> Option<(Time, Vec<Bytes>)> {
        self.node.recording_since(occasion, since)
    }

    /// Measures calls of the state machine with this clock.
    pub const fn time_calls(&mut self, clock: fn() -> Time) {
        if let Some(executor) = &mut self.executor {
            executor.stopwatch.clock = Some(clock);
        }
    }

    /// Returns the longest call of the state machine since the last time. Calls in a row count as one.
    pub const fn take_longest_call(&mut self) -> Option<MachineCall> {
        match &mut self.executor {
            Some(executor) => executor.stopwatch.longest.take(),
            None => None,
        }
    }

    /// Returns how often each method of the state machine was called, and for how long. The calls of a task are included
    /// when it has ended.
    #[must_use]
    pub fn machine_calls(&self) -> MachineCalls {
        let own = self.executor.as_ref().map(|it| &it.stopwatch.calls);
        let calls = own.or(self.machine_calls.as_deref());
        calls.copied().unwrap_or_default()
    }

    /// Counts a message that the driver refused, for example because it came from another cluster.
    pub fn count_refused(&mut self, refusal: Refusal) {
        self.node.count_refused(refusal);
    }

    /// Returns the time at which to call [`Replica::handle`] with `Input::Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let mut next = self.node.next_deadline()?;
        let mut sooner = |deadline: Option<Time>| next = next.min(deadline.unwrap_or(next));
        let (options, durable) = (&self.options, self.node.durable_snapshot());
        sooner(self.transfer.next_deadline(self.now, durable, options));
        if let Some(executor) = &self.executor {
            let needed = executor.time_needed(options.election_timeout);
            sooner(executor.elapsed.next_deadline(needed));
        } else {
            sooner(self.watchdog.next_deadline());
        }
        if let Some(comparison) = &self.comparison {
            sooner(comparison.next_deadline(self.node.leads().is_some()));
            sooner(comparison.next_reminder(self.node.identity().member));
        }
        sooner(self.deadlines.front().map(|(deadline, _)| *deadline));
        sooner(self.snapshots.retry);
        sooner(self.held.next_deadline());
        sooner(self.directory.as_ref().and_then(|it| it.ask_at));
        Some(next)
    }

    /// Handles an event other than a client request.
    pub fn handle(&mut self, event: Event) {
        let Event { at, input } = event;
        self.now = self.now.max(at);
        if self.events.is_some() && self.node.is_kept_current() {
            self.kept_current = Some(self.now);
        }
        if let Input::Receive(envelope) = input {
            if let Some(envelope) = self.receive(envelope) {
                let input = Input::Receive(envelope);
                self.node.handle(Event { at, input });
            }
        } else if let Input::SnapshotTaken { snapshot } = input {
            self.snapshot_taken(snapshot);
        } else if matches!(input, Input::Solo { .. }) {
            self.handle_solo(Event { at, input });
        } else if matches!(input, Input::StorageFull) {
            self.on_storage_full(Event { at, input });
        } else {
            if let Input::PeerDown { peer } = input {
                self.lose_source(peer);
            } else if matches!(input, Input::Tick) {
                self.tick_watchdog();
            }
            self.node.handle(Event { at, input });
        }
    }

    /// Replicates a command. A later [`Replica::drain`] returns its reply.
    pub fn propose(&mut self, at: Time, request: RequestId, command: &S::Command) {
        self.submit(at, request, command, Bound::Nowhere);
    }

    /// Replicates a command that is appended in `term` or not at all, as [`Input::ProposeInTerm`]. Use it for a command that
    /// the leader computed from its own state, with the [token](Leadership::token) that it had then.
    pub fn propose_in_term(
        &mut self,
        at: Time,
        request: RequestId,
        term: Term,
        command: &S::Command,
    ) {
        self.submit(at, request, command, Bound::Term(term));
    }

    /// Replicates a command that a client has encoded, as [`Replica::propose_in`]. The log gets exactly these bytes.
    ///
    /// Use it for commands from other processes. If this program decoded such a command and encoded it again, it could add
    /// or rename fields, and members with an earlier program would halt at it. Bytes that this program cannot decode are
    /// refused with [`RequestError::Unreadable`].
    pub fn propose_bytes_in(
        &mut self,
        at: Time,
        request: RequestId,
        serial: Serial,
        command: &Bytes,
    ) {
        match serial.refusal() {
            Some(error) => self.refuse(at, request, error),
            None => {
                let bound = Bound::Session(serial);
                self.submit_unless(at, request, command, bound, Self::held_refusal);
            }
        }
    }

    /// Proposes a command of this program.
    #[inline]
    fn submit(&mut self, at: Time, request: RequestId, command: &S::Command, bound: Bound) {
        self.submit_unless(at, request, command, bound, |this, encoded| {
            this.refusal(command, &encoded.slice(bound.header_bytes()..))
        });
    }

    /// Proposes a command, unless it has to wait or is refused. `refusal` gets the encoded request.
    ///
    /// The program's code runs before the node gets the command, so a panic leaves no effect.
    #[inline]
    fn submit_unless(
        &mut self,
        at: Time,
        request: RequestId,
        command: &impl Command,
        bound: Bound,
        refusal: impl FnOnce(&Self, &Bytes) -> Option<RequestError>,
    ) {
        let submitted = contain(self.failures.contains, || {
            let encoded = self.arena.bytes(|out| {
                named("Command::encode", None, || match bound {
                    Bound::Session(serial) => put_in_session(serial, command, out),
                    Bound::Nowhere | Bound::Term(_) => put_plain(command, out),
                });
            });
            if self.is_wrong {
                self.refuse(at, request, Rejection::WrongState.into());
            } else if !self.is_within_budget() {
                self.refuse(at, request, Rejection::Busy(Quota::Requests).into());
            } else if self.holds() {
                self.hold(at, request, encoded, bound);
            } else if let Some(error) = refusal(self, &encoded) {
                self.refuse(at, request, error);
            } else {
                self.propose_encoded(at, request, encoded, bound);
            }
        });
        if let Err(failure) = submitted {
            let error = self.failures.of(request, failure);
            self.refuse(at, request, error);
        }
    }

    /// Refuses a request without passing it to the node.
    pub(crate) fn refuse(&mut self, at: Time, request: RequestId, error: RequestError) {
        self.now = self.now.max(at);
        self.refused.push(Output::failed(request, error));
    }

    /// Answers a query linearizably. A later [`Replica::drain`] returns the reply.
    pub fn query(&mut self, at: Time, request: RequestId, query: S::Query) {
        self.query_with(at, request, Consistency::Linearizable, query);
    }

    /// Answers a query with the requested consistency. A later [`Replica::drain`] returns the reply.
    pub fn query_with(
        &mut self,
        at: Time,
        request: RequestId,
        consistency: Consistency,
        query: S::Query,
    ) {
        self.query_cancellable(at, request, consistency, Cancellable { query, token: None });
    }

    #[inline]
    pub(crate) fn query_cancellable(
        &mut self,
        at: Time,
        request: RequestId,
        consistency: Consistency,
        query: Cancellable<S::Query>,
    ) {
        if self.admits_query(at, request) {
            self.asked.insert(request, query);
            let input = Input::Read {
                request,
                consistency,
            };
            self.handle(Event { at, input });
        }
    }

    /// Counts a new query, or refuses it.
    #[inline]
    fn admits_query(&mut self, at: Time, request: RequestId) -> bool {
        let rejection = if self.is_wrong {
            Rejection::WrongState
        } else if self.queries >= self.options.requests_max as usize || !self.is_within_budget() {
            Rejection::Busy(Quota::Requests)
        } else {
            self.queries += 1;
            return true;
        };
        self.refuse(at, request, rejection.into());
        false
    }

    /// Applies committed entries, then appends all pending work for the driver to `outputs`.
    pub fn drain(&mut self, outputs: &mut Vec<Output<S>>) {
        let mut actions = core::mem::take(&mut self.actions);
        self.drain_with(&mut actions, outputs);
        self.actions = actions;
    }

    /// Drains with the caller's memory for the actions of the node, which is empty before and after.
    pub(crate) fn drain_with(&mut self, actions: &mut Vec<Action>, outputs: &mut Vec<Output<S>>) {
        let first = outputs.len();
        self.arena.end_batch();
        self.follow_cluster();
        self.drive_comparison();
        self.ask_for_addresses();
        for pending in [&mut self.refused, &mut self.results, &mut self.begun] {
            if !pending.is_empty() {
                outputs.append(pending);
            }
        }
        self.answer_applied(outputs);
        self.tell_time();
        loop {
            self.drive_fetch(outputs);
            self.node.drain(actions);
            let before = (self.applied, self.transfer.ticket());
            for action in actions.drain(..) {
                match action {
                    Action::Apply { entries } => self.apply(entries, outputs),
                    Action::Resolve { request, outcome } => {
                        self.resolve(request, outcome, outputs);
                    }
                    Action::Observed(Observation::Configuration { .. }) => {
                        self.update_directory();
                        outputs.push(Output::Action(action));
                    }
                    Action::Send(_)
                    | Action::Persist(_)
                    | Action::ReadLog(_)
                    | Action::CompactLog(_)
                    | Action::Wipe { .. }
                    | Action::Observed(_)
                    | Action::Alert(_) => outputs.push(Output::Action(action)),
                    Action::TakeSnapshot => self.snapshots.wanted = true,
                    Action::RestoreSnapshot { snapshot } => {
                        self.note_origin_of_snapshot(&snapshot);
                        self.begin_restore(snapshot, outputs);
                    }
                    Action::ReceiveSnapshot {
                        ticket,
                        at_least,
                        source,
                    } => self.begin_fetch(ticket, at_least, source),
                    Action::Halt(_) => {
                        self.fail_all(outputs);
                        self.snapshots.halted();
                        self.end_transfers();
                        outputs.push(Output::Action(action));
                    }
                }
            }
            if let Some(index) = self.unknown.take() {
                self.tell(Input::CommandUnknown { index });
                continue;
            }
            if before == (self.applied, self.transfer.ticket()) {
                break;
            }
            self.tell(Input::Applied {
                index: self.applied,
            });
        }
        self.observe_time();
        self.expire_held(outputs);
        self.expire_waiting(outputs);
        self.answer_agreed(outputs);
        self.begin_snapshot(outputs);
        self.settle_snapshots(outputs);
        if self.is_wrong {
            Self::withhold_replies(&mut outputs[first..]);
        }
        self.reads.end_drain();
        self.withhold_if_failed(outputs, first);
    }

    fn apply(&mut self, entries: Arc<[Entry]>, outputs: &mut Vec<Output<S>>) {
        self.note_origin_of_entries(&entries);
        match &mut self.executor {
            Some(executor) if !self.defers => {
                let progress = executor.apply(&entries, &mut self.waiting, outputs);
                let applied = executor.applied;
                self.progressed(applied, progress);
                self.note_answered();
            }
            Some(_) | None => self.calls.entries = Some(entries),
        }
    }

    /// Answers requests whose entry has been applied, for example in a restored snapshot.
    #[inline(always)]
    fn answer_applied(&mut self, outputs: &mut Vec<Output<S>>) {
        if let Some(executor) = &mut self.executor
            && !self.defers
        {
            executor.now = self.now;
            if self.waiting.is_due(executor.applied) {
                executor.stopwatch.start();
                executor.answer_applied(None, &mut self.waiting, outputs);
            }
            self.note_answered();
        }
    }

    fn resolve(&mut self, request: RequestId, outcome: Outcome, outputs: &mut Vec<Output<S>>) {
        let error = match outcome {
            Outcome::Committed(id) => {
                let known = self.session_requests.remove(&request);
                if id.index <= self.applied
                    && let Some(executor) = self.at_hand()
                {
                    outputs.push(Output::of(request, executor.late_answer(id, known)));
                } else {
                    let deadline = self.wait_for(id.index);
                    self.waiting.add_committed(Committed {
                        id,
                        request,
                        deadline,
                        known,
                    });
                }
                return;
            }
            Outcome::ReadReady(index) if self.has_no_room_for(index) => {
                RequestError::Rejected(Rejection::OwnStorageFull)
            }
            Outcome::ReadReady(index) => {
                match self.asked.remove(&request) {
                    Some(query) => self.answer_from(index, request, query, outputs),
                    None => outputs.push(Output::Done { request, outcome }),
                }
                return;
            }
            Outcome::Changed(id) if self.waits_for_agreement(request, id) => return,
            Outcome::Changed(_)
            | Outcome::Transferred(_)
            | Outcome::Alone { .. }
            | Outcome::Emptied => {
                outputs.push(Output::Done { request, outcome });
                return;
            }
            Outcome::Rejected(rejection) => RequestError::Rejected(rejection),
            Outcome::Superseded(id) => RequestError::Superseded(id),
            Outcome::Unknown => RequestError::Unknown,
        };
        if self.asked.remove(&request).is_some() {
            self.queries -= 1;
        }
        self.session_requests.remove(&request);
        self.agreed.requests.remove(&request);
        outputs.push(Output::failed(request, error));
    }

    /// Fails all waiting requests, because the node has halted.
    fn fail_all(&mut self, outputs: &mut Vec<Output<S>>) {
        self.session_requests.clear();
        self.deadlines.clear();
        self.queries -= self.waiting.fail(outputs);
        self.note_answered();
        self.fail_held(outputs);
    }
}
