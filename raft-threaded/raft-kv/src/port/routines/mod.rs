//! Optimistic execution of *routines*: scripts, and other commands for which the log has no entry.
//!
//! A routine runs on another thread against the state of one node. Its writes are proposed as one transaction, together
//! with the versions of all keys that it read. If one of them has changed, nothing is executed and the routine runs again.
//! Without writes, a linearizable read confirms the state first. So only confirmed results leave the node, and replicas
//! need to know nothing about routines.
//!
//! Read first: `client`, for the stages of a routine. `jobs` runs routines, `results` goes on with what they did,
//! `forward` sends them to the leader, and `hold` lets them win against plain writes there.
//!
//! Invariant: the routines of a connection are executed in their order, and each is answered within the request timeout,
//! counted from its arrival or from the success of the one before it.

mod admission;
mod client;
mod forward;
mod hold;
mod jobs;
mod message;
mod outcome;
#[cfg(test)]
mod pipeline_tests;
mod results;
#[cfg(test)]
pub(super) mod tests;
mod under_way;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::task::Waker;

use mio::Token;
use raft_core::replica::{Replica, RequestError};
use raft_core::{
    Configuration, Consistency, DiskHealth, Index, Lag, Member, Rejection, RequestId, Span, Time,
};
use raft_threaded::ClientError;
use raft_threaded::front::{Answer, Peers, Request, RequestIds};

use self::admission::Admission;
use self::client::{Claim, Client, Origin, Queue, Stage, Task, Work};
use self::hold::Hold;
use self::jobs::{Lane, SlowScripts};
pub(super) use self::outcome::effect_of_failure;
use self::results::Group;
use self::under_way::UnderWay;
use super::Requests;
use super::connection::Slot;
use super::errors::{BUSY_BEFORE, refuse};
use crate::execute::scripts::ScriptCache;
use crate::execute::{Executor, Room, Scripts};
use crate::parse::{Item, Reads, Routine};
use crate::resp::Reply;
use crate::store::{KvCommand, KvQuery, KvReply, KvStore};

/// The minimum interval between two searches for routines whose time is over.
const EXPIRY_INTERVAL: Span = Span::from_millis(10);

const SCRIPTS_OFF: &str =
    "ERR scripts are turned off at this node (serve --no-scripts, or ClientLimits::scripts)";
const BUSY_WAITING: &str =
    "BUSY the command waited too long for other scripts; it had no effect: send it again";
const BUSY_MEMORY: &str = "BUSY waiting scripts and computed commands take too much memory (serve --client-memory-mib); this one had no effect: send it again";
const BUSY_CONTENDED: &str = "BUSY other clients changed a key of this command each time that it was executed; it had no effect: send it again";

/// The state of the replica, as far as routines need it.
#[derive(Clone, Copy, Debug)]
pub(super) struct View<'a> {
    now: Time,
    store: &'a KvStore,
    applied: Index,
    /// The clock by which keys expire.
    clock: Span,
    /// The age of the state, if it is known.
    age: Option<Span>,
    /// Why the state is behind, if it is.
    lag: Option<Lag>,
    is_wrong: bool,
    own: Member,
    leader: Option<Member>,
    /// Whether this node leads, has applied all that earlier leaders committed, and has counted the time since.
    is_up_to_date: bool,
    /// Whether this node is giving up its leadership.
    hands_over: bool,
    is_disk_full: bool,
    /// The room for further data, unless it is ample.
    room: Option<Room>,
    configuration: &'a Configuration,
}

impl<'a> View<'a> {
    pub(super) fn of(replica: &'a Replica<KvStore>, room: Option<Room>, now: Time) -> Self {
        let status = replica.status();
        Self {
            now,
            store: replica.unchecked_machine(),
            applied: status.last_applied,
            clock: replica.unchecked_machine().clock_at(replica.clock(now)),
            age: replica.staleness(now),
            lag: replica.diagnostics().why_behind,
            is_wrong: replica.is_wrong(),
            own: status.identity.member,
            leader: status.leader,
            is_up_to_date: replica.leadership(now).token.is_some()
                && replica.unchecked_machine().has_caught_up(status.term),
            hands_over: status.hands_over(),
            is_disk_full: status.disk == DiskHealth::Full,
            room,
            configuration: status.configuration,
        }
    }

    fn leads(&self) -> bool {
        self.leader == Some(self.own)
    }

    /// Whether this node runs the routines of a client. A peer gets its own back at a transfer: their
    /// transaction would wait for the next leader, and this node may stop before it has the result.
    fn serves(&self, origin: Origin) -> bool {
        let Origin::Peer(batch) = origin else {
            return true;
        };
        let stays = self.leads() && !self.hands_over;
        stays && !self.is_wrong && self.configuration.contains(batch.peer)
    }
}

/// The purpose of a request to the replica.
#[derive(Debug)]
enum Asked {
    Transaction(Group),
    /// The confirmation that the state is fresh for routines.
    Fresh(Claim),
}

/// The routines in progress.
#[derive(Debug, Default)]
pub(super) struct Routines {
    scripts: Scripts,
    timeout: Span,
    cache: ScriptCache,
    pub(super) admission: Admission,
    clients: BTreeMap<Origin, Client>,
    /// The latest number of a task, a claim or a transaction. It starts at random, because peers echo it, also after a restart.
    last_number: u64,
    /// The clients whose next stage is still to be chosen.
    unrouted: Vec<Origin>,
    /// The clients that wait to run, by the number of their first task: the oldest runs first.
    ready: BTreeMap<(Queue, u64), Origin>,
    /// The executors for commands, for short scripts, and for long routines.
    lanes: Vec<Lane>,
    slow: SlowScripts,
    /// Until when jobs get a copy of the whole store, because a routine has used a key that it did not declare.
    whole_until: Time,
    under_way: UnderWay,
    /// The time that the last transaction took, and when one that has just ended was proposed.
    commit_time: Span,
    ended_since: Option<Time>,
    /// Set by tests that must not depend on the speed of the machine.
    fixed_job_time: Option<Span>,
    /// The transactions to propose next.
    proposals: Vec<(Group, KvCommand)>,
    /// The confirmations to ask for next.
    queries: Vec<(Claim, Consistency)>,
    asked: BTreeMap<RequestId, Asked>,
    /// The transactions that were not executed.
    failed: Vec<Group>,
    hold: Hold,
    /// The leader as of the last turn with routines.
    leader: Option<Member>,
    /// Why the state was behind in that turn, if it was.
    lag: Option<Lag>,
    /// The clients with answers of the leader that wait until this node has applied their entries.
    catching_up: BTreeSet<Origin>,
    /// No routine's time is over before this.
    next_expiry: Option<Time>,
    replies: Vec<(Token, Slot, Reply)>,
    /// The replies among these that are errors of the cluster.
    failures: Vec<(Token, Slot)>,
    /// The error for further writes of the connections that do not know of these failures yet.
    stopped: BTreeMap<Token, &'static str>,
    /// The answers to peers: the client, the place of the routine, and its reply unless this node declines it.
    peer_replies: Vec<(Origin, u64, Option<Reply>)>,
}

impl Routines {
    pub(super) fn new(scripts: Scripts, timeout: Span, budget_bytes: usize) -> Self {
        Self {
            scripts,
            timeout,
            admission: Admission::new(budget_bytes),
            last_number: getrandom::u64().map_or(0, |draw| draw >> 2),
            ..Self::default()
        }
    }

    /// Starts the threads that run routines.
    pub(super) fn start(&mut self, waker: &Waker) -> io::Result<()> {
        for work in [Some(Work::Commands), Some(Work::Scripts), None] {
            let executor =
                Executor::start(self.scripts.clone(), work == Some(Work::Scripts), waker)?;
            self.lanes.push(Lane::new(executor, work));
        }
        Ok(())
    }

    /// Returns the number of scripts that this node keeps.
    pub(super) fn scripts(&self) -> usize {
        self.cache.len()
    }

    /// Starts a routine that takes `bytes` of memory, for a client that reads with this consistency.
    pub(super) fn begin(
        &mut self,
        (token, slot): (Token, Slot),
        mut routine: Routine,
        bytes: usize,
        reads: Reads,
        now: Time,
    ) {
        let may_write = !routine.only_reads();
        let after_failure = self.stopped.get(&token).copied().filter(|_| may_write);
        let lacks_memory = (!self.admission.admits(bytes)).then_some(BUSY_MEMORY);
        if let Some(error) = after_failure.or(lacks_memory) {
            if may_write {
                self.stopped.entry(token).or_insert(BUSY_BEFORE);
            }
            self.failures.push((token, slot));
            let refusal = Reply::Error(error.to_string());
            return self.replies.push((token, slot, refusal));
        }
        let is_refused = self.scripts == Scripts::Off && routine.has_script();
        let refusal = is_refused.then(|| Reply::Error(SCRIPTS_OFF.to_string()));
        if let Some(reply) = refusal.or_else(|| self.resolve(&mut routine)) {
            return self.replies.push((token, slot, reply));
        }
        let is_stale = matches!(routine, Routine::Stale(_));
        let reads = if is_stale { Reads::Stale(None) } else { reads };
        let reads = routine.only_reads().then_some(reads);
        let deadline = now + self.timeout;
        self.add(
            Origin::Connection(token),
            (slot, routine, reads),
            bytes,
            deadline,
        );
    }

    /// Gives the scripts of a routine their texts. Returns the reply if there is nothing to run.
    fn resolve(&mut self, routine: &mut Routine) -> Option<Reply> {
        match routine {
            Routine::Script(script) => self.cache.resolve(script),
            Routine::Stale(routine) => self.resolve(routine),
            Routine::Batch(batch) => {
                for item in &mut batch.items {
                    if let Item::Routine(routine) = item
                        && let Some(reply) = self.resolve(routine)
                    {
                        *item = Item::Known(reply);
                    }
                }
                None
            }
            Routine::Computed(_) | Routine::Command(_) => None,
        }
    }

    fn add(
        &mut self,
        origin: Origin,
        (slot, routine, reads): (Slot, Routine, Option<Reads>),
        counted_bytes: usize,
        deadline: Time,
    ) {
        self.last_number += 1;
        let task = Task::new(
            self.last_number,
            slot,
            routine,
            counted_bytes,
            reads,
            deadline,
        );
        self.admission.add(counted_bytes);
        let client = self.clients.entry(origin).or_default();
        if client.tasks.is_empty() {
            self.unrouted.push(origin);
        }
        client.tasks.push_back(task);
        self.expire_by(deadline);
    }

    /// Whether there is something to do without further input.
    pub(super) fn has_work(&self) -> bool {
        !self.proposals.is_empty()
            || !self.queries.is_empty()
            || !self.unrouted.is_empty()
            || self.hold.has_work()
    }

    /// Whether no routine is in progress, and nothing is left to do for one.
    pub(super) fn is_idle(&self) -> bool {
        self.next_expiry.is_none()
            && self.replies.is_empty()
            && self.peer_replies.is_empty()
            && !self.has_work()
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.next_expiry.into_iter().chain(self.hold.until()).min()
    }

    pub(super) fn holds_writes(&self) -> bool {
        self.hold.until().is_some()
    }

    /// Returns the writes that wait for a contended routine.
    pub(super) const fn held_writes(&mut self) -> &mut Requests {
        &mut self.hold.held
    }

    /// Returns the complete replies that are errors of the cluster, and not of their scripts, in the order of all replies.
    pub(super) fn take_failures(&mut self) -> Vec<(Token, Slot)> {
        self.stopped.clear();
        core::mem::take(&mut self.failures)
    }

    /// Returns the replies that are complete.
    pub(super) fn take_replies(&mut self) -> Vec<(Token, Slot, Reply)> {
        core::mem::take(&mut self.replies)
    }

    /// Adds the requests that routines need next to those of the connections, and holds writes back for them.
    pub(super) fn take_requests(
        &mut self,
        ids: &mut RequestIds,
        requests: &mut Requests,
        now: Time,
    ) {
        if self.next_expiry.is_some_and(|due| due <= now) {
            self.expire(now);
        }
        for (claim, consistency) in self.queries.drain(..) {
            let id = ids.next();
            // Any query confirms the state.
            requests.push((id, Request::Query(consistency, KvQuery::Exists(Vec::new()))));
            self.asked.insert(id, Asked::Fresh(claim));
        }
        let mut contended = None;
        for (group, command) in self.proposals.drain(..) {
            let id = ids.next();
            let may_hold =
                group.is_at_leader && contended.is_none() && self.hold.is_free_for(group.queue);
            if matches!(group.queue, Queue::Contended(_)) && may_hold {
                contended = Some((group.queue, (id, Request::Propose(command))));
            } else {
                requests.push((id, Request::Propose(command)));
            }
            self.asked.insert(id, Asked::Transaction(group));
        }
        self.hold.pass(requests, contended, now);
    }

    /// Takes the result of a request, or returns it if it belongs to no routine.
    pub(super) fn reply(
        &mut self,
        request: RequestId,
        result: Result<Answer<KvReply>, ClientError>,
    ) -> Option<Result<Answer<KvReply>, ClientError>> {
        match self.asked.remove(&request) {
            None => return Some(result),
            Some(Asked::Transaction(group)) => self.applied(group, result),
            Some(Asked::Fresh(claim)) => {
                let client = self.claimed(claim)?;
                match result {
                    Ok(_) => client.claimed_tasks().for_each(|task| task.is_fresh = true),
                    Err(error) => self.fail_claimed(claim.origin, &refuse(&error)),
                }
                self.release(claim.origin);
            }
        }
        None
    }

    /// Moves routines on as far as they can go with this state of the replica.
    pub(super) fn settled(&mut self, view: &View<'_>, peers: &mut dyn Peers) {
        self.lag = view.lag;
        self.follow_leader(view);
        self.return_waiting(view);
        if let Some(proposed) = self.ended_since.take() {
            self.commit_time = view.now - proposed;
        }
        for group in core::mem::take(&mut self.failed) {
            self.give_back(group, view);
        }
        self.finish_jobs(view);
        while let Some(origin) = self.unrouted.pop() {
            self.route(origin, view, peers);
        }
        self.begin_jobs(view);
        self.answer_peers(view, peers);
        let owner = self.hold.owner();
        if owner.is_some_and(|queue| !self.is_in_use(queue)) {
            self.hold.end();
        }
        let is_running = self.lanes.iter().any(|lane| lane.queue().is_some());
        if self.clients.is_empty() && self.under_way.is_empty() && !is_running {
            self.next_expiry = None;
        }
    }

    /// Chooses the next stage of a client.
    fn route(&mut self, origin: Origin, view: &View<'_>, peers: &mut dyn Peers) {
        let renewed = self.deadline_of(origin, view.now);
        let client = self.clients.get_mut(&origin);
        let Some(client) = client.filter(|client| client.stage == Stage::Unrouted) else {
            return;
        };
        client.renew(renewed);
        let task = &mut client.tasks[0];
        task.is_long |= self.slow.contains(&task.routine);
        let task = &self.clients[&origin].tasks[0];
        let queue = task.queue();
        let number = task.number;
        let confirmation = task.confirmation();
        // Another run would end with an unknown outcome.
        let is_too_late = task.is_contended && task.deadline < view.now + self.part_of_timeout(10);
        if !view.serves(origin) {
            self.decline(origin);
        } else if is_too_late {
            self.fail(origin, Reply::Error(BUSY_CONTENDED.to_string()));
            self.release(origin);
        } else if self.forward(origin, view, peers) {
            // The leader runs it.
        } else if let Some(consistency) = confirmation {
            // A linearizable read confirms the state for all routines.
            let serves = |task: &Task| {
                consistency == Consistency::Linearizable || task.confirmation() == confirmation
            };
            let claim = self.claim(origin, Stage::Confirming, serves);
            self.queries.push((claim, consistency));
        } else {
            self.claim(origin, Stage::Ready(queue), |_| false);
            self.ready.insert((queue, number), origin);
        }
    }

    /// Returns the deadline of a routine that can begin now. The answer to a peer needs time for its way.
    fn deadline_of(&self, origin: Origin, now: Time) -> Time {
        let way = if let Origin::Peer(_) = origin {
            self.part_of_timeout(25)
        } else {
            Span(0)
        };
        now + Span(self.timeout.0 - way.0)
    }

    /// Returns a fraction of the request timeout.
    const fn part_of_timeout(&self, divisor: u64) -> Span {
        Span(self.timeout.0 / divisor)
    }

    fn expire_by(&mut self, due: Time) {
        self.next_expiry = Some(self.next_expiry.map_or(due, |next| next.min(due)));
    }

    /// Answers the routines whose time is over.
    fn expire(&mut self, now: Time) {
        // The replica answers a transaction at the same time, and may know that it had no effect.
        let grace = self.part_of_timeout(100);
        let due = |client: &Client| {
            let is_proposed = client.stage == Stage::Proposed;
            client.deadline() + if is_proposed { grace } else { Span(0) }
        };
        let over = self.clients.iter().filter(|(_, client)| due(client) <= now);
        let over: Vec<_> = over
            .map(|(origin, client)| (*origin, client.stage, client.tasks[0].number))
            .collect();
        let no_quorum = || refuse(&Rejection::NoQuorum.into());
        for (origin, stage, number) in over {
            match stage {
                Stage::Proposed | Stage::Forwarded(_) => {
                    self.fail_claimed(origin, &refuse(&RequestError::Unknown.into()))
                }
                Stage::Confirming => {
                    let cause = self.lag.map_or(Rejection::NoQuorum, Rejection::Behind);
                    self.fail_claimed(origin, &refuse(&cause.into()));
                }
                Stage::Unrouted | Stage::Ready(_) | Stage::Running => {
                    if let Stage::Ready(queue) = stage {
                        self.ready.remove(&(queue, number));
                    }
                    let busy = |_| Reply::Error(BUSY_WAITING.to_string());
                    let is_over = |task: &Task| task.deadline <= now;
                    while self.clients[&origin].tasks.front().is_some_and(is_over) {
                        self.fail(origin, self.leader.map_or_else(no_quorum, busy));
                    }
                }
            }
            self.release(origin);
        }
        // Jobs and transactions may outlast their clients, so only `settled` ends the search.
        let next = self.clients.values().map(Client::deadline).min();
        let next = next.unwrap_or(now + self.timeout);
        self.next_expiry = Some(next.max(now + EXPIRY_INTERVAL));
    }
}
