//! Runs scripts in a worker, and replaces one that fails.
//!
//! Read first: `protocol`. The node executes every command of a script itself, also those whose replies the worker has
//! predicted.
//!
//! Invariant: a worker can do no more than a script: send commands, lines for the log and a reply, within their limits.

mod cache;
mod connection;
mod protocol;
mod sandbox;
mod worker;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use raft_core::{Span, Time};
use tracing::{debug, info, warn};

pub(crate) use self::cache::ScriptCache;
use self::connection::Worker;
use self::protocol::{Invocation, Message, Words};
pub use self::worker::run_script_worker;
use super::program::{execute_command, parse};
use super::{Scripts, TimeLimits};
use crate::base::clock;
use crate::base::log_limit::LogLimit;
use crate::kv::compute::overlay::{Overlay, Stop};
use crate::kv::parse::{Code, Script, scripts};
use crate::kv::resp::Reply;
use crate::kv::store::excerpt::Excerpt;

/// The maximum size of the declared keys and values that are sent with a script.
const EXCERPT_BYTES_MAX: usize = 64 << 10;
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
    /// The worker, and the time for which it has run scripts.
    worker: Option<(Worker, Span)>,
    failures: LogLimit,
}

impl Supervisor {
    /// With `is_eager`, it starts a worker process now, and logs what is wrong with it.
    pub(super) fn new(place: Scripts, is_eager: bool, is_ending: Arc<AtomicBool>) -> Self {
        let mut worker = None;
        if let (true, Scripts::Process(program)) = (is_eager, &place) {
            match Worker::start(&place, Arc::clone(&is_ending)) {
                Ok((started, why)) => {
                    if !why.is_empty() {
                        warn!(
                            why,
                            "scripts are not isolated on this machine: allow only trusted clients, or turn scripts off"
                        );
                    }
                    worker = Some((started, Span(0)));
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
            failures: LogLimit::default(),
        }
    }

    /// Runs or compiles a script until a deadline, which moves by the time that a new worker needs to start.
    pub(super) fn run(
        &mut self,
        script: &Script,
        limits: TimeLimits,
        until: &mut Time,
        state: &mut Overlay<'_>,
    ) -> Result<Reply, Stop> {
        let (request, may_write) = match request(script, limits, state) {
            Ok(request) => request,
            Err(error) => return Ok(Reply::Error(error)),
        };
        let start = clock::now();
        let (mut worker, busy) = match self.worker.take() {
            Some(worker) => worker,
            None => {
                let started = Worker::start(&self.place, Arc::clone(&self.is_ending));
                let (worker, _) =
                    started.map_err(|error| self.failed(format!("cannot start it: {error}")))?;
                *until = *until + (clock::now() - start);
                (worker, Span(0))
            }
        };
        worker.set_deadline(*until);
        match state.run_part(may_write, |state| {
            converse(&mut worker, request, *until, state)
        }) {
            Ok(result) => {
                let busy = Span(busy.0 + (clock::now() - start).0);
                self.worker = (busy < BUSY_TIME_MAX).then_some((worker, busy));
                result
            }
            Err(error) if error.kind() == ErrorKind::TimedOut => Err(Stop::Slow),
            Err(error) => Err(self.failed(worker.end(&error))),
        }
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

/// Returns the first message about a script, and whether it may write.
fn request(
    script: &Script,
    limits: TimeLimits,
    state: &Overlay<'_>,
) -> Result<(Message, bool), String> {
    let (text, keys, arguments, may_write) = match script {
        Script::Load(text) => return Ok((Message::Compile(text.clone()), false)),
        Script::Run {
            code: Code::Text(text),
            keys,
            arguments,
            may_write,
        } => (text, keys, arguments, *may_write),
        Script::Run { .. } | Script::Exists(_) | Script::Flush => {
            unreachable!("the cache resolves these")
        }
    };
    let may_write = scripts::may_write(text)? && may_write && state.write_refusal().is_none();
    let mut bytes = 0;
    let peek = |key: &Bytes| Some((key.clone(), state.peek(key)?));
    let states = keys.iter().filter_map(peek).take_while(|(key, state)| {
        let value_bytes = state.pair.as_ref().map_or(0, |pair| pair.value().len());
        bytes += size_of_val(state) + key.len() + value_bytes;
        bytes <= EXCERPT_BYTES_MAX
    });
    let invocation = Invocation {
        text: text.clone(),
        keys: keys.clone(),
        arguments: arguments.clone(),
        may_write,
        processor_time: limits.processor,
        excerpt: Excerpt {
            keys: states.collect(),
            agreed: state.agreed(),
        },
    };
    Ok((Message::Run(Box::new(invocation)), may_write))
}

/// Sends a request, and serves the worker until its last answer. After an error, the worker cannot be used again.
fn converse(
    worker: &mut Worker,
    request: Message,
    until: Time,
    state: &mut Overlay<'_>,
) -> io::Result<Result<Reply, Stop>> {
    worker.send(request)?;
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
                last = execute(last, commands);
                worker.send(Message::Replied(last.clone().ok()))?;
            }
            Message::Log(level, text) => {
                lines += 1;
                if lines <= LINES_MAX {
                    log(level, &text);
                }
            }
            Message::Done(commands, reply) => return Ok(execute(last, commands).and(Ok(reply))),
            Message::Aborted(commands, error) => {
                let refused = |error: Bytes| Stop::Refused(String::from_utf8_lossy(&error).into());
                return Ok(execute(last, commands).and(Err(error.map_or(Stop::Slow, refused))));
            }
            Message::Ready(..) | Message::Compile(_) | Message::Run(_) | Message::Replied(_) => {
                let why = "it sent an unexpected message";
                return Err(io::Error::new(ErrorKind::InvalidData, why));
            }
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
