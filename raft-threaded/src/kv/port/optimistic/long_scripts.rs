//! Scripts that would block the node for too long: they run on a thread of their own.
//!
//! A script first runs on the replica's thread, which also sends heartbeats. If it exceeds the limits there, it begins again
//! on another thread, with higher limits and with a frozen copy of the store. Its writes are proposed like those of all
//! programs, so they take effect only if no key that it read has changed.
//!
//! Invariant: one such thread runs at a time.

use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::thread;

use super::{
    Age, Asked, BTreeSet, Bytes, Group, KvStore, Logged, OptimisticRuns, Overlay, Program, Reading,
    Reply, Rights, Run, RunQueue, Span, Step, Stop, Task, Time, Token, VecDeque, Watched, clock,
    execute,
};
use crate::kv::lua::Scripts;

/// The interval at which the replica's thread asks for the result. It delays the reply to a script that took much longer.
const POLL_INTERVAL: Span = Span::from_millis(2);
/// The number of runs on the replica's thread that count as much as one here.
pub(super) const RUNS: u32 = 20;

/// A program that runs on the other thread.
#[derive(Debug)]
pub(super) enum Long {
    MayWrite(Token, Task),
    /// A program that only reads, and the age of the state once it runs.
    Reads(Reading, Option<Span>),
}

/// The result of a program.
#[derive(Debug)]
struct Ran {
    reply: Result<Reply, Stop>,
    keys: BTreeSet<Bytes>,
    logged: Vec<Logged>,
    watched: Watched,
    steps: Vec<Step>,
    scripts: Scripts,
}

impl Ran {
    fn failed(error: &str) -> Self {
        Self {
            reply: Ok(Reply::Error(error.to_string())),
            keys: BTreeSet::new(),
            logged: Vec::new(),
            watched: Watched::default(),
            steps: Vec::new(),
            scripts: Scripts::default(),
        }
    }
}

/// The programs for the other thread.
#[derive(Debug, Default)]
pub(super) struct LongRuns {
    waiting: VecDeque<Long>,
    running: Option<(Long, Receiver<Ran>)>,
    /// When to ask for the result next.
    poll_at: Option<Time>,
}

impl LongRuns {
    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.poll_at
    }

    pub(super) fn add(&mut self, program: Long) {
        self.waiting.push_back(program);
    }

    /// Returns the program that has ended, and its result.
    fn ended(&mut self) -> Option<(Long, Ran)> {
        let (_, result) = self.running.as_ref()?;
        let ran = match result.try_recv() {
            Ok(ran) => ran,
            Err(TryRecvError::Empty) => {
                self.poll_at = Some(clock::now() + POLL_INTERVAL);
                return None;
            }
            Err(TryRecvError::Disconnected) => {
                Ran::failed("ERR the thread of the script has failed; it had no effect")
            }
        };
        self.poll_at = None;
        let (program, _) = self.running.take()?;
        Some((program, ran))
    }
}

/// Runs a program on a new thread.
fn start(
    program: Program,
    rights: Rights,
    store: KvStore,
    clock: Span,
    mut scripts: Scripts,
) -> Receiver<Ran> {
    let (sender, result) = sync_channel(1);
    let failed = sender.clone();
    let run = move || {
        let mut scratch = KvStore::default();
        let mut state = Overlay::new(&store, clock, &mut scratch);
        state.begin(rights);
        let reply = execute(&mut scripts, &program, &mut state);
        if reply.is_err() {
            state.discard();
        }
        let (keys, logged) = (state.keys(), state.logged());
        let (watched, steps) = state.finish();
        // Nobody waits if the server has stopped.
        let _ = sender.send(Ran {
            reply,
            keys,
            logged,
            watched,
            steps,
            scripts: scripts.after_long_run(),
        });
    };
    let thread = thread::Builder::new().name("raft-script".to_string());
    if let Err(error) = thread.spawn(run) {
        let error = format!("BUSY no thread for the script: {error}; it had no effect");
        let _ = failed.send(Ran::failed(&error));
    }
    result
}

impl OptimisticRuns {
    /// Lets the other thread run a program that may write. Earlier ones of its connection must be applied first, and the
    /// state must be fresh: otherwise, a result without writes would need a second run.
    pub(super) fn run_long(&mut self, token: Token, mut task: Task, has_run: bool) {
        task.is_long = true;
        if has_run || !task.is_fresh {
            self.defer(token, task, has_run);
        } else {
            self.long.add(Long::MayWrite(token, task));
        }
    }

    /// Begins the next program, if there is one and no other runs.
    pub(super) fn begin_long(&mut self, store: &KvStore, clock: Span, age: Age<'_>) {
        if self.long.running.is_some() {
            return;
        }
        let Some(mut next) = self.long.waiting.pop_front() else {
            return;
        };
        if let Long::Reads(_, known) = &mut next {
            *known = age();
        }
        let (program, is_fresh, may_write) = match &next {
            Long::MayWrite(_, task) => (&task.program, task.is_fresh, true),
            Long::Reads(reading, _) => (&reading.program, true, false),
        };
        let rights = Rights {
            is_fresh,
            may_write,
        };
        let scripts = self.scripts.for_long_runs();
        let result = start(program.clone(), rights, store.frozen(), clock, scripts);
        self.long.running = Some((next, result));
        self.long.poll_at = Some(clock::now() + POLL_INTERVAL);
    }

    /// Goes on with the result of a program that has ended.
    pub(super) fn end_long(&mut self) {
        let Some((program, ran)) = self.long.ended() else {
            return;
        };
        self.scripts.take_over(ran.scripts);
        let (token, task) = match program {
            Long::MayWrite(token, task) => (token, task),
            Long::Reads(reading, age) => {
                let reply = ran.reply.unwrap_or_else(Stop::into_reply);
                return self.answer_reading(&reading, reply, &|| age);
            }
        };
        let reply = match ran.reply {
            Err(Stop::Fresh) => return self.defer(token, task, false),
            reply => reply.unwrap_or_else(Stop::into_reply),
        };
        let run = Run {
            token,
            task,
            reply,
            keys: ran.keys,
            logged: ran.logged,
        };
        if ran.steps.is_empty() {
            self.confirm(vec![run]);
            return;
        }
        let group = Group {
            queue: RunQueue::Long,
            runs: vec![run],
            watched: ran.watched,
        };
        self.requests.push((Asked::Transaction(group), ran.steps));
    }
}
