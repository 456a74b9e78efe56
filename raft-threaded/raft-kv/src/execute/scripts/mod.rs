//! Runs scripts in a worker, and replaces one that fails.
//!
//! Read first: `protocol`. The node executes every command of a script itself, also those whose replies the worker has
//! predicted. The worker gets many scripts at once and runs *ahead* of the node: see `series`.
//!
//! Invariant: a worker can do no more than a script: send commands, lines for the log and a reply, within their limits.

mod cache;
mod connection;
mod protocol;
mod sandbox;
mod series;
mod worker;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use raft_core::{Span, Time};
use raft_threaded::front::LogLimit;
use raft_threaded::os::clock;
use tracing::{debug, info, warn};

pub(crate) use self::cache::ScriptCache;
use self::connection::{Worker, WorkerThreads};
use self::protocol::{Message, Words};
use self::series::{Builder, can_write};
pub use self::worker::run_script_worker;
use super::routine::{execute_command, parse};
use super::{Call, Scripts, TimeLimits};
use crate::compute::overlay::{Overlay, Stop};
use crate::parse::Script;
use crate::resp::Reply;

/// The least limit for the scripts of a series.
const SERIES_MIN: usize = 2;
/// The maximum length of a script's line in the log.
const LINE_BYTES_MAX: usize = 4 << 10;
/// The maximum number of such lines in one run.
const LINES_MAX: usize = 1_000;
/// The time that a worker runs scripts before it is replaced, so that none of them meets the kernel's limit.
const BUSY_TIME_MAX: Span = Span::from_millis(sandbox::PROCESSOR_SECONDS_MAX * 1_000 / 2);

/// The owner of one worker.
#[derive(Debug)]
pub(super) struct Supervisor {
    place: Scripts,
    is_ending: Arc<AtomicBool>,
    worker: Option<Worker>,
    threads: WorkerThreads,
    /// The time for which the worker has had scripts, up to `busy_since`.
    busy: Span,
    busy_since: Time,
    /// The number of scripts in the worker's series whose answers the node has not taken.
    ahead: usize,
    /// The number of the others.
    taken: usize,
    /// The limit for the next series: twice the length that the last one reached. Otherwise scripts
    /// that each end their series would be sent again and again.
    series_max: usize,
    /// The number of next scripts that are sent alone, to find the one that has ended a worker.
    alone: usize,
    failures: LogLimit,
}

/// The end of a worker's answers about a script.
enum Answered {
    Ran(Result<Reply, Stop>),
    /// The worker has ended its series before this script.
    Skipped,
}

impl Supervisor {
    /// With `is_eager`, it starts a worker process now, and logs what is wrong with it.
    pub(super) fn new(place: Scripts, is_eager: bool, is_ending: Arc<AtomicBool>) -> Self {
        let mut worker = None;
        let mut threads = WorkerThreads::default();
        if let (true, Scripts::Process(program)) = (is_eager, &place) {
            match Worker::start(&place, &mut threads, Arc::clone(&is_ending)) {
                Ok((started, why)) => {
                    if !why.is_empty() {
                        warn!(
                            why,
                            "scripts are not isolated on this machine: allow only trusted clients, or turn scripts off"
                        );
                    }
                    worker = Some(started);
                }
                Err(_) if is_ending.load(Ordering::Relaxed) => {}
                Err(error) => {
                    warn!(program = %program.display(), %error, "cannot start a script worker: scripts will fail")
                }
            }
        }
        Self {
            place,
            is_ending,
            worker,
            threads,
            busy: Span(0),
            busy_since: Time(0),
            ahead: 0,
            taken: 0,
            series_max: SERIES_MIN,
            alone: 0,
            failures: LogLimit::default(),
        }
    }

    /// Whether the worker has scripts whose answers the node has not taken.
    pub(super) const fn is_ahead(&self) -> bool {
        self.ahead > 0
    }

    /// Gives an idle worker the scripts of the first calls, which [`Self::run`] then has to get in
    /// their order. None of them begins after `end`.
    pub(super) fn send_ahead(
        &mut self,
        calls: &[Call],
        limits: TimeLimits,
        end: Time,
        state: &Overlay<'_>,
    ) {
        let can_begin = !self.is_ahead() && self.alone == 0 && self.worker.is_some();
        // A long routine is alone in its job, and has no time to run again after a failed series.
        if !can_begin || calls.len() < 2 || !calls[0].routine.has_script() {
            return;
        }
        let mut builder = Builder::new(state);
        builder.add_calls(calls, self.series_max);
        let scripts = builder.scripts();
        let now = clock::now();
        let series = builder.finish(limits.processor, end - now);
        if scripts > 1
            && let Some(mut worker) = self.worker.take()
        {
            worker.set_deadline(now + limits.elapsed);
            match worker.send(Message::Run(Box::new(series))) {
                Ok(()) => {
                    self.worker = Some(worker);
                    self.busy_since = now;
                    self.ahead = scripts;
                    self.taken = 0;
                }
                Err(error) => drop(self.lose(worker, &error)),
            }
        }
    }

    /// Waits for the end of a series whose job has ended early, and ignores its answers.
    pub(super) fn discard_ahead(&mut self, limits: TimeLimits) {
        let Some(mut worker) = self.worker.take_if(|_| self.ahead > 0) else {
            return;
        };
        self.series_max = SERIES_MIN.max(2 * self.taken);
        worker.set_deadline(clock::now() + limits.elapsed);
        match discard(&mut worker, core::mem::take(&mut self.ahead)) {
            Ok(()) => self.keep(worker),
            Err(error) => drop(self.lose(worker, &error)),
        }
    }

    /// Runs or compiles a script until a deadline, which moves by the time that is lost with other
    /// scripts, or that a new worker needs to start.
    pub(super) fn run(
        &mut self,
        script: &Script,
        limits: TimeLimits,
        until: &mut Time,
        state: &mut Overlay<'_>,
    ) -> Result<Reply, Stop> {
        let may_write = match can_write(script) {
            Ok(can_write) => can_write && state.write_refusal().is_none(),
            Err(error) => return Ok(Reply::Error(error)),
        };
        state.run_part(may_write, |state| {
            let start = clock::now();
            if let Some(result) = self.take_ahead(*until, state) {
                return result;
            }
            let worker = self.idle_worker()?;
            *until = *until + (clock::now() - start);
            let mut builder = Builder::new(state);
            let request = if let Script::Load(text) = script {
                Message::Compile(text.clone())
            } else {
                builder
                    .add_script(script, may_write)
                    .map_err(Stop::Refused)?;
                Message::Run(Box::new(builder.finish(limits.processor, Span(0))))
            };
            self.run_alone(worker, request, *until, state)
        })
    }

    /// Returns the result of the next script of the series; none if it has to run alone.
    fn take_ahead(&mut self, until: Time, state: &mut Overlay<'_>) -> Option<Result<Reply, Stop>> {
        let mut worker = self.worker.take_if(|_| self.ahead > 0)?;
        worker.set_deadline(until);
        let mut has_called = false;
        match converse(&mut worker, until, state, &mut has_called) {
            Ok(Answered::Ran(result)) => {
                self.ahead -= 1;
                self.taken += 1;
                self.series_max = self.series_max.max(2 * self.taken);
                self.keep(worker);
                Some(result)
            }
            Ok(Answered::Skipped) => {
                self.ahead = 0;
                self.series_max = SERIES_MIN.max(2 * self.taken);
                self.keep(worker);
                None
            }
            // The answer may have waited in the worker while a later script hung or crashed.
            Err(error) if self.ahead > 1 && !has_called => {
                self.alone = self.ahead;
                self.lose(worker, &error);
                None
            }
            Err(error) => Some(Err(self.lose(worker, &error))),
        }
    }

    fn run_alone(
        &mut self,
        mut worker: Worker,
        request: Message,
        until: Time,
        state: &mut Overlay<'_>,
    ) -> Result<Reply, Stop> {
        self.alone = self.alone.saturating_sub(1);
        self.busy_since = clock::now();
        worker.set_deadline(until);
        let sent = worker.send(request);
        match sent.and_then(|()| converse(&mut worker, until, state, &mut false)) {
            Ok(Answered::Ran(result)) => {
                self.keep(worker);
                result
            }
            Ok(Answered::Skipped) => Err(self.lose(worker, &unexpected())),
            Err(error) => Err(self.lose(worker, &error)),
        }
    }

    /// Returns the worker, after starting one if there is none.
    fn idle_worker(&mut self) -> Result<Worker, Stop> {
        if let Some(worker) = self.worker.take() {
            return Ok(worker);
        }
        self.busy = Span(0);
        match Worker::start(&self.place, &mut self.threads, Arc::clone(&self.is_ending)) {
            Ok((worker, _)) => Ok(worker),
            Err(error) => Err(self.failed(format!("cannot start it: {error}"))),
        }
    }

    /// Keeps a worker that has answered, unless it is due for replacement.
    fn keep(&mut self, worker: Worker) {
        if !self.is_ahead() {
            self.busy = Span(self.busy.0 + (clock::now() - self.busy_since).0);
        }
        self.worker = (self.busy < BUSY_TIME_MAX).then_some(worker);
    }

    /// Ends a worker after an error of its connection. Returns the reason for its script.
    fn lose(&mut self, worker: Worker, error: &io::Error) -> Stop {
        self.ahead = 0;
        if error.kind() == ErrorKind::TimedOut {
            return Stop::Slow;
        }
        self.failed(worker.end(error))
    }

    fn failed(&mut self, cause: String) -> Stop {
        if self.failures.allows(None, cause.clone(), clock::now()) {
            warn!(
                cause,
                "a script worker failed; the next script starts another"
            );
        }
        Stop::Crashed(cause)
    }
}

fn unexpected() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it sent an unexpected message")
}

/// Ends so many scripts of a series, without executing their commands.
fn discard(worker: &mut Worker, mut scripts: usize) -> io::Result<()> {
    while scripts > 0 {
        match worker.receive()? {
            Message::Call(_) => worker.send(Message::Replied(None))?,
            Message::Log(..) => {}
            Message::Done(..) | Message::Aborted(..) => scripts -= 1,
            Message::Skipped => break,
            Message::Ready(..) | Message::Compile(_) | Message::Run(_) | Message::Replied(_) => {
                return Err(unexpected());
            }
        }
    }
    Ok(())
}

/// Serves the worker until its last answer about a script. After an error, the worker cannot be
/// used again, and `has_called` tells whether the node has executed commands of the script.
fn converse(
    worker: &mut Worker,
    until: Time,
    state: &mut Overlay<'_>,
    has_called: &mut bool,
) -> io::Result<Answered> {
    // The reply to the last command so far, or why the script has to end.
    let mut last = Ok(Reply::Null);
    let mut lines = 0;
    let mut execute = |last: Result<Reply, Stop>, commands: Vec<Words>| {
        commands.iter().try_fold(last?, |_, words| {
            if clock::now() >= until {
                return Err(Stop::Slow);
            }
            execute_command(parse(words, state), state)
        })
    };
    loop {
        match worker.receive()? {
            Message::Call(commands) => {
                *has_called = true;
                last = execute(last, commands);
                worker.send(Message::Replied(last.clone().ok()))?;
            }
            Message::Log(level, text) => {
                lines += 1;
                if lines <= LINES_MAX {
                    log(level, &text);
                }
            }
            Message::Done(commands, reply) => {
                return Ok(Answered::Ran(execute(last, commands).and(Ok(reply))));
            }
            Message::Aborted(commands, error) => {
                let refused = |error: Bytes| Stop::Refused(String::from_utf8_lossy(&error).into());
                let stop = error.map_or(Stop::Slow, refused);
                return Ok(Answered::Ran(execute(last, commands).and(Err(stop))));
            }
            Message::Skipped if !*has_called => return Ok(Answered::Skipped),
            Message::Skipped
            | Message::Ready(..)
            | Message::Compile(_)
            | Message::Run(_)
            | Message::Replied(_) => return Err(unexpected()),
        }
    }
}

/// Logs a text of a script on one line.
fn log(level: u64, text: &[u8]) {
    let text = String::from_utf8_lossy(&text[..text.len().min(LINE_BYTES_MAX)]);
    let text = text.escape_debug();
    match level {
        0 | 1 => debug!("script: {text}"),
        2 => info!("script: {text}"),
        _ => warn!("script: {text}"),
    }
}
