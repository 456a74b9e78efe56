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
mod drain;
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
pub use self::admin::troubles::Trouble;
pub use self::admin::{Admin, AdminStep};
use self::apply::agreed_version::Agreed;
use self::apply::executor::Executor;
pub use self::apply::failure::MachineFailure;
use self::apply::failure::{Failures, contain, named};
use self::apply::stopwatch::Totals;
pub use self::apply::stopwatch::{MachineCall, MachineCalls, MethodCalls};
use self::apply::task::{Answers, Calls};
pub use self::apply::task::{Done, Task};
use self::apply::watchdog::Watchdog;
use self::comparison::Comparison;
pub use self::comparison::Divergence;
pub use self::comparison::frozen::{FrozenState, StateHash};
use self::directory::Directory;
pub(crate) use self::drain::PassOn;
pub use self::events::{Batch, Emitted, EventLog, Filter, Outbox, Position, WatchRefusal};
pub use self::machine::command::{Command, CommandError, Serde, decode_reply, encode_reply};
pub use self::machine::deadlines::{Deadline, DeadlineQueue, Deadlines};
#[cfg(feature = "described")]
pub use self::machine::described::{Described, Migrating};
pub use self::machine::durable::Durable;
use self::machine::durable::{self, Store};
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
use self::requests::waiting::Waiting;
use self::sessions::{Bound, SessionRequest};
pub use self::snapshots::SnapshotRefusal;
use self::snapshots::Snapshots;
pub use self::snapshots::backoff::SnapshotBackoff;
pub use self::snapshots::export::Export;
pub use self::snapshots::fetch::Receiving;
pub use self::snapshots::jobs::{SnapshotDone, SnapshotJob};
pub use self::snapshots::table::{SnapshotTable, TableSnapshots};
pub use self::snapshots::transfer::ReadChunk;
use self::snapshots::transfer::Transfer;

use crate::action::{Action, Quota, Refusal, Rejection};
pub use crate::snapshot::contents::ReplicaImage;
pub use crate::snapshot::image::{
    Image, ImageError, Sink, Source, Verified, read_exact, read_part, write_part,
};
pub use crate::snapshot::sessions::client::{
    ClientSession, SESSION_WINDOW, Sequence, Serial, SessionId,
};
pub use crate::snapshot::sessions::table::Sessions;

use crate::error::RestoreError;
use crate::event::{Consistency, Event, Input};
use crate::node::{Leadership, Node, Restored, Status};
use crate::options::Options;
use crate::record::{Occasion, RecordedNode};
use crate::types::{EntryId, Identity, Index, RequestId, Term, Time};

/// A node and its state machine.
#[derive(Debug)]
// A host with many replicas mostly waits for their cache lines. So the fields of every turn come first, up to `node`, and then
// those of every task, up to `snapshots`.
#[repr(C)]
pub struct Replica<S: StateMachine> {
    /// Whether the next drain has to look for rare work: see [`drain`].
    may_have_rare_work: bool,
    /// Whether sessions or the state machine may need the replicated clock.
    uses_clock: bool,
    /// Whether the driver calls the state machine.
    defers: bool,
    /// Whether the comparison has a verdict about this replica.
    is_wrong: bool,
    /// Whether entries without space on the disk are applied all the same.
    applies_from_memory: bool,
    /// The state machine; `None` while a task has it.
    executor: Option<Box<Executor<S>>>,
    options: Arc<Options>,
    now: Time,
    /// Index of the last entry applied to the state machine, as far as the node knows.
    applied: Index,
    /// Number of further commands and queries that the budget of the host admits.
    pub(crate) allowance: u64,
    /// The latest events, if the state machine emits any.
    events: Option<Box<EventLog>>,
    /// The comparison of states, if there is any.
    comparison: Option<Box<Comparison>>,
    /// Calls of the state machine for the next task.
    calls: Calls<S>,
    watchdog: Watchdog,
    /// Index of the next entry, if this program cannot apply it, until the node is notified.
    unknown: Option<Index>,
    /// Outputs of tasks, until the next drain.
    results: Vec<Output<S>>,
    /// Deadlines of all requests that wait until the state machine reaches an index, in order of time.
    deadlines: VecDeque<(Time, Index)>,
    /// Requests that wait until the state machine reaches an index.
    waiting: Waiting<S>,
    reads: ReadIndexes,
    /// Commands that wait for the state machine before they are proposed.
    held: Held,
    node: RecordedNode,
    durable: Store,
    /// Memory for the answers of the next task.
    spare_answers: Option<Box<Answers<S>>>,
    /// The calls of the state machine before the present task.
    machine_calls: Totals,
    agreed: Agreed,
    failures: Failures,
    snapshots: Snapshots,
    /// Queries whose read index is not known yet.
    asked: BTreeMap<RequestId, Cancellable<S::Query>>,
    /// Number of queries without a reply.
    queries: usize,
    /// Replies to requests that were refused immediately.
    refused: Vec<Output<S>>,
    /// Requests in sessions that are not committed yet.
    session_requests: BTreeMap<RequestId, SessionRequest>,
    /// Memory for the bytes of commands.
    arena: Arena,
    actions: Vec<Action>,
    /// Outputs for the driver that inputs caused, until the next drain.
    begun: Vec<Output<S>>,
    /// Changes of the origin of that store, while a task has the state machine.
    origin_changes: Vec<machine::origin::Change>,
    transfer: Transfer,
    /// The encoding of images, if equal states always have equal ones.
    canonical: Option<u32>,
    /// The last time at which claims stood for heartbeats, if there are events.
    kept_current: Option<Time>,
    directory: Option<Box<Directory>>,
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
            calls: Calls::default(),
            spare_answers: None,
            may_have_rare_work: true,
            uses_clock: true,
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
            machine_calls: Totals::default(),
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

    /// Returns whether this node leads as a voter, in less time than [`Replica::status`].
    #[doc(hidden)]
    #[must_use]
    pub fn leads_as_voter(&self) -> bool {
        self.node.leads_as_voter()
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
        let own = self
            .executor
            .as_ref()
            .map(|executor| &executor.stopwatch.totals);
        own.unwrap_or(&self.machine_calls).calls()
    }

    /// Counts a message that the driver refused, for example because it came from another cluster.
    pub fn count_refused(&mut self, refusal: Refusal) {
        self.node.count_refused(refusal);
    }

    /// Returns the time at which to call [`Replica::handle`] with `Input::Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        Some(self.usual_deadline()?.min(self.rare_deadline()))
    }

    /// Handles an event other than a client request.
    pub fn handle(&mut self, event: Event) {
        let Event { at, input } = event;
        self.note_time(at);
        self.expect_rare_work();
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

    /// Handles an append, a reply to one, or a completed write. Only the node's actions can turn these into rare work.
    #[inline(always)]
    pub(crate) fn handle_usual(&mut self, at: Time, input: Input) {
        if self.may_have_rare_work {
            return self.handle(Event { at, input });
        }
        self.note_time(at);
        self.node.handle(Event { at, input });
    }

    #[inline(always)]
    fn note_time(&mut self, at: Time) {
        self.now = self.now.max(at);
        if self.events.is_some() && self.node.is_kept_current() {
            self.kept_current = Some(self.now);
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
}
