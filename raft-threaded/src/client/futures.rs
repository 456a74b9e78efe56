//! Requests to a server in the same process that do not block.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use crossbeam_channel::TrySendError;
use raft_core::replica::{Command, Filter, Position, Serial, SessionId, Stale, StateMachine};
use raft_core::wal::{Chunk, SnapshotError};
use raft_core::{
    ClusterId, Consistency, EntryId, MemberChange, MembershipChange, NodeId, Outcome, Term, Time,
};

use crate::client::feed::Subscription;
use crate::client::handle::ServerHandle;
use crate::client::pending::Pending;
use crate::client::watch::{Local, Source, Watch, WatchError};
use crate::error::ClientError;
use crate::membership::{Force, Joiner, Move, SoloOutcome};
use crate::os::clock;
use crate::ports::Counts;
use crate::runtime::group::calls::{Addressed, Call, PeersCall};
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::group::retries::Repeatable;
use crate::runtime::leadership::{LeadershipEvents, reports};
use crate::runtime::request::{AdminOp, AdminOutcome, LeaderOp, LocalOp, MemberOp, Request};
use crate::status::ServerStatus;
use crate::threads::slot::Slot;

/// The default time for a request with its retries, as for a remote client.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request with retries waits for room in the server's queue. Each turn of the server
/// takes thousands of them, so only a callback that blocks makes it wait this long.
const ROOM_WAIT: Duration = Duration::from_secs(1);
const ROOM_PAUSE: Duration = Duration::from_micros(200);

/// Returns a function that takes `$value` from the only outcome that a request can have, which `$what` describes.
macro_rules! reader {
    ($what:literal, $outcome:pat => $value:expr) => {
        |outcome| {
            let $outcome = outcome else {
                unreachable!("expected {}, got {outcome:?}", $what);
            };
            $value
        }
    };
}

const CHANGED: fn(AdminOutcome) -> EntryId =
    reader!("`Changed`", AdminOutcome::Node(Outcome::Changed(id)) => id);
const POSITION: fn(AdminOutcome) -> Position =
    reader!("a position", AdminOutcome::Position(position) => position);
const TRANSFERRED: fn(AdminOutcome) -> Term =
    reader!("`Transferred`", AdminOutcome::Node(Outcome::Transferred(term)) => term);

/// A [`Client`](crate::Client) whose requests return a [`Pending`], which can be awaited on any executor. The methods
/// and their errors are those of `Client`.
///
/// A request is sent when its future is created, and is repeated whether or not that is polled.
/// Requests that are under way together may take effect in any order. If a burst has filled the
/// queue of the server, creating a future waits for its next turn.
///
/// Created by [`Client::to_async`](crate::Client::to_async).
///
/// ```
/// # use raft_core::replica::{Serde, StateMachine};
/// # use raft_threaded::{AsyncClient, ClientError};
/// async fn add_twice<S>(client: &AsyncClient<S>) -> Result<u64, ClientError>
/// where
///     S: StateMachine<Command = Serde<u64>, Reply = u64>,
/// {
///     // Both are under way before the first is awaited.
///     let [first, second] = [2, 3].map(|number| client.propose(number));
///     Ok(first.await?.max(second.await?))
/// }
/// ```
///
/// In a [`Network`](crate::Network), a task that awaits an answer drives the servers on the executor's thread, like a
/// thread that waits. If calls of your state machine take long there, use [`Client::submit`](crate::Client::submit). The
/// servers start with a request when it is awaited or dropped, or at the latest with their next heartbeat.
pub struct AsyncClient<S: StateMachine> {
    pub(crate) handle: ServerHandle<S>,
    /// Whether the caller waits for each request at once. A request that it cannot wait for is then not sent.
    pub(super) blocks: bool,
    /// The time for a request with its retries; `None` for single attempts.
    pub(super) timeout: Option<Duration>,
}

impl<S: StateMachine> Clone for AsyncClient<S> {
    fn clone(&self) -> Self {
        self.with(self.timeout)
    }
}

impl<S: StateMachine> fmt::Debug for AsyncClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncClient").finish_non_exhaustive()
    }
}

impl<S: StateMachine> AsyncClient<S> {
    pub(crate) const fn new(handle: ServerHandle<S>) -> Self {
        Self {
            handle,
            blocks: false,
            timeout: Some(TIMEOUT),
        }
    }

    fn with(&self, timeout: Option<Duration>) -> Self {
        Self {
            timeout,
            ..Self::new(self.handle.clone())
        }
    }

    /// Returns a client with another timeout, as [`Client::with_timeout`](crate::Client::with_timeout).
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        self.with(Some(timeout))
    }

    /// Returns a client that makes single attempts, as [`Client::without_retries`](crate::Client::without_retries).
    #[must_use]
    pub fn without_retries(&self) -> Self {
        self.with(None)
    }

    /// Replicates a command, as [`Client::propose`](crate::Client::propose).
    pub fn propose(&self, command: impl Into<S::Command>) -> Pending<S::Reply> {
        self.repeat(Repeatable::Command(command.into()), Waiter::Reply)
    }

    /// Replicates a command in one term, as [`Client::propose_in_term`](crate::Client::propose_in_term).
    pub fn propose_in_term(&self, term: Term, command: impl Into<S::Command>) -> Pending<S::Reply> {
        self.request(Request::ProposeInTerm(term, command.into()), Waiter::Reply)
    }

    /// Opens a session, as [`Client::register`](crate::Client::register).
    pub fn register(&self) -> Pending<SessionId> {
        self.request(Request::Register, Waiter::Session)
    }

    /// Ends a session, as [`Client::end_session`](crate::Client::end_session).
    pub fn end_session(&self, session: SessionId) -> Pending<SessionId> {
        self.request(Request::EndSession(session), Waiter::Session)
    }

    /// Replicates a command of a session, as [`Client::propose_in`](crate::Client::propose_in).
    pub fn propose_in(&self, serial: Serial, command: impl Into<S::Command>) -> Pending<S::Reply> {
        self.request(Request::ProposeIn(serial, command.into()), Waiter::Reply)
    }

    /// Answers a linearizable query, as [`Client::query`](crate::Client::query).
    pub fn query(&self, query: impl Into<S::Query>) -> Pending<S::Reply> {
        self.query_with(Consistency::Linearizable, query)
    }

    /// Answers a query with the given consistency, as [`Client::query_with`](crate::Client::query_with).
    pub fn query_with(
        &self,
        consistency: Consistency,
        query: impl Into<S::Query>,
    ) -> Pending<S::Reply> {
        self.repeat(
            Repeatable::Query(consistency, Some(query.into())),
            Waiter::Reply,
        )
    }

    /// Answers a query from the state of this server, as [`Client::query_stale`](crate::Client::query_stale).
    pub fn query_stale(&self, query: impl Into<S::Query>) -> Pending<Stale<S::Reply>> {
        self.repeat(Repeatable::StaleQuery(Some(query.into())), Waiter::Stale)
    }

    /// Answers a query with the position of the state, as [`Client::query_with_position`](crate::Client::query_with_position).
    pub fn query_with_position(&self, query: impl Into<S::Query>) -> Pending<(S::Reply, Position)> {
        let request = Repeatable::Query(Consistency::Linearizable, Some(query.into()));
        self.repeat(request, Waiter::Read)
    }

    /// Returns the present position, as [`Client::position`](crate::Client::position).
    /// This node may not have reached it: see [`AsyncClient::read_barrier`].
    pub fn position(&self) -> Pending<Position> {
        self.repeat(Repeatable::Position, reading(POSITION))
    }

    /// Waits until the store of this node may be read directly, as
    /// [`Client::read_barrier`](crate::Client::read_barrier).
    pub fn read_barrier(&self) -> Pending<Position> {
        self.repeat(Repeatable::ReadBarrier, reading(POSITION))
    }

    /// Subscribes to events, as [`Client::watch`](crate::Client::watch).
    pub fn watch<E: Command>(&self, after: Position, filter: Filter) -> Watch<E>
    where
        S: StateMachine<Command: Send, Query: Send, Reply: Send> + 'static,
    {
        let source: Box<dyn Source> = match self.subscribe() {
            Ok(subscription) => {
                // The watch has retries of its own, also at other nodes.
                let client = self.without_retries();
                Box::new(Local::new(subscription, move || client.position()))
            }
            Err(error) => Box::new(WatchError::Refused(format!(
                "cannot start the thread for events: {error}"
            ))),
        };
        Watch::new((source, self.handle.calls.service()), after, filter)
    }

    pub(crate) fn subscribe(&self) -> io::Result<Subscription>
    where
        S: StateMachine<Command: Send, Query: Send, Reply: Send> + 'static,
    {
        let calls = self.handle.calls.clone();
        self.handle.feed.subscribe(move |received, answer| {
            calls.send(Call::Publish(received, answer));
        })
    }

    /// Returns the status of the server, or an error once it has stopped.
    pub fn status(&self) -> Pending<ServerStatus> {
        let counts = self.counts();
        self.send(|answer: Completion<ServerStatus>| {
            Call::Status(Completion::call(move |status| {
                answer.end(status.map(|status| counts.added_to(status)));
            }))
        })
    }

    /// Returns the counters of the server's ports for clients in other processes.
    pub(crate) fn counts(&self) -> Arc<Counts> {
        Arc::clone(&self.handle.counts)
    }

    /// Changes the membership, as [`Client::change_membership`](crate::Client::change_membership).
    pub fn change_membership(&self, change: MembershipChange) -> Pending<EntryId> {
        self.order(AdminOp::Members(MemberOp::Change(change)), CHANGED)
    }

    /// Adds nodes, as [`Client::attach`](crate::Client::attach).
    pub fn attach(&self, joiners: Vec<Joiner>) -> Pending<EntryId> {
        let expect = None;
        let attach = MemberOp::Attach { joiners, expect };
        self.order(AdminOp::Members(attach), CHANGED)
    }

    /// Replaces the store of a member, as [`Client::replace`](crate::Client::replace).
    pub fn replace(&self, node: NodeId, address: impl Into<String>) -> Pending<EntryId> {
        let address = address.into();
        let replace = MemberOp::Replace {
            place: Move { node, address },
            expect: None,
        };
        self.order(AdminOp::Members(replace), CHANGED)
    }

    /// Removes nodes from the cluster, as [`Client::detach`](crate::Client::detach).
    pub fn detach(&self, nodes: &[NodeId]) -> Pending<EntryId> {
        let changes = nodes.iter().map(|&node| MemberChange::Remove { node });
        self.change_membership(MembershipChange::new(changes))
    }

    /// Makes a learner a voter, as [`Client::promote`](crate::Client::promote).
    pub fn promote(&self, node: NodeId) -> Pending<EntryId> {
        self.change_membership(MembershipChange::new([MemberChange::Promote { node }]))
    }

    /// Makes a voter a learner, as [`Client::demote`](crate::Client::demote).
    pub fn demote(&self, node: NodeId) -> Pending<EntryId> {
        self.change_membership(MembershipChange::new([MemberChange::Demote { node }]))
    }

    /// Changes the address of a member, as [`Client::set_address`](crate::Client::set_address).
    pub fn set_address(
        &self,
        node: NodeId,
        address: impl Into<String>,
        force: Force,
    ) -> Pending<EntryId> {
        let address = address.into();
        let order = AdminOp::Members(MemberOp::Move {
            to: Move { node, address },
            expect: None,
            force,
        });
        self.order(order, CHANGED)
    }

    /// Lets the members agree on a version of the commands, as
    /// [`Client::agree_version`](crate::Client::agree_version).
    pub fn agree_version(&self, version: u32) -> Pending<EntryId> {
        self.order(AdminOp::AgreeVersion(version), CHANGED)
    }

    /// Transfers leadership, as [`Client::transfer_leadership`](crate::Client::transfer_leadership).
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Pending<Term> {
        self.order(AdminOp::Leader(LeaderOp::Transfer(to)), TRANSFERRED)
    }

    /// Makes the leader step down, as [`Client::step_down`](crate::Client::step_down).
    pub fn step_down(&self) -> Pending<Term> {
        self.order(AdminOp::Leader(LeaderOp::StepDown), TRANSFERRED)
    }

    /// Makes this node the leader, as [`Client::campaign`](crate::Client::campaign).
    pub fn campaign(&self) -> Pending<Term> {
        self.order(AdminOp::Leader(LeaderOp::Campaign), TRANSFERRED)
    }

    /// Creates a cluster with this node as its only voter, as [`Client::init`](crate::Client::init).
    pub fn init(&self, node: NodeId, address: impl Into<String>) -> Pending<bool> {
        let address = address.into();
        self.local(LocalOp::Init { node, address }, |outcome| {
            let is_new = matches!(outcome, AdminOutcome::Node(Outcome::Alone { .. }));
            let is_expected = is_new || outcome == AdminOutcome::Existed;
            assert!(is_expected, "expected a new cluster, got {outcome:?}");
            is_new
        })
    }

    /// Makes this node a single-node cluster, as [`Client::solo`](crate::Client::solo).
    pub fn solo(&self, expect: ClusterId, force: Force) -> Pending<SoloOutcome> {
        let expect = Some(expect);
        let read = reader!("`Alone`", AdminOutcome::Node(Outcome::Alone { committed, last }) => SoloOutcome {
            committed: committed.0,
            last: last.0,
        });
        self.local(LocalOp::Solo { expect, force }, read)
    }

    /// Deletes all data of this node, as [`Client::reset`](crate::Client::reset).
    pub fn reset(&self, force: Force) -> Pending<()> {
        let read = reader!("`Emptied`", AdminOutcome::Node(Outcome::Emptied) => ());
        self.local(LocalOp::Reset(force), read)
    }

    /// Takes a snapshot, as [`Client::snapshot`](crate::Client::snapshot).
    pub fn snapshot(&self) -> Pending<EntryId> {
        let read = reader!("a snapshot", AdminOutcome::Snapshot(id) => id);
        self.local(LocalOp::Snapshot, read)
    }

    /// Reads a snapshot from an offset on.
    pub(crate) fn read_snapshot(
        &self,
        id: EntryId,
        offset: u64,
    ) -> Pending<Result<Chunk, SnapshotError>> {
        let read = reader!("a part of a snapshot", AdminOutcome::Part(part) => part);
        self.local(LocalOp::ReadSnapshot(id, offset), read)
    }

    /// Returns the latest calls of the node, as the pieces of a recording.
    pub(crate) fn record(&self, attachment: Option<usize>) -> Pending<Vec<Bytes>> {
        let read = reader!("a recording", AdminOutcome::Recorded(pieces) => pieces);
        self.local(attachment.map_or(LocalOp::Record, LocalOp::History), read)
    }

    /// Creates a receiver for changes of leadership.
    pub(crate) fn leadership(&self) -> LeadershipEvents {
        let (subscriber, mut events) = reports();
        events.service = self.handle.calls.service();
        self.handle.calls.send(Call::ReportLeadership(subscriber));
        events
    }

    /// Tells the other members the address of a client port.
    pub(crate) fn advertise(&self, address: String) {
        self.handle.calls.send(Call::Advertise(address));
    }

    /// Makes a call about the list of peers.
    pub(crate) fn formation<T: Send + 'static>(
        &self,
        call: impl FnOnce(Completion<T>) -> PeersCall,
    ) -> Pending<T> {
        self.send(|done| Call::Peers(call(done)))
    }

    fn local<T: Send + 'static>(&self, op: LocalOp, read: fn(AdminOutcome) -> T) -> Pending<T> {
        self.order(AdminOp::Local(op), read)
    }

    fn order<T: Send + 'static>(&self, order: AdminOp, read: fn(AdminOutcome) -> T) -> Pending<T> {
        self.request(Request::Admin(order), reading(read))
    }

    /// Makes a request that is repeated until the timeout, if this client has one.
    fn repeat<T>(
        &self,
        request: Repeatable<S>,
        waiter: impl FnOnce(Completion<T>) -> Waiter<S::Reply>,
    ) -> Pending<T> {
        let Some(timeout) = self.timeout else {
            return self.request(request.once(), waiter);
        };
        let deadline = clock::after(timeout);
        self.send_with(|answer| {
            let call = Call::Retried(request, waiter(answer), deadline);
            match self.handle.calls.put(call) {
                Err(TrySendError::Full((_, call))) => self.put_when_room(call, deadline),
                put => put.map_err(|refused| self.refusal(refused)),
            }
        })
    }

    /// Queues a call that has found the queue full, as in a burst of futures.
    #[cold]
    fn put_when_room(&self, mut call: Call<S>, deadline: Time) -> Result<(), ClientError> {
        let calls = &self.handle.calls;
        let until = deadline.min(clock::after(ROOM_WAIT));
        let can_wait = !calls.service().is_served_by_this_thread();
        loop {
            match calls.put(call) {
                Err(TrySendError::Full((_, returned))) if can_wait && clock::now() < until => {
                    call = returned;
                    self.notify();
                    clock::sleep(ROOM_PAUSE);
                }
                put => return put.map_err(|refused| self.refusal(refused)),
            }
        }
    }

    fn request<T>(
        &self,
        request: Request<S>,
        waiter: impl FnOnce(Completion<T>) -> Waiter<S::Reply>,
    ) -> Pending<T> {
        self.send(|answer| Call::Request(request, waiter(answer)))
    }

    /// Sends a call to the server.
    pub(crate) fn send<T>(&self, call: impl FnOnce(Completion<T>) -> Call<S>) -> Pending<T> {
        self.send_with(|answer| self.put(call(answer)))
    }

    /// Makes a request whose answer comes from the server. `put` queues it, without waking that.
    fn send_with<T>(
        &self,
        put: impl FnOnce(Completion<T>) -> Result<(), ClientError>,
    ) -> Pending<T> {
        let outcome = Arc::new(Slot::new(None));
        let answer = Completion::pending(Arc::clone(&outcome));
        let service = self.handle.calls.service();
        let put = if self.blocks && service.would_deadlock() {
            drop(answer);
            Err(ClientError::WouldDeadlock { sent: false })
        } else {
            put(answer)
        };
        let shared = match put {
            Ok(()) if self.handle.shared.is_none() => {
                self.notify();
                None
            }
            Ok(()) => self.handle.shared.clone(),
            Err(error) => {
                outcome.change(|slot| *slot = Some(Err(error)));
                None
            }
        };
        let refuse = || ClientError::WouldDeadlock { sent: true };
        Pending::new(outcome, shared, service, refuse)
    }

    /// Queues a command without waking the server.
    pub(crate) fn put_command(
        &self,
        command: S::Command,
        done: Completion<S::Reply>,
    ) -> Result<(), ClientError> {
        let request = Request::Propose(command);
        self.put(Call::Request(request, Waiter::Reply(done)))
    }

    /// Queues a call without waking the server.
    pub(crate) fn put(&self, call: Call<S>) -> Result<(), ClientError> {
        let put = self.handle.calls.put(call);
        put.map_err(|refused| self.refusal(refused))
    }

    /// Returns the error for a call that was not queued, which then gets no other answer.
    #[cold]
    fn refusal(&self, refused: TrySendError<Addressed<S>>) -> ClientError {
        let (call, error) = match refused {
            TrySendError::Full((_, call)) => {
                // The queue may be full of calls for which the server was never woken.
                self.notify();
                (call, ClientError::Overloaded)
            }
            TrySendError::Disconnected((_, call))
                if self.handle.is_closed.load(Ordering::SeqCst) =>
            {
                (call, ClientError::Closed)
            }
            TrySendError::Disconnected((_, call)) => (call, ClientError::Stopped),
        };
        if let Call::Request(_, waiter)
        | Call::Retried(_, waiter, _)
        | Call::InCluster(.., waiter) = call
        {
            waiter.forget();
        } else if let Call::Remote(_, done) = call {
            done.forget();
        } else if let Call::Status(answer) = call {
            answer.forget();
        }
        error
    }

    /// Wakes the server.
    pub(crate) fn notify(&self) {
        self.handle.calls.notify();
    }

    /// Wakes the server, or drives it on this thread if its shared thread allows that. The caller waits for an answer next.
    pub(crate) fn drive(&self) {
        match &self.handle.shared {
            Some(shared) => shared.drive(),
            None => self.notify(),
        }
    }
}

/// Returns the waiter for a request whose answer `read` takes from its outcome.
fn reading<T: Send + 'static, R>(
    read: fn(AdminOutcome) -> T,
) -> impl FnOnce(Completion<T>) -> Waiter<R> {
    move |answer| Waiter::Admin(Completion::call(move |result| answer.end(result.map(read))))
}
