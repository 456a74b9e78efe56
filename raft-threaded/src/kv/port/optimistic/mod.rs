//! Optimistic execution of *programs*: scripts, and other commands for which the log has no entry.
//!
//! A program runs against the state of this node ([`Overlay`]). Its writes are proposed as one transaction, together with
//! the versions of all keys that it read. If one of them has changed, nothing is executed and the program runs again.
//! Without writes, a linearizable read confirms the state first. So only confirmed results leave the node, and replicas
//! need to know nothing about programs.
//!
//! Programs that wait while a transaction is under way run one after the other and form the next one. So a key that all
//! of them change costs one entry for many programs. Programs that failed form transactions of their own, so that a key
//! that others change all the time delays no programs that do not use it.
//!
//! Invariant: the programs of a connection are executed in their order.

mod execute;
mod long_scripts;
mod propose_writes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mio::Token;
use raft_core::replica::{Replica, Stale};
use raft_core::{Consistency, Rejection, RequestId, Span, Time};

use self::execute::execute;
use self::long_scripts::{Long, LongRuns};
use super::Requests;
use super::commands::consistency;
use super::connection::Slot;
use super::errors::refuse;
use crate::base::clock;
use crate::kv::compute::overlay::{Logged, Overlay, Rights, Stop};
use crate::kv::lua::Scripts;
use crate::kv::parse::{Program, Reads};
use crate::kv::resp::Reply;
use crate::kv::store::{KvCommand, KvQuery, KvReply, KvStore, Step, Watched};
use crate::runtime::request::{Answer, Request, RequestIds};
use crate::types::error::ClientError;

/// Returns the age of this node's state, if it is known.
type Age<'a> = &'a dyn Fn() -> Option<Span>;

/// The maximum number of times that a program runs.
const RUNS_MAX: u32 = 100;
/// The time after which no further program runs in the same turn, because nothing else runs meanwhile. If programs exceed
/// it, they pause for as long as they ran. Tests must not depend on it.
const TURN_TIME: Span = Span::from_millis(if cfg!(test) { 600_000 } else { 5 });

/// A program of a client.
#[derive(Debug)]
struct Task {
    slot: Slot,
    program: Program,
    /// The number of runs whose transaction was not executed.
    runs: u32,
    /// Whether the state of this node includes all that was acknowledged before the program arrived.
    is_fresh: bool,
    /// Whether a thread of its own runs the program, because it takes too long.
    is_long: bool,
}

/// The programs of one connection that may write. They are executed even if it is closed, like other writes.
#[derive(Debug, Default)]
struct Client {
    tasks: VecDeque<Task>,
    /// Whether programs of the connection are in a transaction, or wait for the state to be confirmed.
    is_busy: bool,
    queue: RunQueue,
}

/// The queue in which a connection waits for its next transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum RunQueue {
    #[default]
    Usual,
    /// Others changed a key that the last run had read.
    Contended,
    /// Another thread has run the program.
    Long,
}

/// A program that has run, with its result.
#[derive(Debug)]
struct Run {
    token: Token,
    task: Task,
    reply: Reply,
    /// The keys that the result depends on.
    keys: BTreeSet<Bytes>,
    /// The parts of the reply that the transaction gives.
    logged: Vec<Logged>,
}

impl Run {
    /// Completes the reply with those to the steps of the transaction.
    fn complete(&mut self, steps: &Reply) {
        let (Reply::Array(replies), Reply::Array(steps)) = (&mut self.reply, steps) else {
            return;
        };
        for logged in &self.logged {
            replies[logged.place].clone_from(&steps[logged.step]);
        }
    }
}

/// Programs whose writes are proposed together.
#[derive(Debug)]
struct Group {
    queue: RunQueue,
    runs: Vec<Run>,
    watched: Watched,
}

/// A program that only reads.
#[derive(Debug)]
struct Reading {
    token: Token,
    slot: Slot,
    program: Program,
    reads: Reads,
}

/// The purpose of a request.
#[derive(Debug)]
enum Asked {
    Transaction(Group),
    /// The confirmation of the state for the first programs of a connection, as many as there were.
    Fresh(Token, usize),
    Reading(Reading),
}

/// The programs in progress.
#[derive(Debug, Default)]
pub(super) struct OptimisticRuns {
    clients: BTreeMap<Token, Client>,
    /// Connections with programs to run, in the order in which they became ready.
    ready: BTreeMap<RunQueue, VecDeque<Token>>,
    /// The queues with a transaction under way.
    under_way: BTreeSet<RunQueue>,
    asked: BTreeMap<RequestId, Asked>,
    /// The requests to send next.
    requests: Vec<(Asked, Vec<Step>)>,
    /// Transactions that were not executed.
    failed: Vec<Group>,
    /// Programs that only read, whose state is confirmed.
    readings: VecDeque<Reading>,
    replies: Vec<(Token, Slot, Reply)>,
    /// The end of a pause after slow programs. Without it, they could cost the node its leadership.
    pause: Option<Time>,
    /// The store on which programs are tried out; empty in between.
    scratch: KvStore,
    scripts: Scripts,

    long: LongRuns,
}

impl OptimisticRuns {
    /// Starts a program for a client that reads with this consistency.
    pub(crate) fn begin(&mut self, token: Token, slot: Slot, program: Program, reads: Reads) {
        if program.only_reads() {
            let is_stale = matches!(program, Program::Stale(_));
            let reads = if is_stale { Reads::Stale(None) } else { reads };
            let reading = Reading {
                token,
                slot,
                program,
                reads,
            };
            if let Reads::Stale(_) = reads {
                self.readings.push_back(reading);
            } else {
                self.requests.push((Asked::Reading(reading), Vec::new()));
            }
            return;
        }
        let client = self.clients.entry(token).or_default();
        client.tasks.push_back(Task {
            slot,
            program,
            runs: 0,
            is_fresh: false,
            is_long: false,
        });
        if !client.is_busy && client.tasks.len() == 1 {
            let queue = client.queue;
            self.ready.entry(queue).or_default().push_back(token);
        }
    }

    /// Returns the number of scripts that this node keeps.
    pub(crate) fn scripts(&self) -> usize {
        self.scripts.len()
    }

    /// Adds the requests that programs need next.
    pub(super) fn take_requests(&mut self, ids: &mut RequestIds, requests: &mut Requests) {
        // Any query confirms the state.
        let query = || KvQuery::Exists(Vec::new());
        for (asked, steps) in self.requests.drain(..) {
            let id = ids.next();
            let request = match &asked {
                Asked::Transaction(group) => {
                    let watched = group.watched.clone();
                    Request::Propose(KvCommand::All { watched, steps })
                }
                Asked::Fresh(..) => Request::Query(Consistency::Linearizable, query()),
                Asked::Reading(reading) => {
                    let consistency = match reading.reads {
                        Reads::Fresh(consistency) => consistency,
                        Reads::Stale(_) => Consistency::Linearizable,
                    };
                    Request::Query(consistency, query())
                }
            };
            requests.push((id, request));
            self.asked.insert(id, asked);
        }
    }

    /// Whether there is something to do without further input.
    pub(super) fn has_work(&self) -> bool {
        !self.requests.is_empty() || self.pause.is_none() && self.can_run_any()
    }

    /// Returns the time at which programs continue after a pause.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        let pause = self.pause.filter(|_| self.can_run_any());
        pause.into_iter().chain(self.long.next_deadline()).min()
    }

    fn can_run_any(&self) -> bool {
        !self.readings.is_empty()
            || !self.failed.is_empty()
            || [RunQueue::Usual, RunQueue::Contended]
                .iter()
                .any(|queue| self.can_run(*queue))
    }

    /// Whether programs of this queue can run now.
    fn can_run(&self, queue: RunQueue) -> bool {
        let ready = self.ready.get(&queue);
        ready.is_some_and(|ready| !ready.is_empty()) && !self.under_way.contains(&queue)
    }

    /// Takes the result of a request, or returns it if it belongs to no program.
    pub(crate) fn reply(
        &mut self,
        request: RequestId,
        result: Result<Answer<KvReply>, ClientError>,
    ) -> Option<Result<Answer<KvReply>, ClientError>> {
        match (self.asked.remove(&request), result) {
            (None, result) => return Some(result),
            (Some(Asked::Reading(reading)), Ok(_)) => self.readings.push_back(reading),
            (Some(Asked::Reading(reading)), Err(error)) => {
                let Reading { token, slot, .. } = reading;
                self.replies.push((token, slot, refuse(&error)));
            }
            (Some(Asked::Fresh(token, count)), result) => {
                self.confirmed(token, count, result.err())
            }
            (Some(Asked::Transaction(mut group)), result) => {
                self.under_way.remove(&group.queue);
                match result {
                    Ok(Answer::Reply(found)) if found.reply != Reply::NullArray => {
                        let runs = group.runs.iter_mut();
                        runs.for_each(|run| run.complete(&found.reply));
                        self.answer(group.runs, None);
                    }
                    Ok(_) => self.failed.push(group),
                    Err(error) => self.answer(group.runs, Some(&refuse(&error))),
                }
            }
        }
        None
    }

    /// Goes on after the state was confirmed for a connection, or could not be.
    fn confirmed(&mut self, token: Token, count: usize, error: Option<ClientError>) {
        let Some(client) = self.clients.get_mut(&token) else {
            return;
        };
        match error {
            None => {
                let tasks = client.tasks.iter_mut();
                tasks.take(count).for_each(|task| task.is_fresh = true);
            }
            Some(error) => {
                let tasks = client.tasks.drain(..count);
                let replies = tasks.map(|task| (token, task.slot, refuse(&error)));
                self.replies.extend(replies);
            }
        }
        self.release(token);
    }

    /// Passes on the replies of programs, or the same error to all.
    fn answer(&mut self, runs: Vec<Run>, error: Option<&Reply>) {
        let tokens: BTreeSet<Token> = runs.iter().map(|run| run.token).collect();
        for run in runs {
            let reply = error.cloned().unwrap_or(run.reply);
            self.replies.push((run.token, run.task.slot, reply));
        }
        tokens.into_iter().for_each(|token| self.succeeded(token));
    }

    /// Goes on after programs of a connection are complete.
    fn succeeded(&mut self, token: Token) {
        if let Some(client) = self.clients.get_mut(&token) {
            client.queue = RunQueue::Usual;
        }
        self.release(token);
    }

    /// Lets the next programs of a connection run.
    fn release(&mut self, token: Token) {
        let Some(client) = self.clients.get_mut(&token) else {
            return;
        };
        client.is_busy = false;
        if client.tasks.is_empty() {
            self.clients.remove(&token);
        } else {
            let queue = client.queue;
            self.ready.entry(queue).or_default().push_back(token);
        }
    }

    /// Runs programs against the state of this node; returns the replies of those that are complete.
    pub(super) fn settled(&mut self, replica: &Replica<KvStore>) -> Vec<(Token, Slot, Reply)> {
        let from_replica = self.replies.len();
        self.end_long();
        let age = &|| replica.query_stale(clock::now(), &KvQuery::DbSize).age;
        let is_paused = |now: Time| self.pause.is_some_and(|until| now < until);
        if self.can_run_any() && !is_paused(clock::now()) {
            let now = clock::now();
            let clock = replica.clock(now);
            self.run_readings(replica.machine(), clock, now, age);
            self.run(replica.machine(), clock, now);
            let taken = clock::now() - now;
            self.pause = (taken >= TURN_TIME).then(|| clock::now() + taken);
        }
        self.begin_long(replica.machine(), replica.clock(clock::now()), age);
        if replica.is_wrong() {
            // The other replies come from the state of this node alone, and their programs wrote nothing.
            for (.., reply) in &mut self.replies[from_replica..] {
                *reply = refuse(&ClientError::Request(Rejection::WrongState.into()));
            }
        }
        core::mem::take(&mut self.replies)
    }

    /// Runs the programs that only read.
    fn run_readings(&mut self, store: &KvStore, clock: Span, now: Time, age: Age<'_>) {
        while clock::now() - now < TURN_TIME
            && let Some(reading) = self.readings.pop_front()
        {
            let reply = match self.read(&reading, store, clock) {
                Err(Stop::Long) => {
                    self.long.add(Long::Reads(reading, None));
                    continue;
                }
                reply => reply.unwrap_or_else(Stop::into_reply),
            };
            self.answer_reading(&reading, reply, age);
        }
    }

    /// Passes on the reply of a program that only reads, if the state was recent enough.
    fn answer_reading(&mut self, reading: &Reading, reply: Reply, age: Age<'_>) {
        let reply = match (reading.reads, &reading.program) {
            (Reads::Fresh(_), _) => reply,
            (Reads::Stale(_), Program::Stale(_)) => consistency::told(Stale { reply, age: age() }),
            (Reads::Stale(age_max), _) => consistency::within(age_max, Stale { reply, age: age() }),
        };
        self.replies.push((reading.token, reading.slot, reply));
    }

    /// Runs a program that only reads.
    fn read(&mut self, reading: &Reading, store: &KvStore, clock: Span) -> Result<Reply, Stop> {
        let mut scratch = core::mem::take(&mut self.scratch);
        let mut state = Overlay::new(store, clock, &mut scratch);
        state.begin(Rights {
            is_fresh: true,
            may_write: false,
        });
        let reply = execute(&mut self.scripts, &reading.program, &mut state);
        state.finish();
        self.scratch = scratch;
        reply
    }
}
