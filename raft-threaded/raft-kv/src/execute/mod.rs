//! Runs routines on threads of their own, so that none holds the driving thread.
//!
//! An [`Executor`] takes a [`Job`]: some routines, and the state that they read. It runs them one after the other on an
//! overlay, and returns their replies with the transaction of their writes. For scripts, it drives a worker.
//!
//! Invariant: a job ends soon after its time limit, whatever its routines do.

mod room;
mod routine;
#[cfg_attr(not(feature = "scripts"), path = "scripts/disabled.rs")]
pub(crate) mod scripts;

use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, bounded};
use raft_core::{Span, Time};
use raft_threaded::os::clock;

use self::room::JobRoom;
pub(crate) use self::room::Room;
pub(crate) use self::routine::declare_keys;
use self::scripts::Supervisor;
use crate::compute::overlay::{Logged, Overlay, Rights, Stop};
use crate::parse::Routine;
use crate::resp::Reply;
use crate::store::excerpt::Base;
use crate::store::{KvStore, REPLY_BYTES_MAX, Step, Watched};

/// The error for a logged read whose values have become too large for the way to the client.
/// It may stand in the reply to a transaction, whose writes must not be repeated.
const GROWN: &str = "BUSY a value grew too large while this read was under way; other commands are not affected: repeat only this read";

/// Where the scripts of clients run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scripts {
    /// Nowhere: commands with scripts fail.
    #[default]
    Off,
    /// On threads of this process, with limits on instructions and on Lua's memory. **For trusted
    /// scripts only:** a bug of the interpreter can end the process, and a pattern match cannot be
    /// interrupted. Up to six threads can be stuck in that way; scripts then fail until they end.
    Thread,
    /// In worker processes without access to files or the network. The server starts this program with the argument
    /// `script-worker` and an empty environment, and the program has to call `run_script_worker` then. `raft-kv` does.
    Process(PathBuf),
}

/// Routines to run, and their state.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) base: Box<dyn Base + Send>,
    /// The time by which lifetimes are measured.
    pub(crate) clock: Span,
    /// Whether that is the running clock of a leader.
    pub(crate) is_clock_trusted: bool,
    /// The room for the writes of all routines together, unless it is ample.
    pub(crate) room: Option<Room>,
    pub(crate) calls: Vec<Call>,
    pub(crate) limits: TimeLimits,
    /// The time after which no further routine begins.
    pub(crate) time: Span,
}

/// A routine of a job.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) routine: Arc<Routine>,
    pub(crate) rights: Rights,
    /// The size of a reply above which the routine has no effect.
    pub(crate) reply_bytes_max: usize,
}

/// The time limits of a routine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimits {
    /// The processor time after which a script ends itself.
    pub(crate) processor: Span,
    /// The time after which the routine ends in any case, if necessary with its worker.
    pub(crate) elapsed: Span,
}

/// The result of a job.
#[derive(Debug, Default)]
pub(crate) struct Finished {
    /// The results of the first routines.
    pub(crate) runs: Vec<Run>,
    /// Why the next routine has none, if it began.
    pub(crate) stop: Option<Stop>,
    pub(crate) watched: Watched,
    pub(crate) steps: Vec<Step>,
}

/// The result of a routine.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) reply: Reply,
    /// The keys that it depends on.
    pub(crate) keys: BTreeSet<Bytes>,
    /// The parts of the reply that the transaction gives.
    logged: Vec<Logged>,
    reply_bytes_max: usize,
}

impl Run {
    /// Returns the reply, completed with those to the steps of the transaction.
    pub(crate) fn completed(mut self, steps: &Reply) -> Reply {
        if let (Reply::Array(replies), Reply::Array(steps)) = (&mut self.reply, steps) {
            let mut bytes = 0;
            for logged in &self.logged {
                let reply = &steps[logged.step];
                let has_values = reply.has_values();
                bytes += if has_values { reply.bytes() } else { 0 };
                replies[logged.place] = if has_values && bytes > self.reply_bytes_max {
                    Reply::Error(GROWN.to_string())
                } else {
                    reply.clone()
                };
            }
        }
        self.reply
    }
}

/// A thread that runs one job at a time. Dropping it ends the job, the thread and the worker.
#[derive(Debug)]
pub(crate) struct Executor {
    thread: Option<(Sender<Job>, JoinHandle<()>)>,
    results: Receiver<thread::Result<Finished>>,
    is_ending: Arc<AtomicBool>,
}

impl Executor {
    /// Starts the thread. With `is_eager`, it starts a worker process immediately, which reports its isolation.
    pub(crate) fn start(scripts: Scripts, is_eager: bool, waker: &Waker) -> io::Result<Self> {
        let (jobs, waiting) = bounded(1);
        let (finished, results) = bounded(1);
        let waker = waker.clone();
        let is_ending = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_ending);
        let builder = thread::Builder::new().name("raft-routines".to_string());
        let thread = builder.spawn(move || {
            let mut runner = Runner {
                scripts: Supervisor::new(scripts, is_eager, Arc::clone(&flag)),
                is_ending: flag,
                until: Time(0),
            };
            let mut scratch = KvStore::default();
            for job in waiting {
                let run = AssertUnwindSafe(|| runner.run(job, &mut scratch));
                // The receiver outlives this thread, and has taken the previous result.
                let _ = finished.send(catch_unwind(run));
                waker.wake_by_ref();
            }
        })?;
        Ok(Self {
            thread: Some((jobs, thread)),
            results,
            is_ending,
        })
    }

    /// Begins a job, after the result of the previous one was taken.
    pub(crate) fn begin(&self, job: Job) {
        let is_sent =
            (self.thread.iter().zip([job])).all(|((jobs, _), job)| jobs.try_send(job).is_ok());
        assert!(is_sent, "an idle executor takes a job");
    }

    /// Returns the result of the job if it has ended. A panic continues in the caller.
    pub(crate) fn finished(&self) -> Option<Finished> {
        let result = self.results.try_recv().ok()?;
        Some(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.is_ending.store(true, Ordering::Relaxed);
        if let Some((jobs, thread)) = self.thread.take() {
            drop(jobs);
            let _ = thread.join();
        }
    }
}

/// The state of an executor's thread.
#[derive(Debug)]
struct Runner {
    scripts: Supervisor,
    is_ending: Arc<AtomicBool>,
    /// The end of the running routine's time.
    until: Time,
}

impl Runner {
    fn run(&mut self, job: Job, scratch: &mut KvStore) -> Finished {
        let mut state = Overlay::new(&*job.base, job.clock, scratch);
        if job.is_clock_trusted {
            state.trust_clock();
        }
        let mut finished = Finished::default();
        let mut bytes = 0;
        self.scripts.discard_ahead(job.limits);
        let end = clock::now() + job.time;
        let mut room = job.room.map(JobRoom::new);
        for (place, call) in job.calls.iter().enumerate() {
            self.scripts
                .send_ahead(&job.calls[place..], job.limits, end, &state);
            state.begin(call.rights);
            self.until = clock::now() + job.limits.elapsed;
            let mut result = self.execute(&call.routine, job.limits, &mut state);
            if let Some(room) = &mut room {
                result = result.and_then(|reply| room.admit(&state).map(|()| reply));
            }
            let size = result.as_ref().map_or(0, Reply::bytes);
            let (reply, is_last) = match result {
                Ok(reply) if size <= call.reply_bytes_max => (reply, false),
                // The refusal is a reply like others: it depends on the keys that were read.
                Err(Stop::Refused(error)) => {
                    state.unlog().for_each(drop);
                    (Reply::Error(error), true)
                }
                result => {
                    state.discard();
                    finished.stop = Some(result.err().unwrap_or(Stop::Oversized));
                    break;
                }
            };
            let keys = state.keys();
            let logged = state.logged();
            finished.runs.push(Run {
                reply,
                keys,
                logged,
                reply_bytes_max: call.reply_bytes_max,
            });
            bytes += size;
            let has_room = state.has_room() && bytes < REPLY_BYTES_MAX / 16;
            // The worker keeps to the time itself.
            let has_time = self.scripts.is_ahead() || clock::now() <= end;
            if is_last || !has_room || !has_time {
                break;
            }
        }
        (finished.watched, finished.steps) = state.finish();
        finished
    }

    /// Fails if the running routine has to end.
    fn check_time(&self) -> Result<(), Stop> {
        if clock::now() >= self.until || self.is_ending.load(Ordering::Relaxed) {
            return Err(Stop::Slow);
        }
        Ok(())
    }
}
