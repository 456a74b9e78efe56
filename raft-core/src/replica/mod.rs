//! Hosting a state machine: a [`Node`] and the machine to which its entries are applied.
//!
//! Like the node, a `Replica` does no I/O. It executes `Apply`, keeps requests until their reply exists, and passes
//! all other actions to the driver. The driver can also call the state machine, if that may take long: see [`Task`].
//!
//! Invariant: every request ends in exactly one reply, and a linearizable query sees every write that was acknowledged
//! before the query was made.
//!
//! # Items by task
//!
//! | task | items |
//! | --- | --- |
//! | write a state machine | [`StateMachine`], [`Applied`]; [the guide](crate::guide::state_machine) |
//! | encode its commands and replies | [`Command`], [`CommandError`], [`Serde`], [`encode_reply`], [`decode_reply`]; for clients in other processes: [`Interface`] |
//! | write and read its state as an image | [`Image`], [`ImageContext`], [`ImageError`], [`Sink`], [`Source`], [`Verified`], [`write_part`], [`read_part`], [`read_exact`] |
//! | let it act at a certain time | [`Deadlines`], [`DeadlineQueue`], [`Deadline`] |
//! | keep its state in a durable store of its own | [`Durable`] |
//! | create a cluster from an existing state | [`FirstSnapshot`], [`ImportOptions`], [`FirstSnapshotError`] |
//! | drive it | [`Replica`], [`ReplicaOptions`], [`Output`], [`Completion`], [`RequestError`], [`Notice`]; for optional features: [`ReplicaInput`], [`Setting`], [`Diagnostics`]; [the guide](crate::guide::driving) |
//! | call it on another thread, and measure the calls | [`Task`], [`Done`], [`MachineFailure`], [`MachineCall`] |
//! | repeat commands without a second effect | [`SessionId`], [`Serial`], [`Sequence`], [`SESSION_WINDOW`], [`Sessions`] |
//! | read without the leader | [`Stale`] |
//! | publish changes to subscribers | [`Outbox`], [`EventLog`], [`Position`], [`Filter`], [`Batch`], [`Emitted`], [`WatchRefusal`] |
//! | store snapshots in files | [`SnapshotJob`], [`SnapshotDone`], [`SnapshotRefusal`], [`ReplicaImage`], [`ReadChunk`]; for a backup without a file: [`Export`] |
//! | store snapshots in a database | [`SnapshotTable`], [`TableSnapshots`] |
//! | compare the states of replicas | [`FrozenState`], [`StateHash`] |
//! | change the members in several steps, and report health | [`Admin`], [`AdminStep`], [`LeaveRefusal`], [`HealthIssue`] |
//! | form a cluster from a list of peers, and replace lost disks | [`Formation`], [`FormationStep`], [`FormationWait`] |
//! | read the entries of a log | [`command_of`] |
#![cfg_attr(
    feature = "described",
    doc = " | write a state machine from serde types that may change | [`SimpleMachine`], [`Simple`], [`Described`], [`Migrating`] |"
)]
#![cfg_attr(
    feature = "processors",
    doc = " | write a state machine as named handlers of JSON | [`Processors`], [`Call`], [`ProcessorReply`], [`Failure`], [`EnqueueError`], [`ReplyError`] |"
)]
//!
//! # Example
//!
//! A sum in a cluster of one, without a disk. An [engine](crate::engine) adds the log and snapshots.
//!
//! ```
//! use std::hash::{BuildHasher, RandomState};
//!
//! use raft_core::replica::{Applied, Described, Output, Replica, RequestError, StateMachine};
//! use raft_core::{Action, Configuration, Event, Input, Options, RequestId, Restored, Time};
//! # use raft_core::{ClusterId, GroupId, Identity, Member, NodeId, StorageId};
//!
//! struct Sum(u64);
//!
//! impl StateMachine for Sum {
//!     type Command = Described<u64>;
//!     type Query = ();
//!     type Reply = u64;
//!     type Image = Described<u64>;
//!
//!     fn apply(&mut self, entry: Applied<Described<u64>>) -> u64 {
//!         self.0 += entry.command.0;
//!         self.0
//!     }
//!     fn query(&self, _: &()) -> u64 { self.0 }
//!     fn image(&self) -> Described<u64> { Described(self.0) }
//!     fn restore(&mut self, image: Described<u64>) { self.0 = image.0; }
//!
//!     fn encode_reply(reply: &u64) -> Option<raft_core::Bytes> {
//!         Described::encode_reply(reply)
//!     }
//!
//!     fn decode_reply(bytes: &raft_core::Bytes) -> Option<u64> {
//!         Described::decode_reply(bytes)
//!     }
//! }
//!
//! /// A real driver reads a monotonic clock.
//! const NOW: Time = Time(0);
//!
//! /// Carries out outputs until there are no more. Returns the replies among them.
//! fn settle(replica: &mut Replica<Sum>) -> Vec<Result<u64, RequestError>> {
//!     let mut replies = Vec::new();
//!     loop {
//!         let mut outputs = Vec::new();
//!         replica.drain(&mut outputs);
//!         if outputs.is_empty() {
//!             return replies;
//!         }
//!         for output in outputs {
//!             match output {
//!                 // Write and sync here, and report it afterwards.
//!                 Output::Action(Action::Persist(write)) => replica.handle(Event { at: NOW, input: write.persisted() }),
//!                 Output::Reply { result, .. } => replies.push(result),
//!                 _ => {}
//!             }
//!         }
//!     }
//! }
//!
//! # let member = Member { node: NodeId(1), store: StorageId(0xa1) };
//! # let identity = Identity { group: GroupId(0), cluster: ClusterId(0xc1), member };
//! let restored = Restored::new(identity, Configuration::of_voters([member]));
//! let seed = RandomState::new().hash_one(()).into(); // a new random number at each start
//! let mut replica = Replica::new(NOW, Options::default(), restored, Sum(40), seed)?;
//! replica.handle(Event { at: NOW, input: Input::Campaign });
//! settle(&mut replica);
//!
//! replica.propose(NOW, RequestId(1), &Described(2));
//! assert_eq!(settle(&mut replica), [Ok(42)]);
//! # Ok::<(), raft_core::RestoreError>(())
//! ```

mod admin;
mod apply;
mod comparison;
mod diagnostics;
mod directory;
mod drain;
mod events;
mod input;
mod machine;
mod options;
mod refusals;
mod reports;
mod requests;
mod snapshots;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

pub use self::admin::formation::wait::FormationWait;
pub use self::admin::formation::{Formation, FormationStep};
pub use self::admin::membership_state::LeaveRefusal;
use self::admin::troubles::Gap;
pub use self::admin::troubles::HealthIssue;
pub use self::admin::{Admin, AdminStep};
use self::apply::agreed_version::Agreed;
use self::apply::durable::{self, Store};
use self::apply::executor::Executor;
pub use self::apply::export::Export;
use self::apply::failure::Failures;
pub use self::apply::frozen::{FrozenState, StateHash};
pub use self::apply::stopwatch::MachineCall;
use self::apply::stopwatch::Totals;
use self::apply::task::{Answers, Calls};
pub use self::apply::task::{Done, Task};
use self::apply::watchdog::Watchdog;
use self::comparison::Comparison;
use self::comparison::initial_state::InitialState;
pub use self::diagnostics::Diagnostics;
use self::directory::Directory;
pub(crate) use self::drain::PassOn;
pub use self::events::{Batch, Emitted, EventLog, Filter, Position, WatchRefusal};
pub use self::input::{Completion, ReplicaInput};
pub use self::machine::command::{Command, CommandError, Serde, decode_reply, encode_reply};
pub use self::machine::deadlines::{Deadline, DeadlineQueue, Deadlines};
#[cfg(feature = "described")]
pub use self::machine::described::{Described, Migrating};
pub use self::machine::interface::Interface;
pub use self::machine::outbox::Outbox;
pub use self::machine::panics::MachineFailure;
use self::machine::panics::named;
#[cfg(feature = "processors")]
pub use self::machine::processors::{
    Call, EnqueueError, Failure, ProcessorReply, Processors, ReplyError,
};
#[cfg(feature = "described")]
pub use self::machine::simple::{Simple, SimpleMachine};
pub use self::machine::{Applied, Durable, StateMachine};
pub use self::options::{ReplicaOptions, Setting};
pub use self::refusals::{RequestError, SnapshotRefusal};
pub use self::reports::Notice;
use self::requests::Requests;
pub(crate) use self::requests::cancellation::{CancelToken, Cancellable};
pub use self::requests::encoding::command_of;
use self::requests::held_commands::Held;
use self::requests::positions::ReadIndexes;
use self::requests::sessions::Bound;
pub use self::requests::stale_reads::Stale;
use self::requests::waiting::Waiting;
use self::snapshots::Snapshots;
use self::snapshots::backoff::Backoff;
pub(crate) use self::snapshots::distance::Headroom;
pub use self::snapshots::first::{FirstSnapshot, FirstSnapshotError, ImportOptions};
pub use self::snapshots::jobs::{ReadChunk, SnapshotDone, SnapshotJob};
pub use self::snapshots::table::{SnapshotTable, TableSnapshots};
pub(crate) use self::snapshots::table::{decode_verdict, encode_verdict};
use self::snapshots::transfer::Transfer;

use crate::action::{Action, Outcome, Rejection};
use crate::snapshot::SnapshotMeta;
pub use crate::state::context::ImageContext;
pub use crate::state::image::{
    Image, ImageError, Sink, Source, Verified, read_exact, read_part, write_part,
};
pub use crate::state::replica_image::ReplicaImage;
pub use crate::state::sessions::client::{SESSION_WINDOW, Sequence, Serial, SessionId};
pub use crate::state::sessions::table::Sessions;

// For the other crates of this project, and for tests.
#[doc(hidden)]
pub use self::{
    admin::membership_state::MembershipState,
    apply::stopwatch::{MachineCalls, MethodCalls},
    comparison::Divergence,
    requests::encoding::ReplicatedRequest,
    snapshots::fetch::Receiving,
};
#[doc(hidden)]
pub use crate::codec::variants::Variant;
#[doc(hidden)]
pub use crate::state::sessions::client::ClientSession;

use crate::error::RestoreError;
use crate::event::{Event, Input};
use crate::message::Body;
use crate::node::{Leadership, Node, Restored, Status};
use crate::options::Options;
use crate::primitives::{EntryId, Identity, Index, RequestId, Time};
use crate::record::{Occasion, RecordedNode};

/// A node and its state machine. The [module](self#example) has a complete example.
///
/// # Methods by task
///
/// | task | methods |
/// | --- | --- |
/// | drive it | [`new`](Self::new), [`handle`](Self::handle), [`next_deadline`](Self::next_deadline), [`drain`](Self::drain), [`complete`](Self::complete), [`report`](Self::report) |
/// | replicate a command | [`propose`](Self::propose), [`propose_in_term`](Self::propose_in_term) |
/// | replicate it in a session | [`register`](Self::register), [`propose_in`](Self::propose_in), [`propose_bytes_in`](Self::propose_bytes_in), [`end_session`](Self::end_session), [`sessions`](Self::sessions) |
/// | read | [`query`](Self::query), [`query_with`](Self::query_with), [`read_barrier`](Self::read_barrier), [`query_stale`](Self::query_stale), [`check_initial_state_is_shared`](Self::check_initial_state_is_shared), [`staleness`](Self::staleness), [`machine`](Self::machine), [`unchecked_machine`](Self::unchecked_machine), [`clock`](Self::clock) |
/// | serve subscribers | [`events`](Self::events), [`event_log`](Self::event_log), [`position_of`](Self::position_of), [`current_until`](Self::current_until) |
/// | see its role and health | [`status`](Self::status), [`identity`](Self::identity), [`leadership`](Self::leadership), [`leads_until`](Self::leads_until), [`troubles`](Self::troubles), [`diagnostics`](Self::diagnostics), [`is_wrong`](Self::is_wrong), [`is_hanging`](Self::is_hanging), [`machine_failure`](Self::machine_failure), [`recording`](Self::recording) |
/// | ask for a snapshot or a backup, and read one | [`snapshot`](Self::snapshot), [`export`](Self::export), [`image_context`](Self::image_context) |
/// | upgrade the program | [`agree_version`](Self::agree_version), [`agreed_versions`](Self::agreed_versions), [`known_versions`](Self::known_versions) |
/// | use the state machine on another thread | [`is_calling`](Self::is_calling), [`take_task`](Self::take_task) |
///
/// Changes of members and transfers of leadership are [`Input`]s.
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
    /// The same, as the store has it once its jobs are done; `None` after a failed write.
    is_stored_wrong: Option<bool>,
    /// Whether entries without space on the disk are applied all the same.
    applies_from_memory: bool,
    /// Whether the command of a client was proposed since the start.
    has_served_writes: bool,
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
    requests: Requests<S>,
    /// Memory for the actions of the node.
    actions: Vec<Action>,
    /// Outputs for the driver that inputs caused, until the next drain.
    begun: Vec<Output<S>>,

    // Snapshots for and from other members.
    transfer: Transfer,
    backoff: Option<Box<Backoff>>,
    image_context: Option<ImageContext>,

    // Whether the state equals that of the other members.
    initial: InitialState,
    /// The encoding of images, if equal states always have equal ones.
    canonical: Option<u32>,
    /// Changes of the origin of the machine's own store, while a task has the state machine.
    origin_changes: Vec<apply::origin::Change>,

    // Information for clients and operators.
    /// The last time at which claims stood for heartbeats, if there are events.
    kept_current: Option<Time>,
    directory: Option<Box<Directory>>,
    /// The entry that was missing at the last heartbeat.
    gap: Option<Box<Gap>>,
}

// The state of a program does not belong in a driver's log.
impl<S: StateMachine> fmt::Debug for Replica<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("status", &self.status())
            .field("diagnostics", &self.diagnostics())
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> Replica<S> {
    /// Creates a replica from the contents of a store. The machine is filled from snapshot and log, unless it has a
    /// durable store of its own. If it begins with [another state](crate::guide::state_machine#the-initial-state) than the
    /// other members, the replica halts.
    ///
    /// `seed` is a new random number at each start, as for [`Node::new`].
    ///
    /// # Errors
    ///
    /// As [`Node::new`], or if the machine's own store contains entries that the log does not, or names another cluster.
    /// Also if the machine [holds data](StateMachine::holds_data) that was never imported.
    pub fn new(
        at: Time,
        options: impl Into<ReplicaOptions>,
        mut restored: Restored,
        mut machine: S,
        seed: u128,
    ) -> Result<Self, RestoreError> {
        let all_options = options.into();
        let options = Arc::clone(&all_options.node);
        let own = named("StateMachine::durable", None, || machine.durable());
        durable::check_accounted(&restored, own.as_ref(), &machine)?;
        let opened = durable::open(&mut restored, own.as_ref(), &machine)?;
        let durable = opened.store;
        let initial = InitialState::of(&machine, own.as_ref(), &restored);
        let snapshot = restored.snapshot.as_ref().map(|snapshot| snapshot.id);
        let members = apply::members::at_start(&restored, durable.holds());
        let mut node = Node::new(at, options.clone(), restored, seed)?;
        if let Some((id, configuration)) = members {
            apply::members::tell(&mut machine, id, &configuration);
        }
        let stored = own.map_or(EntryId::ZERO, |own| own.applied);
        let agreed = Agreed::restored(opened.agreed, stored, &mut machine, &mut node)?;
        let canonical = named("StateMachine::canonical_image", None, || {
            machine.canonical_image()
        });
        let image_context = named("StateMachine::image_context", None, || {
            machine.image_context()
        });
        let events = EventLog::of(
            &mut machine,
            Position::after(node.identity(), durable.holds()),
        );
        let mut executor = Executor::new(at, machine, opened);
        executor.is_sound_after("StateMachine::durable");
        let transfer = Transfer::new(&node);
        let mut replica = Self {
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
            deadlines: VecDeque::new(),
            held: Held::default(),
            agreed,
            requests: Requests::new(),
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
            is_stored_wrong: Some(false),
            applies_from_memory: false,
            has_served_writes: false,
            machine_calls: Totals::default(),
            failures: Failures::default(),
            events,
            kept_current: None,
            reads: ReadIndexes::default(),
            directory: None,
            gap: None,
            backoff: None,
            image_context,
            initial,
            allowance: u64::MAX,
        };
        replica.configure(&all_options);
        Ok(replica)
    }

    /// Returns the state machine in its current state; for a linearizable answer use [`Replica::query`].
    ///
    /// # Errors
    ///
    /// If the state [is wrong](Replica::is_wrong), or the state machine has [failed](Replica::machine_failure).
    ///
    /// # Panics
    ///
    /// While a [`Task`] has the state machine.
    pub fn machine(&self) -> Result<&S, Rejection> {
        if self.is_wrong {
            Err(Rejection::WrongState)
        } else if self.has_failed() {
            Err(Rejection::Halted)
        } else {
            Ok(self.unchecked_machine())
        }
    }

    /// Returns the state machine even if its state is known to be wrong, for diagnostics and the driver's own accounts.
    ///
    /// # Panics
    ///
    /// While a [`Task`] has the state machine.
    pub const fn unchecked_machine(&self) -> &S {
        &self.executor().machine
    }

    /// Returns the result of [`StateMachine::image_context`]. Pass it to the store that reads the
    /// snapshots of this replica: [`SnapshotStore::set_image_context`] or
    /// [`TableSnapshots::set_image_context`].
    ///
    /// [`SnapshotStore::set_image_context`]: crate::wal::SnapshotStore::set_image_context
    #[must_use]
    pub fn image_context(&self) -> Option<ImageContext> {
        self.image_context.clone()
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
    pub fn leads_as_voter(&self) -> bool {
        self.node.leads_as_voter()
    }

    /// Returns the file with the [recorded](ReplicaOptions::recording_bytes_max) calls from about
    /// `since` on, and the time at which it begins, as [`RecordedNode::recording_since`].
    #[must_use]
    pub fn recording(&self, occasion: &Occasion, since: Time) -> Option<(Time, Vec<Bytes>)> {
        self.node.recording_since(occasion, since)
    }

    /// Returns the time at which to call [`Replica::handle`] with `Input::Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        Some(self.usual_deadline()?.min(self.rare_deadline()))
    }

    /// Handles an event other than a client request.
    ///
    /// Use [`Replica::propose`] for commands. The bytes of [`Input::Propose`] and
    /// [`Input::ProposeInTerm`] have to be in the encoding of the log, and get the checks
    /// of all commands. Other bytes are refused with [`RequestError::Unreadable`].
    pub fn handle(&mut self, event: Event) {
        if event
            .input
            .request()
            .is_none_or(|request| self.takes_id(request))
        {
            self.handle_admitted(event);
        }
    }

    /// Handles an event. If it is a request, its id was taken.
    fn handle_admitted(&mut self, event: Event) {
        let Event { at, input } = event;
        self.note_time(at);
        self.expect_rare_work();
        if let Input::Receive(envelope) = input {
            if let Some(envelope) = self.receive(envelope) {
                let is_heartbeat = matches!(envelope.body, Body::Heartbeat { .. });
                let input = Input::Receive(envelope);
                self.node.handle(Event { at, input });
                if is_heartbeat {
                    self.note_gap();
                }
            }
        } else if let Input::SnapshotTaken { snapshot } = input {
            self.snapshot_taken(snapshot);
        } else if matches!(input, Input::Solo { .. }) {
            self.handle_solo(Event { at, input });
        } else if matches!(input, Input::Bootstrap { .. }) {
            self.handle_bootstrap(Event { at, input });
        } else if matches!(input, Input::StorageFull) {
            // The input does not say how much space the log needs.
            self.on_log_space(at, Some(0));
        } else if matches!(input, Input::StorageAvailable) {
            self.on_log_space(at, None);
        } else if matches!(input, Input::Tick) {
            self.tick_watchdog();
            self.node.handle(Event { at, input });
            self.end_pauses(at);
        } else if let Input::Propose { request, command } = input {
            self.submit_request(at, request, command, Bound::Nowhere);
        } else if let Input::ProposeInTerm {
            request,
            term,
            command,
        } = input
        {
            self.submit_request(at, request, command, Bound::Term(term));
        } else {
            if let Input::PeerDown { peer } = input {
                self.lose_source(peer);
            }
            self.node.handle(Event { at, input });
        }
        self.append_initial_mark();
    }

    /// Handles an append, a reply to one, or a completed write. Only the node's actions can turn these into rare work.
    #[inline(always)]
    pub(crate) fn handle_usual(&mut self, at: Time, input: Input) {
        let is_doubted =
            matches!(&input, Input::Receive(envelope) if self.initial.doubts(envelope));
        if self.may_have_rare_work || is_doubted {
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
}

/// Work for the driver of a replica.
pub enum Output<S: StateMachine> {
    /// An action of the node, but never `Apply` or `Resolve`, which the replica executes itself.
    Action(Action),
    /// The result of a request.
    Reply {
        /// The request.
        request: RequestId,
        /// The reply of the state machine, or the reason why there is none.
        result: Result<S::Reply, RequestError>,
    },
    /// A request to the node itself took effect: a change of membership, an agreement on a version, a leadership
    /// transfer, solo, reset, `Input::Read` or [`Replica::read_barrier`]. If it fails,
    /// the output is a `Reply` with the error.
    Done {
        /// The request.
        request: RequestId,
        /// The outcome: `Changed`, `Transferred`, `Alone`, `Emptied` or `ReadReady`.
        outcome: Outcome,
    },
    /// A session that was requested with [`Replica::register`] has begun, or one has ended after
    /// [`Replica::end_session`].
    Registered {
        /// The request.
        request: RequestId,
        /// The id of the session.
        session: SessionId,
    },
    /// The result of a call of [`Replica::snapshot`]: a snapshot with everything that was applied at that time.
    Snapshot {
        /// The request.
        request: RequestId,
        /// The last entry in the snapshot, or the reason why there is none.
        result: Result<EntryId, SnapshotRefusal>,
    },
    /// Work on the store of snapshots. Run the jobs in their order, on any thread, and pass each
    /// result to [`Replica::complete`].
    Job(SnapshotJob<S::Image>),
    /// [Deferred](ReplicaOptions::defers_calls) calls of the state machine. Run them on any
    /// thread, and pass the result to [`Replica::complete`]. The task owns the state machine, so
    /// nothing is applied until then. It is the last output of its drain.
    Call(Task<S>),
    /// The result of [`Replica::export`]. A replica that halts may never have one.
    Exported(Result<Export<S::Image>, SnapshotRefusal>),
    /// The replica has become able to take a snapshot, or unable. If it uses a
    /// [`SharedWal`](crate::wal::SharedWal), pass that on as
    /// [`SharedTask::CanCompact`](crate::wal::SharedTask::CanCompact). Otherwise state machines that
    /// hang can fill the log for all groups.
    CanCompact(bool),
    /// Information for the log, or for clients.
    Notice(Notice),
}

impl<S: StateMachine> Output<S> {
    /// Returns the job that writes an image to a new snapshot.
    const fn of_image(snapshot: SnapshotMeta, image: ReplicaImage<S::Image>) -> Self {
        Self::Job(SnapshotJob::Take(snapshot, image))
    }

    /// Returns whether this is the outcome of a request.
    pub(crate) const fn ends_request(&self) -> bool {
        matches!(
            self,
            Self::Reply { .. }
                | Self::Done { .. }
                | Self::Registered { .. }
                | Self::Snapshot { .. }
        )
    }
}

impl<S: StateMachine> fmt::Debug for Output<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Action(action) => action.fmt(f),
            Self::Reply { request, result } => f
                .debug_struct("Reply")
                .field("request", request)
                .field("error", &result.as_ref().err())
                .finish(),
            Self::Done { request, outcome } => f
                .debug_struct("Done")
                .field("request", request)
                .field("outcome", outcome)
                .finish(),
            Self::Registered { request, session } => f
                .debug_struct("Registered")
                .field("request", request)
                .field("session", session)
                .finish(),
            Self::Snapshot { request, result } => write!(f, "Snapshot {request} {result:?}"),
            Self::Job(job) => job.fmt(f),
            Self::Call(task) => task.fmt(f),
            Self::Exported(result) => write!(f, "Exported {result:?}"),
            Self::CanCompact(can) => write!(f, "CanCompact {can}"),
            Self::Notice(notice) => notice.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Output;
    use crate::primitives::{EntryId, RequestId};
    use crate::replica::{Processors, RequestError, SnapshotJob};
    use alloc::format;
    use bytes::Bytes;

    /// Users' types need not implement `Debug`, and the contents of snapshots do not belong in a driver's log.
    #[test]
    fn outputs_are_printed_without_user_data() {
        let id = EntryId::of(1, 7);
        let job = SnapshotJob::Receive(id, 4, Bytes::from_static(b"secret"));
        let part = Output::<Processors<()>>::Job(job);
        assert_eq!(format!("{part:?}"), format!("Receive {id:?} at 4, 6 bytes"));
        let lost = Output::<Processors<()>>::Reply {
            request: RequestId(3),
            result: Err(RequestError::Unknown),
        };
        assert!(format!("{lost:?}").contains("Unknown"));
    }
}
