//! The requests of a connection from their start to their answer.
//!
//! The size of a reply is known only afterwards. So the window of queries begins at one and doubles, and each query reserves as
//! much as recent replies took. A reply that finds no room all the same is dropped, and its query runs again later.
//! Polls and new queries then wait for it, or they could take its room each time.
//!
//! The output is the connection's buffer of unsent answers. A poll is a request for events or members. The program's code is the user's
//! state machine. A client withdraws a request that has had no answer for long, before it tries another node.
//!
//! Invariant: queries and polls get the room in the output in the order in which they came to need it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::ToString;

use super::Shared;
use super::connection::{Connection, SMALL_BYTES};
use super::encoding::Encoding;
use super::interface::{Backend, PortOutput};
use super::polls::{POLL_OUTPUT_MAX, Poll};
use super::work::{Content, Operation, Read, Response, Work, WorkId};
use crate::remote::format::messages::{Answer, Refusal, Withdrawal};
use crate::remote::retry::Failure;
use crate::replica::CancelToken;
use crate::{ClusterId, GroupId, Span, Time};

/// The memory that counts for a request besides its bytes.
const REQUEST_BYTES: usize = 256;
/// The time after which queries no longer hold up those of other groups, and events. Their group may have no leader.
const RESERVATION: Span = Span::from_millis(50);
/// The time without a response after which other requests no longer wait for the memory of a request.
const STUCK_AFTER: Span = Span::from_millis(1_000);

/// The replica that a request is for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) group: Option<GroupId>,
    pub(super) cluster: ClusterId,
    /// Whether the request names these itself. Otherwise they are those of its connection.
    pub(super) is_named: bool,
}

/// A request without an answer.
#[derive(Debug)]
pub(super) struct Pending {
    target: Target,
    /// The size of its command or query.
    bytes: usize,
    arrived: Time,
    /// Shared with its work, so that the port can keep the program's code from running it.
    token: CancelToken,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// Any request but a query: also those for sessions, positions and orders. It runs once, at once.
    Command,
    /// The port keeps a query, because it may have to wait or to run again.
    Query(Operation, QueryStage),
    /// The port's own request for a position, to check that of a poll.
    Check(Box<Poll>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueryStage {
    /// Waits for the window of its lane.
    Queued,
    /// Waits for room in the output.
    Due,
    /// The replica has had it since this time, and these bytes of the output are reserved for its reply.
    Running { reserved: usize, since: Time },
    /// The replica has it, and will not run it.
    Withdrawn,
}

/// The requests of a connection to one group.
#[derive(Debug, Default)]
pub(super) struct GroupLoad {
    pub(super) requests: u32,
    pub(super) bytes: usize,
    /// The queries that need a leader.
    confirmed: Lane,
    /// Stale reads need no leader, so they must not wait behind queries that do.
    stale: Lane,
}

/// Queries that share a window.
#[derive(Debug, Default)]
struct Lane {
    /// The queries that are due or running.
    in_window: usize,
    /// The ids of the queries that wait for a place in the window.
    queued: VecDeque<u64>,
}

/// Names one of the two lanes of a group.
#[derive(Clone, Copy, Debug)]
struct LaneId {
    group: Option<GroupId>,
    is_stale: bool,
}

/// Something that waits for room in the output.
#[derive(Debug)]
pub(super) enum Turn {
    /// The query with this id, for its first run.
    Query(u64),
    /// A query whose reply was dropped, and the time that its last run took.
    Repeat {
        id: u64,
        took: Span,
    },
    Poll(Poll),
}

/// The size of the largest recent reply. A large one is forgotten after a few small ones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Estimate(usize);

/// The limits for the running queries of a connection. Each lane has a window of the same size, and all share the room in the output.
#[derive(Debug, Default)]
pub(super) struct QueryWindow {
    /// The queries that may run in each lane besides the first.
    extra: usize,
    reply: Estimate,
    /// The expected size of the replies to running queries.
    reserved: usize,
    /// The reservations that have expired in a row. Each quarters the next ones, so that few rounds pass any number of stuck groups.
    expiries: u32,
    /// When the last of these queries began.
    begun: Time,
    /// The latest repeated query, while only other repeated ones may follow it.
    repeated: Option<Repeated>,
    /// Whether queries wait for the client to read.
    is_blocked: bool,
    /// When they last did.
    blocked: Option<Time>,
}

/// A query that runs again, and the time until which the room in the output is kept for it.
#[derive(Clone, Copy, Debug)]
struct Repeated {
    id: u64,
    until: Time,
}

impl Estimate {
    pub(super) const fn bytes(self) -> usize {
        self.0
    }

    /// Takes the size of another reply. The estimate rises to it at once, and falls by at most an eighth.
    fn note(&mut self, bytes: usize) {
        self.0 = bytes.max(self.0 - self.0 / 8);
    }
}

impl QueryWindow {
    /// Returns when the room that is kept for running queries is given to others; [`Time::NEVER`] if none is kept.
    pub(super) fn reserved_until(&self) -> Time {
        if let Some(repeated) = self.repeated {
            repeated.until
        } else if self.reserved > 0 {
            self.begun + RESERVATION
        } else {
            Time::NEVER
        }
    }

    /// Returns how many queries of one lane may be due or running: one, and as many more as the window has grown and as their
    /// expected replies fit into `room`.
    fn size(&self, room: usize) -> usize {
        1 + self.extra.min(room / self.reply.bytes().max(1))
    }

    /// Reserves room for the reply to a query that begins now. Returns the bytes, which the end of the query has to release.
    fn reserve(&mut self, now: Time) -> usize {
        // Two bits for each expiry quarter the amount.
        let bytes = self
            .reply
            .bytes()
            .unbounded_shr(self.expiries.saturating_mul(2));
        self.reserved += bytes;
        self.begun = now;
        bytes
    }

    /// Gives up all reservations if their time is over: the queries may be stuck, and must not hold up others.
    fn expire_reservations(&mut self, now: Time) {
        if self.reserved_until() <= now {
            self.reserved = 0;
            self.expiries = self.expiries.saturating_add(1);
            self.repeated = None;
        }
    }
}

impl LaneId {
    /// Returns this lane, unless its group has no requests.
    fn find(self, loads: &mut BTreeMap<Option<GroupId>, GroupLoad>) -> Option<&mut Lane> {
        loads.get_mut(&self.group).map(|load| self.within(load))
    }

    const fn within(self, load: &mut GroupLoad) -> &mut Lane {
        if self.is_stale {
            &mut load.stale
        } else {
            &mut load.confirmed
        }
    }
}

impl Pending {
    /// Cancels a query, which is of no use without its client.
    pub(super) fn cancel_query(&self) {
        if matches!(self.kind, Kind::Query(..)) {
            self.token.cancel();
        }
    }

    /// Sets the stage, if this is a query.
    const fn set_stage(&mut self, next: QueryStage) {
        if let Kind::Query(_, stage) = &mut self.kind {
            *stage = next;
        }
    }

    /// Returns the lane in which a query waits and runs.
    const fn lane(&self) -> LaneId {
        LaneId {
            group: self.target.group,
            is_stale: matches!(self.kind, Kind::Query(Operation::Query(Read::Stale, _), _)),
        }
    }

    /// Returns the output that passes this request to its replica.
    fn work(&self, id: WorkId, operation: Operation) -> PortOutput {
        let Target { group, cluster, .. } = self.target;
        PortOutput::Work(Work {
            id,
            group,
            cluster,
            operation,
            token: self.token.clone(),
        })
    }
}

impl Connection {
    /// Makes a checked request pending. A query waits for the window of its lane, and any other request goes to the replica at once.
    /// `bytes` is the size of its command or query.
    pub(super) fn begin(
        &mut self,
        id: u64,
        target: Target,
        operation: Operation,
        bytes: usize,
        shared: &mut Shared,
    ) {
        let load = self.loads.entry(target.group).or_default();
        load.requests += 1;
        load.bytes += bytes;
        self.pending_bytes += bytes + REQUEST_BYTES;

        let token = CancelToken::default();
        let mut pending = Pending {
            target,
            bytes,
            arrived: shared.now,
            token,
            kind: Kind::Command,
        };
        if matches!(operation, Operation::Query(..)) {
            pending.kind = Kind::Query(operation, QueryStage::Queued);
            let lane = pending.lane();
            lane.within(load).queued.push_back(id);
            self.pending.insert(id, pending);
            self.fill_window(lane, shared);
        } else {
            self.commands += 1;
            shared
                .outputs
                .push(pending.work(self.work_id(id), operation));
            self.pending.insert(id, pending);
        }
    }

    /// Asks the replica for the present position of the cluster, before a poll goes on. The request has the id of the poll.
    pub(super) fn begin_check(&mut self, poll: Poll, shared: &mut Shared) {
        let id = poll.id;
        if self.pending.contains_key(&id) {
            return self.refuse(&Refusal::Malformed, shared);
        }
        let target = Target {
            group: poll.group,
            cluster: ClusterId::NONE,
            // The client does not get this position, so it must not bind the connection to a cluster.
            is_named: true,
        };
        let token = CancelToken::default();
        let pending = Pending {
            target,
            bytes: 0,
            arrived: shared.now,
            token,
            kind: Kind::Check(poll.into()),
        };
        shared
            .outputs
            .push(pending.work(self.work_id(id), Operation::Position));
        self.pending.insert(id, pending);
    }

    /// Returns whether the output has room for another reply, besides those that are expected.
    pub(super) fn has_room(&self, shared: &Shared) -> bool {
        // While a query runs again, only other repeated ones may follow. Others could take its room each time.
        let may_follow = self.window.repeated.is_none()
            || matches!(self.turns.front(), Some(Turn::Repeat { .. }));
        may_follow && self.output.len() + self.window.reserved <= self.room(shared)
    }

    /// Runs queries and looks at polls, in their order, while the output has room. Runs whenever a drain serves the connection.
    pub(super) fn take_turns(&mut self, shared: &mut Shared, backend: &mut impl Backend) {
        self.window.expire_reservations(shared.now);
        while let Some(turn) = self.next_turn(shared) {
            match turn {
                Turn::Query(id) => self.run_query(id, shared),
                Turn::Repeat { id, took } => {
                    // Its room is kept for twice the time of its last run, but not for long: it may be stuck this time.
                    let until = shared.now + took.times(2).min(STUCK_AFTER) + RESERVATION;
                    self.window.repeated = Some(Repeated { id, until });
                    self.run_query(id, shared);
                }
                Turn::Poll(poll) => self.look(poll, shared, backend),
            }
        }

        // The row of expiries ends when no turn waits for a reservation: there is none, or the output itself is full.
        if self.turns.is_empty() || self.output.len() > self.room(shared) {
            self.window.expiries = 0;
        }
        if self.window.is_blocked {
            self.window.blocked = Some(shared.now);
        }
        self.window.is_blocked = !self.turns.is_empty() && self.output.len() > SMALL_BYTES;
    }

    /// Removes the first turn if the output has room for it. Polls have a limit of their own besides.
    fn next_turn(&mut self, shared: &Shared) -> Option<Turn> {
        let is_poll = matches!(self.turns.front()?, Turn::Poll(_));
        if !self.has_room(shared) || (is_poll && self.output.len() > POLL_OUTPUT_MAX) {
            return None;
        }
        self.turns.pop_front()
    }

    /// Handles the driver's response to the work for a request. Ignores it if the request was given up.
    pub(super) fn done(&mut self, id: u64, response: Response, shared: &mut Shared) {
        let Some(pending) = self.pending.remove(&id) else {
            return;
        };
        self.note_response(&response, pending.target, shared);
        match pending.kind {
            Kind::Check(poll) => self.end_check(*poll, response),
            Kind::Command => {
                // A command cannot run again, so its reply is sent even without room.
                self.commands -= 1;
                self.command_reply.note(reply_bytes(&response).unwrap_or(0));
                self.end(id, &pending, response.into_answer(), shared);
            }
            Kind::Query(_, stage) => self.query_done(id, pending, stage, response, shared),
        }
    }

    /// Answers a query that was removed from the pending ones. If its reply has no room, it becomes pending again, and runs later.
    fn query_done(
        &mut self,
        id: u64,
        mut pending: Pending,
        stage: QueryStage,
        response: Response,
        shared: &mut Shared,
    ) {
        let reply_bytes = reply_bytes(&response);
        // An error is always sent.
        let fits = reply_bytes.is_none_or(|bytes| self.takes_reply(bytes, shared));
        if self
            .window
            .repeated
            .is_some_and(|repeated| repeated.id == id)
        {
            self.window.repeated = None;
        }

        let QueryStage::Running { reserved, since } = stage else {
            // The query was withdrawn and has left the window, so it does not run again.
            let answer = if fits {
                response.into_answer()
            } else {
                withdrawn()
            };
            return self.end(id, &pending, answer, shared);
        };
        let lane = pending.lane();
        // The reservation may have expired.
        self.window.reserved = self.window.reserved.saturating_sub(reserved);
        if let Some(bytes) = reply_bytes {
            self.note_query_reply(bytes, lane);
        }

        if fits {
            self.share_failure(&response, lane, shared);
            self.leave_window(lane, shared);
            self.end(id, &pending, response.into_answer(), shared);
        } else {
            // The reply is dropped, and the query keeps its place in the window.
            pending.set_stage(QueryStage::Due);
            let took = shared.now - since;
            self.turns.push_back(Turn::Repeat { id, took });
            self.pending.insert(id, pending);
        }
    }

    /// Returns whether a reply of this size to a query may be added to the output.
    fn takes_reply(&self, bytes: usize, shared: &Shared) -> bool {
        // A short reply takes less memory than its request frees.
        let is_short = bytes <= REQUEST_BYTES / 2;
        is_short || self.output.len() <= shared.room().max(SMALL_BYTES)
    }

    /// Tries to keep the program's code from getting a request, if the port has had it for `age`. The result tells the client whether
    /// it may send the request to another node.
    pub(super) fn withdraw(&mut self, id: u64, age: Span, shared: &mut Shared) -> Withdrawal {
        let is_backed_up = self.is_backed_up(age, shared.now);
        // The request has its answer already, or this is a ping.
        let Some(pending) = self.pending.get_mut(&id) else {
            return Withdrawal::Released;
        };
        let waits_at_port = matches!(
            pending.kind,
            Kind::Query(_, QueryStage::Queued | QueryStage::Due)
        );

        // The node is not slow if the request has only just arrived, or waits for the client to read.
        let is_recent = shared.now < pending.arrived + age;
        if is_recent || (waits_at_port && is_backed_up) {
            return Withdrawal::Delayed;
        }
        let is_cancelled = pending.token.cancel();
        if !is_cancelled {
            return Withdrawal::Executing;
        }

        let lane = pending.lane();
        if waits_at_port {
            self.drop_queued(id, lane, shared);
        } else if matches!(pending.kind, Kind::Query(_, QueryStage::Running { .. })) {
            // The replica still responds to it, but the next query need not wait for that.
            pending.set_stage(QueryStage::Withdrawn);
            self.leave_window(lane, shared);
        }
        Withdrawal::Released
    }

    /// Returns whether the oldest request has waited long for its replica, and not for the client to read.
    /// The connection then fails new requests for which it has no memory, instead of letting them wait.
    pub(super) fn is_stuck(&self, now: Time) -> bool {
        // Ids ascend with time.
        let Some(oldest) = self.pending.values().next() else {
            return false;
        };
        oldest.arrived + STUCK_AFTER <= now && !self.is_backed_up(STUCK_AFTER, now)
    }

    /// Returns whether queries wait for the client to read, or have done so within this time.
    fn is_backed_up(&self, within: Span, now: Time) -> bool {
        self.window.is_blocked || self.window.blocked.is_some_and(|at| now < at + within)
    }

    const fn work_id(&self, request: u64) -> WorkId {
        WorkId {
            link: self.link,
            request,
        }
    }

    /// Notes whether the state machine encodes replies, and the cluster of a connection that has none yet.
    fn note_response(&mut self, response: &Response, target: Target, shared: &mut Shared) {
        match &response.0 {
            Content::Reply { .. } => shared.encoding = Encoding::Implemented,
            // This was a command, which has taken effect. A query without an encoding does no harm.
            Content::NoEncoding(Failure::ReplyLost) => {
                shared.encoding.note_missing(target.group, shared.now);
            }
            // The client learns the cluster from its first position. Its later requests must reach no other one.
            Content::Position(position) if self.cluster == ClusterId::NONE && !target.is_named => {
                self.cluster = position.cluster;
            }
            Content::NoEncoding(_) | Content::Position(_) | Content::Other(_) => {}
        }
    }

    /// Notes the size of a reply to a query. Widens the window by one if it is full and holds queries back, so that it doubles in
    /// each round.
    fn note_query_reply(&mut self, bytes: usize, lane: LaneId) {
        self.window.reply.note(bytes);
        if let Some(queries) = lane.find(&mut self.loads)
            && queries.in_window > self.window.extra
            && !queries.queued.is_empty()
        {
            self.window.extra += 1;
        }
    }

    /// Gives the queries that wait for the window the same answer as one which the node could not serve, for example for lack of a
    /// leader. Each would otherwise wait as long again. Does nothing for any other response.
    fn share_failure(&mut self, response: &Response, lane: LaneId, shared: &mut Shared) {
        let Content::Other(answer) = &response.0 else {
            return;
        };
        if !matches!(
            answer,
            Answer::Failed(Failure::NotDone | Failure::Unknown, _)
        ) {
            return;
        }
        while let Some(queries) = lane.find(&mut self.loads)
            && let Some(id) = queries.queued.pop_front()
            && let Some(pending) = self.pending.remove(&id)
        {
            self.end(id, &pending, answer.clone(), shared);
        }
    }

    /// Frees the place of one query in the window of a lane, and gives it to the next.
    fn leave_window(&mut self, lane: LaneId, shared: &Shared) {
        if let Some(queries) = lane.find(&mut self.loads) {
            queries.in_window -= 1;
        }
        self.fill_window(lane, shared);
    }

    /// Moves queued queries into the window of their lane until it is full. They then wait for their turn at the output.
    fn fill_window(&mut self, lane: LaneId, shared: &Shared) {
        let size = self.window.size(self.room(shared));
        let Some(queries) = lane.find(&mut self.loads) else {
            return;
        };
        while queries.in_window < size
            && let Some(id) = queries.queued.pop_front()
        {
            if let Some(pending) = self.pending.get_mut(&id)
                && let Kind::Query(_, stage) = &mut pending.kind
            {
                *stage = QueryStage::Due;
                queries.in_window += 1;
                self.turns.push_back(Turn::Query(id));
            }
        }
    }

    /// Passes a query to its replica, and reserves room for its reply.
    fn run_query(&mut self, id: u64, shared: &mut Shared) {
        let work_id = self.work_id(id);
        if let Some(pending) = self.pending.get_mut(&id)
            && let Kind::Query(operation, stage) = &mut pending.kind
        {
            *stage = QueryStage::Running {
                reserved: self.window.reserve(shared.now),
                since: shared.now,
            };
            let operation = operation.clone();
            shared.outputs.push(pending.work(work_id, operation));
        }
    }

    /// Ends a withdrawn query that the replica does not have.
    fn drop_queued(&mut self, id: u64, lane: LaneId, shared: &mut Shared) {
        if let Some(queries) = lane.find(&mut self.loads)
            && let Some(place) = queries.queued.iter().position(|queued| *queued == id)
        {
            queries.queued.remove(place);
        } else {
            // It is in the window, and waits for room in the output.
            self.turns.retain(|turn| match turn {
                Turn::Query(other) | Turn::Repeat { id: other, .. } => *other != id,
                Turn::Poll(_) => true,
            });
            self.leave_window(lane, shared);
        }
        if let Some(pending) = self.pending.remove(&id) {
            self.end(id, &pending, withdrawn(), shared);
        }
    }

    /// Sends the answer to a request that is no longer pending, and releases its memory and its place. Ends the connection if the node has
    /// left the cluster to which the whole connection is bound.
    fn end(&mut self, id: u64, pending: &Pending, answer: Answer, shared: &mut Shared) {
        self.pending_bytes -= pending.bytes + REQUEST_BYTES;
        if let Some(load) = self.loads.get_mut(&pending.target.group) {
            load.requests -= 1;
            load.bytes -= pending.bytes;
            if load.requests == 0 {
                self.loads.remove(&pending.target.group);
            }
        }

        if answer == Answer::OtherCluster && !pending.target.is_named {
            // The client connects again, and learns the node's new cluster.
            let why = Refusal::LeftCluster.to_string();
            self.answer(id, &Answer::Failed(Failure::NotDone, why));
            self.refuse(&Refusal::LeftCluster, shared);
        } else {
            self.answer(id, &answer);
        }
    }
}

/// Returns the size of the reply in a response; `None` for an error, a new session or a position.
const fn reply_bytes(response: &Response) -> Option<usize> {
    match &response.0 {
        Content::Reply { reply, .. } | Content::Other(Answer::Reply(reply)) => Some(reply.len()),
        Content::NoEncoding(_) | Content::Position(_) | Content::Other(_) => None,
    }
}

/// Returns the answer to a withdrawn query that has not run, or whose reply has no room.
fn withdrawn() -> Answer {
    Answer::Failed(
        Failure::NotDone,
        "earlier queries of this client have no answer yet".to_string(),
    )
}
