//! The requests of a connection from their start to their answer.
//!
//! The size of a reply is known only afterwards. So the window of queries begins at one and doubles, and each query reserves as
//! much as recent replies took. A reply that finds no room all the same is dropped, and its query runs again later.
//! Polls and new queries then wait for it, or they could take its room each time.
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
    bytes: usize,
    arrived: Time,
    token: CancelToken,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// It runs once, at once.
    Command,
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
    Running {
        reserved: usize,
        since: Time,
    },
    /// The replica has it, and will not run it.
    Withdrawn,
}

/// The requests of a connection to one group.
#[derive(Debug, Default)]
pub(super) struct GroupLoad {
    pub(super) requests: u32,
    pub(super) bytes: usize,
    confirmed: Lane,
    /// Stale reads need no leader, so they must not wait behind queries that do.
    stale: Lane,
}

/// Queries that share a window.
#[derive(Debug, Default)]
struct Lane {
    /// The queries that are due or running.
    in_window: usize,
    queued: VecDeque<u64>,
}

#[derive(Clone, Copy, Debug)]
struct LaneId {
    group: Option<GroupId>,
    is_stale: bool,
}

/// Something that waits for room in the output.
#[derive(Debug)]
pub(super) enum Turn {
    Query(u64),
    /// A query whose reply was dropped, and the time that it took.
    Repeat(u64, Span),
    Poll(Poll),
}

/// The size of the largest recent reply. A large one is forgotten after a few small ones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Estimate(usize);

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
    /// Whether queries wait for the client to read, and when they last did.
    is_blocked: bool,
    blocked: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
struct Repeated {
    id: u64,
    until: Time,
}

impl Estimate {
    pub(super) const fn bytes(self) -> usize {
        self.0
    }

    fn note(&mut self, bytes: usize) {
        self.0 = bytes.max(self.0 - self.0 / 8);
    }
}

impl QueryWindow {
    pub(super) fn reserved_until(&self) -> Time {
        if let Some(repeated) = self.repeated {
            repeated.until
        } else if self.reserved > 0 {
            self.begun + RESERVATION
        } else {
            Time::NEVER
        }
    }

    fn size(&self, room: usize) -> usize {
        1 + self.extra.min(room / self.reply.bytes().max(1))
    }
}

impl LaneId {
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

    const fn lane(&self) -> LaneId {
        LaneId {
            group: self.target.group,
            is_stale: matches!(self.kind, Kind::Query(Operation::Query(Read::Stale, _), _)),
        }
    }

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

    /// Asks for the present position, before a poll goes on.
    pub(super) fn begin_check(&mut self, poll: Poll, shared: &mut Shared) {
        let id = poll.id;
        if self.pending.contains_key(&id) {
            return self.refuse(&Refusal::Malformed, shared);
        }
        let target = Target {
            group: poll.group,
            cluster: ClusterId::NONE,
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
        let may_follow =
            self.window.repeated.is_none() || matches!(self.turns.front(), Some(Turn::Repeat(..)));
        may_follow && self.output.len() + self.window.reserved <= self.room(shared)
    }

    /// Runs queries and answers polls while there is room.
    pub(super) fn take_turns(&mut self, shared: &mut Shared, backend: &mut impl Backend) {
        if self.window.reserved_until() <= shared.now {
            self.window.reserved = 0;
            self.window.expiries = self.window.expiries.saturating_add(1);
            self.window.repeated = None;
        }
        while self.has_room(shared)
            && (self.output.len() <= POLL_OUTPUT_MAX
                || !matches!(self.turns.front(), Some(Turn::Poll(_))))
            && let Some(turn) = self.turns.pop_front()
        {
            match turn {
                Turn::Query(id) => self.run_query(id, shared),
                Turn::Repeat(id, took) => {
                    let until = shared.now + took.times(2).min(STUCK_AFTER) + RESERVATION;
                    self.window.repeated = Some(Repeated { id, until });
                    self.run_query(id, shared);
                }
                Turn::Poll(poll) => self.look(poll, shared, backend),
            }
        }
        if self.turns.is_empty() || self.output.len() > self.room(shared) {
            self.window.expiries = 0;
        }
        let is_blocked = !self.turns.is_empty() && self.output.len() > SMALL_BYTES;
        if core::mem::replace(&mut self.window.is_blocked, is_blocked) {
            self.window.blocked = Some(shared.now);
        }
    }

    /// Handles the response to a request.
    pub(super) fn done(&mut self, id: u64, response: Response, shared: &mut Shared) {
        let Some(mut pending) = self.pending.remove(&id) else {
            return;
        };
        let reply_bytes = self.note_response(&response, pending.target, shared);
        let lane = pending.lane();
        match pending.kind {
            Kind::Check(poll) => return self.end_check(*poll, response),
            Kind::Command => {
                self.commands -= 1;
                self.command_reply.note(reply_bytes.unwrap_or(0));
            }
            Kind::Query(_, ref mut stage) => {
                let fits =
                    reply_bytes.is_none() || self.output.len() <= shared.room().max(SMALL_BYTES);
                // A short reply takes less memory than its request frees.
                let fits = fits || reply_bytes.is_some_and(|bytes| bytes <= REQUEST_BYTES / 2);
                self.window.repeated.take_if(|repeated| repeated.id == id);
                if let QueryStage::Running { reserved, since } = *stage {
                    self.window.reserved = self.window.reserved.saturating_sub(reserved);
                    self.note_query_reply(reply_bytes, lane);
                    if !fits {
                        *stage = QueryStage::Due;
                        self.turns.push_back(Turn::Repeat(id, shared.now - since));
                        self.pending.insert(id, pending);
                        return;
                    }
                    self.share_failure(&response, lane, shared);
                    self.leave_window(lane, shared);
                } else if !fits {
                    return self.end(id, &pending, withdrawn(), shared);
                }
            }
        }
        self.end(id, &pending, response.into_answer(), shared);
    }

    /// Keeps the program's code from getting a request, if the port has had it for `age`.
    pub(super) fn withdraw(&mut self, id: u64, age: Span, shared: &mut Shared) -> Withdrawal {
        let is_unread = self.is_backed_up(age, shared.now);
        let Some(pending) = self.pending.get_mut(&id) else {
            return Withdrawal::Released;
        };
        let waits = matches!(
            pending.kind,
            Kind::Query(_, QueryStage::Queued | QueryStage::Due)
        );
        if shared.now < pending.arrived + age || (waits && is_unread) {
            return Withdrawal::Delayed;
        }
        if !pending.token.cancel() {
            return Withdrawal::Executing;
        }
        let lane = pending.lane();
        if waits {
            self.drop_queued(id, lane, shared);
        } else if let Kind::Query(_, stage @ QueryStage::Running { .. }) = &mut pending.kind {
            *stage = QueryStage::Withdrawn;
            self.leave_window(lane, shared);
        }
        Withdrawal::Released
    }

    /// Returns whether the oldest request has waited long for its replica. Ids ascend with time.
    pub(super) fn is_stuck(&self, now: Time) -> bool {
        let oldest = self.pending.values().next();
        oldest.is_some_and(|pending| pending.arrived + STUCK_AFTER <= now)
            && !self.is_backed_up(STUCK_AFTER, now)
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

    /// Notes what a response says about the cluster and the state machine. Returns the size of its reply, if it has one.
    fn note_response(
        &mut self,
        response: &Response,
        target: Target,
        shared: &mut Shared,
    ) -> Option<usize> {
        match &response.0 {
            Content::Reply { reply, .. } => {
                shared.encoding = Encoding::Implemented;
                return Some(reply.len());
            }
            Content::Other(Answer::Reply(reply)) => return Some(reply.len()),
            Content::NoEncoding(Failure::ReplyLost) => {
                shared.encoding.note_missing(target.group, shared.now)
            }
            Content::Position(position) if self.cluster == ClusterId::NONE && !target.is_named => {
                self.cluster = position.cluster
            }
            Content::NoEncoding(_) | Content::Position(_) | Content::Other(_) => {}
        }
        None
    }

    /// Widens the window by one for each reply while it holds queries back, so that it doubles in each round.
    fn note_query_reply(&mut self, bytes: Option<usize>, lane: LaneId) {
        if let Some(bytes) = bytes {
            self.window.reply.note(bytes);
            let is_limited =
                |load: &mut Lane| load.in_window > self.window.extra && !load.queued.is_empty();
            self.window.extra += usize::from(lane.find(&mut self.loads).is_some_and(is_limited));
        }
    }

    /// Fails the queries that wait behind one which the node could not serve. Each would otherwise wait as long again.
    fn share_failure(&mut self, response: &Response, lane: LaneId, shared: &mut Shared) {
        if let Content::Other(answer @ Answer::Failed(Failure::NotDone | Failure::Unknown, _)) =
            &response.0
        {
            while let Some(id) = lane
                .find(&mut self.loads)
                .and_then(|load| load.queued.pop_front())
                && let Some(pending) = self.pending.remove(&id)
            {
                self.end(id, &pending, answer.clone(), shared);
            }
        }
    }

    fn leave_window(&mut self, lane: LaneId, shared: &Shared) {
        if let Some(load) = lane.find(&mut self.loads) {
            load.in_window -= 1;
        }
        self.fill_window(lane, shared);
    }

    fn fill_window(&mut self, lane: LaneId, shared: &Shared) {
        let size = self.window.size(self.room(shared));
        let Some(load) = lane.find(&mut self.loads) else {
            return;
        };
        while load.in_window < size
            && let Some(id) = load.queued.pop_front()
        {
            if let Some(Pending {
                kind: Kind::Query(_, stage),
                ..
            }) = self.pending.get_mut(&id)
            {
                *stage = QueryStage::Due;
                load.in_window += 1;
                self.turns.push_back(Turn::Query(id));
            }
        }
    }

    fn run_query(&mut self, id: u64, shared: &mut Shared) {
        let work_id = self.work_id(id);
        if let Some(pending) = self.pending.get_mut(&id)
            && let Kind::Query(operation, stage) = &mut pending.kind
        {
            let reserved = self
                .window
                .reply
                .bytes()
                .unbounded_shr(self.window.expiries.saturating_mul(2));
            *stage = QueryStage::Running {
                reserved,
                since: shared.now,
            };
            self.window.reserved += reserved;
            self.window.begun = shared.now;
            let operation = operation.clone();
            shared.outputs.push(pending.work(work_id, operation));
        }
    }

    /// Ends a query that the replica does not have.
    fn drop_queued(&mut self, id: u64, lane: LaneId, shared: &mut Shared) {
        if let Some(load) = lane.find(&mut self.loads)
            && let Some(place) = load.queued.iter().position(|queued| *queued == id)
        {
            load.queued.remove(place);
        } else {
            self.turns.retain(
                |turn| !matches!(turn, Turn::Query(due) | Turn::Repeat(due, _) if *due == id),
            );
            self.leave_window(lane, shared);
        }
        if let Some(pending) = self.pending.remove(&id) {
            self.end(id, &pending, withdrawn(), shared);
        }
    }

    /// Sends the answer to a request that is no longer pending.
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
            self.answer(
                id,
                &Answer::Failed(Failure::NotDone, Refusal::LeftCluster.to_string()),
            );
            self.refuse(&Refusal::LeftCluster, shared);
        } else {
            self.answer(id, &answer);
        }
    }
}

fn withdrawn() -> Answer {
    Answer::Failed(
        Failure::NotDone,
        "earlier queries of this client have no answer yet".to_string(),
    )
}
