//! Where `EVAL` and other programs become a log entry: their writes form one transaction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mio::Token;
use raft_core::{Span, Time};

use super::{
    Asked, Group, OptimisticRuns, RUNS_MAX, Run, RunQueue, TURN_TIME, Task, execute, long_scripts,
};
use crate::base::clock;
use crate::kv::compute::overlay::{Overlay, Rights, Stop};
use crate::kv::resp::Reply;
use crate::kv::store::{KvStore, REPLY_BYTES_MAX};

/// Whether further programs run in this turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Run,
    /// The transaction must be applied first.
    Apply,
}

/// The programs that have run for one transaction.
#[derive(Debug, Default)]
struct Runs {
    runs: Vec<Run>,
    /// The size of their replies.
    bytes: usize,
}

impl Runs {
    /// Whether there is capacity and time for another program.
    fn has_room(&self, state: &Overlay<'_>, now: Time) -> bool {
        self.runs.is_empty()
            || state.has_room() && self.bytes < REPLY_BYTES_MAX && clock::now() - now < TURN_TIME
    }
}

impl OptimisticRuns {
    /// Runs the programs that may write.
    pub(super) fn run(&mut self, store: &KvStore, clock: Span, now: Time) {
        for group in core::mem::take(&mut self.failed) {
            self.give_back(group, store);
        }
        for queue in [RunQueue::Usual, RunQueue::Contended] {
            // Programs without writes are complete at once, and the next ones can follow.
            while self.can_run(queue) && clock::now() - now < TURN_TIME {
                self.form_group(queue, store, clock, now);
            }
        }
    }

    /// Takes back the programs of a transaction that was not executed. Those that have read what others changed run
    /// separately from the others.
    fn give_back(&mut self, group: Group, store: &KvStore) {
        let watched = group.watched.0.iter();
        let changed = watched.filter(|(key, version)| store.version(key) != *version);
        let changed: BTreeSet<&Bytes> = changed.map(|(key, _)| key).collect();
        let mut tokens = BTreeSet::new();
        for mut run in group.runs.into_iter().rev() {
            let Some(client) = self.clients.get_mut(&run.token) else {
                continue;
            };
            tokens.insert(run.token);
            if run.keys.iter().any(|key| changed.contains(key)) {
                client.queue = RunQueue::Contended;
                run.task.runs += 1;
                if run.task.is_long {
                    run.task.runs += long_scripts::RUNS - 1;
                }
            }
            // The entry was applied after the program arrived.
            run.task.is_fresh = true;
            if run.task.runs < RUNS_MAX {
                client.tasks.push_front(run.task);
            } else {
                let error = "BUSY other clients changed a key of this command each time that it was executed; it had no \
                     effect: send it again";
                let reply = Reply::Error(error.to_string());
                self.replies.push((run.token, run.task.slot, reply));
            }
        }
        tokens.into_iter().for_each(|token| self.release(token));
    }

    /// Runs programs of this queue and proposes their writes together.
    fn form_group(&mut self, queue: RunQueue, store: &KvStore, clock: Span, now: Time) {
        let mut scratch = core::mem::take(&mut self.scratch);
        let mut state = Overlay::new(store, clock, &mut scratch);
        let mut runs = Runs::default();
        while runs.has_room(&state, now)
            && let Some(token) = self.ready.get_mut(&queue).and_then(VecDeque::pop_front)
        {
            if self.run_client(token, &mut state, &mut runs, now) == Next::Apply {
                break;
            }
        }
        let (watched, steps) = state.finish();
        self.scratch = scratch;
        if steps.is_empty() {
            self.confirm(runs.runs);
            return;
        }
        self.under_way.insert(queue);
        let group = Group {
            queue,
            runs: runs.runs,
            watched,
        };
        self.requests.push((Asked::Transaction(group), steps));
    }

    /// Runs the programs of one connection, which then waits for their results to be confirmed.
    fn run_client(
        &mut self,
        token: Token,
        state: &mut Overlay<'_>,
        runs: &mut Runs,
        now: Time,
    ) -> Next {
        let before = runs.runs.len();
        while let Some(client) = self.clients.get_mut(&token)
            && let Some(task) = client.tasks.pop_front()
        {
            let has_run = runs.runs.len() > before;
            client.is_busy = true;
            if task.is_long {
                self.run_long(token, task, has_run);
                return Next::Run;
            }
            state.begin(Rights {
                is_fresh: task.is_fresh,
                may_write: true,
            });
            let (reply, keys, next) = match execute(&mut self.scripts, &task.program, state) {
                Ok(reply) => (reply, state.keys(), Next::Run),
                Err(Stop::Refused(error)) => {
                    state.discard();
                    (Reply::Error(error), BTreeSet::new(), Next::Apply)
                }
                Err(Stop::Fresh | Stop::Missing) => {
                    state.discard();
                    self.defer(token, task, has_run);
                    return Next::Apply;
                }
                Err(Stop::Long) => {
                    state.discard();
                    self.run_long(token, task, has_run);
                    return Next::Apply;
                }
            };
            runs.bytes += reply.bytes();
            runs.runs.push(Run {
                token,
                task,
                reply,
                keys,
                logged: state.logged(),
            });
            if next == Next::Apply || !runs.has_room(state, now) {
                return Next::Apply;
            }
        }
        Next::Run
    }

    /// Returns a program to its connection, because it needs a fresh state without the writes of others.
    pub(super) fn defer(&mut self, token: Token, task: Task, has_run: bool) {
        let Some(client) = self.clients.get_mut(&token) else {
            return;
        };
        let is_fresh = task.is_fresh;
        client.tasks.push_front(task);
        if has_run {
            // It is its turn again once the earlier programs of the connection are complete.
        } else if is_fresh {
            client.is_busy = false;
            let queue = client.queue;
            self.ready.entry(queue).or_default().push_front(token);
        } else {
            self.ask_fresh(token);
        }
    }

    /// Asks for the confirmation that the state of this node is fresh for the programs of a connection.
    fn ask_fresh(&mut self, token: Token) {
        let count = self
            .clients
            .get(&token)
            .map_or(0, |client| client.tasks.len());
        self.requests.push((Asked::Fresh(token, count), Vec::new()));
    }

    /// Completes programs that wrote nothing. Those whose state may be old run again once it is confirmed, and so do all
    /// that follow on the same connection.
    pub(super) fn confirm(&mut self, runs: Vec<Run>) {
        let mut open: BTreeMap<Token, Vec<Task>> = BTreeMap::new();
        for run in runs {
            let tasks = open.entry(run.token).or_default();
            if tasks.is_empty() && (run.task.is_fresh || run.keys.is_empty()) {
                self.replies.push((run.token, run.task.slot, run.reply));
            } else {
                tasks.push(run.task);
            }
        }
        for (token, tasks) in open {
            if tasks.is_empty() {
                self.succeeded(token);
            } else if let Some(client) = self.clients.get_mut(&token) {
                for task in tasks.into_iter().rev() {
                    client.tasks.push_front(task);
                }
                self.ask_fresh(token);
            }
        }
    }
}
