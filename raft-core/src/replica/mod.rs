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
//! | drive it | [`Replica`], [`Output`], [`Notification`], [`RequestError`]; [the guide](crate::guide::driving) |
//! | call it on another thread, and measure the calls | [`Task`], [`Done`], [`MachineFailure`], [`MachineCall`], [`MachineCalls`], [`MethodCalls`] |
//! | repeat commands without a second effect | [`ClientSession`], [`SessionId`], [`Serial`], [`Sequence`], [`SESSION_WINDOW`], [`Sessions`] |
//! | read without the leader | [`Stale`] |
//! | publish changes to subscribers | [`Outbox`], [`EventLog`], [`Position`], [`Filter`], [`Batch`], [`Emitted`], [`WatchRefusal`] |
//! | store snapshots in files | [`SnapshotJob`], [`SnapshotDone`], [`SnapshotBackoff`], [`SnapshotRefusal`], [`ReplicaImage`], [`ReadChunk`], [`Receiving`]; for a backup without a file: [`Export`] |
//! | store snapshots in a database | [`SnapshotTable`], [`TableSnapshots`] |
//! | compare the states of replicas | [`FrozenState`], [`StateHash`], [`Divergence`] |
//! | change the members in several steps, and report health | [`Admin`], [`AdminStep`], [`Standing`], [`LeaveRefusal`], [`HealthIssue`] |
//! | form a cluster from a list of peers, and replace lost disks | [`Formation`], [`FormationStep`], [`FormationWait`] |
//! | read the entries of a log | [`ReplicatedRequest`], [`command_of`] |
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
//! A sum in a cluster of one, without a disk. `raft-sim/examples/durable_replica.rs` adds the log and snapshots.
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
mod directory;
mod drain;
mod events;
mod machine;
mod notification;
mod output;
mod requests;
mod snapshots;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

pub use self::admin::formation::wait::FormationWait;
pub use self::admin::formation::{Formation, FormationStep};
pub use self::admin::standing::{LeaveRefusal, Standing};
use self::admin::troubles::Gap;
pub use self::admin::troubles::HealthIssue;
pub use self::admin::{Admin, AdminStep};
use self::apply::agreed_version::Agreed;
use self::apply::durable::{self, Store};
use self::apply::executor::Executor;
pub use self::apply::export::Export;
use self::apply::failure::Failures;
pub use self::apply::frozen::{FrozenState, StateHash};
use self::apply::kept_results::KeptResults;
use self::apply::stopwatch::Totals;
pub use self::apply::stopwatch::{MachineCall, MachineCalls, MethodCalls};
use self::apply::task::{Answers, Calls};
pub use self::apply::task::{Done, Task};
use self::apply::watchdog::Watchdog;
use self::comparison::Comparison;
pub use self::comparison::Divergence;
use self::comparison::initial_state::InitialState;
use self::directory::Directory;
pub(crate) use self::drain::PassOn;
pub use self::events::{Batch, Emitted, EventLog, Filter, Position, WatchRefusal};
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
pub use self::notification::Notification;
pub use self::output::{Output, ReadChunk, RequestError, SnapshotRefusal};
use self::requests::arena::Arena;
use self::requests::barriers::Barriers;
pub(crate) use self::requests::cancellation::{CancelToken, Cancellable};
pub use self::requests::encoding::{ReplicatedRequest, command_of};
use self::requests::held_commands::Held;
use self::requests::known_variants::KnownVariants;
use self::requests::positions::ReadIndexes;
use self::requests::sessions::{Bound, SessionRequest};
pub use self::requests::stale_reads::Stale;
use self::requests::waiting::Waiting;
use self::snapshots::Snapshots;
pub use self::snapshots::backoff::SnapshotBackoff;
pub(crate) use self::snapshots::distance::Headroom;
pub use self::snapshots::fetch::Receiving;
pub use self::snapshots::first::{FirstSnapshot, FirstSnapshotError, ImportOptions};
pub use self::snapshots::jobs::{SnapshotDone, SnapshotJob};
pub use self::snapshots::table::{SnapshotTable, TableSnapshots};
use self::snapshots::transfer::Transfer;

use crate::action::{Action, Quota, Refusal, Rejection};
#[doc(hidden)]
pub use crate::codec::variants::Variant;
pub use crate::state::context::ImageContext;
pub use crate::state::image::{
    Image, ImageError, Sink, Source, Verified, read_exact, read_part, write_part,
};
pub use crate::state::replica_image::ReplicaImage;
pub use crate::state::sessions::client::{
    ClientSession, SESSION_WINDOW, Sequence, Serial, SessionId,
};
pub use crate::state::sessions::table::Sessions;

use crate::error::RestoreError;
use crate::event::{Consistency, Event, Input};
use crate::message::Body;
use crate::node::{Leadership, Node, Restored, Status};
use crate::options::Options;
use crate::record::{Occasion, RecordedNode};
use crate::types::pending_ids::PendingIds;
use crate::types::{EntryId, Identity, Index, RequestId, Term, Time};

/// A node and its state machine. The [module](self#example) has a complete example.
///
/// # Methods by task
///
/// | task | methods |
/// | --- | --- |
/// | create it, pass inputs and get outputs | [`new`](Self::new), [`handle`](Self::handle), [`next_deadline`](Self::next_deadline), [`drain`](Self::drain), [`poll_notification`](Self::poll_notification), [`count_refused`](Self::count_refused) |
/// | replicate a command | [`propose`](Self::propose), [`propose_in_term`](Self::propose_in_term) |
/// | replicate it in a session | [`register`](Self::register), [`propose_in`](Self::propose_in), [`propose_bytes_in`](Self::propose_bytes_in), [`end_session`](Self::end_session), [`sessions`](Self::sessions) |
/// | read | [`query`](Self::query), [`query_with`](Self::query_with), [`read_barrier`](Self::read_barrier), [`read_index`](Self::read_index), [`query_stale`](Self::query_stale), [`check_initial_state_is_shared`](Self::check_initial_state_is_shared), [`staleness`](Self::staleness), [`machine`](Self::machine), [`unchecked_machine`](Self::unchecked_machine), [`clock`](Self::clock) |
/// | serve subscribers | [`events`](Self::events), [`event_log`](Self::event_log), [`position_of`](Self::position_of), [`keep_events`](Self::keep_events), [`current_until`](Self::current_until) |
/// | see its role and health | [`status`](Self::status), [`identity`](Self::identity), [`leadership`](Self::leadership), [`leads_until`](Self::leads_until), [`troubles`](Self::troubles), [`why_behind`](Self::why_behind), [`is_hanging`](Self::is_hanging), [`machine_failure`](Self::machine_failure), [`receiving`](Self::receiving) |
/// | ask for a snapshot or a backup | [`snapshot`](Self::snapshot), [`export`](Self::export) |
/// | take snapshots of a large state less often | [`scale_snapshot_distance`](Self::scale_snapshot_distance), [`set_free_disk_bytes`](Self::set_free_disk_bytes) |
/// | report the work on snapshots | [`snapshot_done`](Self::snapshot_done) for a [`SnapshotJob`]; otherwise [`snapshot_failed`](Self::snapshot_failed), [`restored`](Self::restored), [`restore_failed`](Self::restore_failed), [`retry_restore`](Self::retry_restore), [`chunk_read`](Self::chunk_read), [`receive_begun`](Self::receive_begun), [`chunk_written`](Self::chunk_written), [`received`](Self::received), [`receive_failed`](Self::receive_failed). At any time: [`snapshot_damaged`](Self::snapshot_damaged), [`set_image_pause`](Self::set_image_pause), [`image_context`](Self::image_context) |
/// | go on with a full disk | [`make_room`](Self::make_room), [`apply_from_memory`](Self::apply_from_memory) |
/// | upgrade the program | [`agree_version`](Self::agree_version), [`agreed_version`](Self::agreed_version), [`agreed_versions`](Self::agreed_versions), [`known_versions`](Self::known_versions), [`holds_versions`](Self::holds_versions), [`introduce`](Self::introduce) |
/// | call the state machine on another thread | [`defer_calls`](Self::defer_calls), [`has_calls`](Self::has_calls), [`is_calling`](Self::is_calling), [`put_back`](Self::put_back) |
/// | contain its panics, and measure its calls | [`contain_panics`](Self::contain_panics), [`time_calls`](Self::time_calls), [`machine_calls`](Self::machine_calls) |
/// | compare states with other replicas | [`compare_states`](Self::compare_states), [`hashed`](Self::hashed), [`compared`](Self::compared), [`divergence`](Self::divergence), [`is_wrong`](Self::is_wrong), [`recall_verdict`](Self::recall_verdict) |
/// | tell other members its address for clients | [`advertise`](Self::advertise) |
/// | poll for one kind of [`Notification`] only | [`take_task`](Self::take_task), [`take_frozen`](Self::take_frozen), [`verdict`](Self::verdict), [`take_export`](Self::take_export), [`take_log_notice`](Self::take_log_notice), [`take_directory`](Self::take_directory), [`take_panic`](Self::take_panic), [`take_image_panic`](Self::take_image_panic), [`take_overdue_calls`](Self::take_overdue_calls), [`take_longest_call`](Self::take_longest_call) |
/// | record its inputs for a replay | [`record`](Self::record), [`record_commands`](Self::record_commands), [`recording`](Self::recording), [`recording_since`](Self::recording_since) |
///
/// Changes of members and transfers of leadership are [`Input`]s.
///
/// # Results beside `Output`
///
/// [`drain`](Self::drain) returns all that a plain driver needs. The results of optional features
/// are [`Notification`]s. After each drain, call [`poll_notification`](Self::poll_notification)
/// until it returns `None`:
///
/// ```
/// # use raft_core::replica::{Notification, Output, Replica, StateMachine};
/// # use raft_core::Time;
/// /// Runs after each batch of inputs, in a driver that defers calls and compares states.
/// fn settle<S: StateMachine>(
///     replica: &mut Replica<S>,
///     outputs: &mut Vec<Output<S>>,
///     now: fn() -> Time,
/// ) {
///     replica.drain(outputs);
///     while let Some(notification) = replica.poll_notification() {
///         match notification {
///             Notification::RunTask(task) => {
///                 let done = task.run();
///                 replica.put_back(now(), done);
///             }
///             Notification::HashState(state) => {
///                 let hash = state.hash();
///                 replica.hashed(now(), hash);
///             }
///             Notification::VerdictChanged(verdict) => store_verdict(verdict),
///             _ => {}
///         }
///         replica.drain(outputs);
///     }
/// }
/// # fn store_verdict(_: Option<raft_core::Index>) {}
/// # use raft_core::{ClusterId, Configuration, GroupId, Identity, Member, NodeId, Options, Restored, Span, StorageId};
/// # use raft_core::replica::{Applied, Serde};
/// # struct Idle;
/// # impl StateMachine for Idle {
/// #     type Command = Serde<()>;
/// #     type Query = ();
/// #     type Reply = ();
/// #     type Image = Serde<()>;
/// #     fn apply(&mut self, _: Applied<Serde<()>>) {}
/// #     fn query(&self, _: &()) {}
/// #     fn image(&self) -> Serde<()> { Serde(()) }
/// #     fn restore(&mut self, _: Serde<()>) {}
/// #     fn encode_reply(_: &()) -> Option<raft_core::Bytes> {
/// #         None
/// #     }
/// #     fn decode_reply(_: &raft_core::Bytes) -> Option<()> {
/// #         None
/// #     }
/// # }
/// # let member = Member { node: NodeId(1), store: StorageId(0xa1) };
/// # let identity = Identity { group: GroupId(0), cluster: ClusterId(0xc1), member };
/// # let restored = Restored::new(identity, Configuration::of_voters([member]));
/// # let mut replica = Replica::new(Time(0), Options::default(), restored, Idle, 0).unwrap();
/// # replica.defer_calls();
/// # replica.compare_states(Span::from_millis(1_000));
/// # settle(&mut replica, &mut Vec::new(), || panic!("an idle replica has no work"));
/// ```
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
    /// The same, as the driver knows it from [`Notification::VerdictChanged`] or from its store.
    is_reported_wrong: bool,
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
    /// Queries whose read index is not known yet.
    asked: BTreeMap<RequestId, Cancellable<S::Query>>,
    /// Number of queries and read barriers without a reply.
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
    origin_changes: Vec<apply::origin::Change>,
    transfer: Transfer,
    /// The encoding of images, if equal states always have equal ones.
    canonical: Option<u32>,
    /// The last time at which claims stood for heartbeats, if there are events.
    kept_current: Option<Time>,
    directory: Option<Box<Directory>>,
    /// The entry that was missing at the last heartbeat.
    gap: Option<Box<Gap>>,
    /// Results of the state machine that a task of the host would have taken along.
    kept_results: Option<Box<KeptResults<S>>>,
    image_context: Option<ImageContext>,
    barriers: Option<Box<Barriers>>,
    initial: InitialState,
    pending_ids: PendingIds,
    variants: KnownVariants,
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
        options: impl Into<Arc<Options>>,
        mut restored: Restored,
        mut machine: S,
        seed: u128,
    ) -> Result<Self, RestoreError> {
        let options = options.into();
        let own = named("StateMachine::durable", None, || machine.durable());
        durable::check_accounted(&restored, own.as_ref(), &machine)?;
        let opened = durable::open(&mut restored, own.as_ref())?;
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
            is_reported_wrong: false,
            applies_from_memory: false,
            has_served_writes: false,
            machine_calls: Totals::default(),
            failures: Failures::default(),
            events,
            kept_current: None,
            reads: ReadIndexes::default(),
            directory: None,
            gap: None,
            kept_results: None,
            image_context,
            barriers: None,
            initial,
            pending_ids: PendingIds::default(),
            variants: KnownVariants::of::<S::Command>(),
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
        let kept = match &mut self.kept_results {
            Some(kept) => kept.longest_call.take(),
            None => None,
        };
        let Some(executor) = &mut self.executor else {
            return kept;
        };
        match (kept, executor.stopwatch.longest.take()) {
            (Some(earlier), Some(later)) if earlier.took.0 >= later.took.0 => kept,
            (_, Some(later)) => Some(later),
            (_, None) => kept,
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
    ///
    /// Use [`Replica::propose`] for commands. The bytes of [`Input::Propose`] and
    /// [`Input::ProposeInTerm`] have to be an encoded [`ReplicatedRequest`], which gets the checks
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
            self.on_storage_full(Event { at, input });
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
            } else if matches!(input, Input::Tick) {
                self.tick_watchdog();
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

    /// Replicates a command. A later [`Replica::drain`] returns its reply.
    pub fn propose(&mut self, at: Time, request: RequestId, command: &S::Command) {
        if self.takes_id(request) {
            self.submit(at, request, command, Bound::Nowhere);
        }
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
        if self.takes_id(request) {
            self.submit(at, request, command, Bound::Term(term));
        }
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
        if !self.takes_id(request) {
            return;
        }
        match serial.refusal() {
            Some(error) => self.refuse(at, request, error),
            None => self.submit_bytes(at, request, command, Bound::Session(serial)),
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
            self.handle_admitted(Event { at, input });
        }
    }

    /// Counts a new query, or refuses it.
    #[inline]
    fn admits_query(&mut self, at: Time, request: RequestId) -> bool {
        if !self.takes_id(request) {
            return false;
        }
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
