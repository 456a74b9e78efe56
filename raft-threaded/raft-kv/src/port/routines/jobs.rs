//! Forms jobs of the routines that are ready, and gives them to the executors.
//!
//! Routines first run on an executor for short ones. One that exceeds its limits begins again on another executor, so
//! that it delays only its like.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::{Span, Time};

use super::client::{Claim, Origin, Queue, Stage, Task, Work};
use super::forward::{FORWARDED_BYTES_MAX, LONG_REPLY_BYTES_MAX};
use super::{Routines, View};
use crate::compute::overlay::Rights;
use crate::execute::{Call, Executor, Job, TimeLimits, declare_keys};
use crate::parse::{Code, Item, Routine, Script};
use crate::store::excerpt::{Base, Excerpt};

/// The limits of a short routine.
pub(super) const SHORT: TimeLimits = TimeLimits {
    processor: Span::from_millis(20),
    elapsed: Span::from_millis(250),
};
/// The time limit of a long routine, unless the request timeout leaves less.
const LONG_TIME_MAX: Span = Span::from_millis(5_000);
/// The maximum number of routines in a job.
const CALLS_MAX: usize = 1_024;
/// The bounds of the time after which no further routine of a job begins.
const JOB_TIME_MIN: Span = Span::from_millis(5);
const JOB_TIME_MAX: Span = Span::from_millis(50);
/// The maximum number of declared keys that are copied for a job, and of their bytes. Beyond that, a frozen copy of the
/// store is cheaper.
const EXCERPT_MAX: (usize, usize) = (4_096, 256 << 10);
/// The number of long scripts that are remembered.
const SLOW_SCRIPTS_MAX: usize = 8;

/// An executor, and its job.
#[derive(Debug)]
pub(super) struct Lane {
    executor: Executor,
    /// The content of its short routines; none if it runs long ones.
    work: Option<Work>,
    running: Option<Running>,
}

/// A job that an executor has.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) queue: Queue,
    /// The clients, in the order of the calls, with their number of calls.
    pub(super) claims: Vec<(Claim, usize)>,
    pub(super) began: Time,
    /// The age of its state.
    pub(super) age: Option<Span>,
    pub(super) limits: TimeLimits,
}

impl Lane {
    pub(super) const fn new(executor: Executor, work: Option<Work>) -> Self {
        Self {
            executor,
            work,
            running: None,
        }
    }

    /// Returns the queue of the running job.
    pub(super) fn queue(&self) -> Option<Queue> {
        self.running.as_ref().map(|running| running.queue)
    }
}

/// The scripts that were long in their last run, so that they do not delay short ones again.
#[derive(Debug, Default)]
pub(super) struct SlowScripts(VecDeque<(usize, u32)>);

impl SlowScripts {
    /// Returns the length of a script and a checksum of its start, which is cheap for long texts, too. A mistake is harmless.
    fn fingerprint(routine: &Routine) -> Option<(usize, u32)> {
        // A script that only reads joins other routines as a transaction.
        if let Routine::Batch(batch) = routine
            && let [Item::Routine(only)] = &batch.items[..]
        {
            return Self::fingerprint(only);
        }
        let Routine::Script(Script::Run {
            code: Code::Text(text),
            ..
        }) = routine
        else {
            return None;
        };
        Some((text.len(), crc32fast::hash(&text[..text.len().min(1_024)])))
    }

    pub(super) fn contains(&self, routine: &Routine) -> bool {
        Self::fingerprint(routine).is_some_and(|script| self.0.contains(&script))
    }

    pub(super) fn note(&mut self, routine: &Routine, is_long: bool) {
        let script = Self::fingerprint(routine);
        self.0.retain(|known| Some(*known) != script);
        if is_long && let Some(script) = script {
            self.0.push_front(script);
            self.0.truncate(SLOW_SCRIPTS_MAX);
        }
    }
}

impl Routines {
    /// Returns the time limit of a long routine. The rest of the timeout is for its first run and its transaction.
    pub(super) fn long_time(&self) -> Span {
        LONG_TIME_MAX.min(Span(self.timeout.0 - self.part_of_timeout(5).0))
    }

    /// Whether routines of a queue wait, run or are proposed.
    pub(super) fn is_in_use(&self, queue: Queue) -> bool {
        let is_running = self.lanes.iter().any(|lane| lane.queue() == Some(queue));
        is_running || self.under_way.contains(queue) || self.first_of(queue).is_some()
    }

    /// Returns the oldest task that waits in a queue, and its client.
    fn first_of(&self, queue: Queue) -> Option<(u64, Origin)> {
        let mut waiting = self.ready.range((queue, 0)..=(queue, u64::MAX));
        let ((_, number), origin) = waiting.next()?;
        Some((*number, *origin))
    }

    /// Goes on with the jobs that have ended.
    pub(super) fn finish_jobs(&mut self, view: &View<'_>) {
        for place in 0..self.lanes.len() {
            let lane = &mut self.lanes[place];
            if lane.running.is_some()
                && let Some(finished) = lane.executor.finished()
                && let Some(running) = lane.running.take()
            {
                self.finished(running, finished, view);
            }
        }
    }

    /// Gives each idle executor the queue with the oldest task.
    pub(super) fn begin_jobs(&mut self, view: &View<'_>) {
        for place in 0..self.lanes.len() {
            let queues: &[Queue] = match self.lanes[place].work {
                _ if self.lanes[place].running.is_some() => continue,
                Some(work) => &[
                    Queue::Reads(work),
                    Queue::Usual(work),
                    Queue::Contended(work),
                ],
                None => &[Queue::Long],
            };
            let free = queues.iter().filter(|queue| self.may_begin(**queue, view));
            let firsts = free.filter_map(|queue| Some((self.first_of(*queue)?.0, *queue)));
            if let Some((_, queue)) = firsts.min() {
                let (job, running) = self.form_job(queue, view);
                self.lanes[place].executor.begin(job);
                self.lanes[place].running = Some(running);
            }
        }
    }

    /// Whether a job of a queue may begin, as far as its transactions under way are concerned.
    fn may_begin(&self, queue: Queue, view: &View<'_>) -> bool {
        // Undeclared keys cannot be compared, and two jobs would both take the remaining room.
        let may_overlap = view.now >= self.whole_until && view.room.is_none();
        !self.under_way.contains(queue)
            || (may_overlap && self.under_way.has_room(queue) && self.next_of(queue).is_some())
    }

    /// Returns the oldest task of a queue and its client, unless it has to wait for a transaction.
    fn next_of(&self, queue: Queue) -> Option<(u64, Origin)> {
        self.first_of(queue).filter(|(_, origin)| {
            let task = &self.clients[origin].tasks[0];
            !self.under_way.blocks(queue, &task.routine)
        })
    }

    fn form_job(&mut self, queue: Queue, view: &View<'_>) -> (Job, Running) {
        let calls_max = if queue == Queue::Long { 1 } else { CALLS_MAX };
        let mut calls = Vec::new();
        let mut claims = Vec::new();
        let mut deadline = view.now;
        while calls.len() < calls_max
            && let Some((number, origin)) = self.next_of(queue)
        {
            self.ready.remove(&(queue, number));
            let before = calls.len();
            self.renew_watched(origin, calls_max - before, view);
            // A follower would lose again. Only the first task has to run here; the leader may take
            // the others.
            let is_losing = matches!(queue, Queue::Contended(_)) && !view.leads();
            let calls_max = if is_losing { before + 1 } else { calls_max };
            let under_way = core::mem::take(&mut self.under_way);
            let claim = self.claim(origin, Stage::Running, |task| {
                let fits = queue.takes(task.queue())
                    && task.confirmation().is_none()
                    && calls.len() < calls_max
                    && !under_way.blocks(queue, &task.routine);
                if fits {
                    calls.push(call(origin, task));
                    deadline = task.deadline;
                }
                fits
            });
            self.under_way = under_way;
            claims.push((claim, calls.len() - before));
        }
        let limits = if queue == Queue::Long {
            let left = deadline - (view.now + self.part_of_timeout(50));
            let time = self.long_time().min(left);
            TimeLimits {
                processor: time,
                elapsed: time,
            }
        } else {
            SHORT
        };
        let is_whole = queue == Queue::Long || view.now < self.whole_until;
        let job = Job {
            base: base(&calls, is_whole, view),
            clock: view.clock,
            // Without a key that expires, nobody may measure the time.
            is_clock_trusted: view.is_up_to_date && view.store.expiring() > 0,
            room: view.room,
            calls,
            limits,
            time: self.fixed_job_time.unwrap_or_else(|| self.job_time(queue)),
        };
        let running = Running {
            queue,
            claims,
            began: view.now,
            age: view.age,
            limits,
        };
        (job, running)
    }

    /// Returns the time after which no further routine of a job begins, so that the first ones get
    /// their replies. The others would wait for a commit, so the job may take as long as that.
    fn job_time(&self, queue: Queue) -> Span {
        match queue {
            Queue::Usual(_) => self.commit_time.clamp(JOB_TIME_MIN, JOB_TIME_MAX),
            // Reads need no commit, and all other writes wait for contended routines.
            Queue::Reads(_) | Queue::Contended(_) | Queue::Long => JOB_TIME_MIN,
        }
    }

    /// Renews the versions that the first tasks of a client watch, which a job only compares.
    fn renew_watched(&mut self, origin: Origin, tasks_max: usize, view: &View<'_>) {
        let Some(client) = self.clients.get_mut(&origin) else {
            return;
        };
        for task in client.tasks.iter_mut().take(tasks_max) {
            if matches!(&*task.routine, Routine::Batch(batch) if !batch.watched.0.is_empty())
                && let Routine::Batch(batch) = Arc::make_mut(&mut task.routine)
            {
                view.store.renew(&mut batch.watched.0);
            }
        }
    }
}

fn call(origin: Origin, task: &Task) -> Call {
    Call {
        routine: Arc::clone(&task.routine),
        rights: Rights {
            is_fresh: task.is_fresh,
            may_write: task.reads.is_none(),
        },
        reply_bytes_max: match origin {
            Origin::Connection(_) => usize::MAX,
            Origin::Peer(_) if task.is_long => LONG_REPLY_BYTES_MAX,
            Origin::Peer(_) => FORWARDED_BYTES_MAX,
        },
    }
}

/// Returns the state for a job: the declared keys, or a frozen copy of the store.
fn base(calls: &[Call], is_whole: bool, view: &View<'_>) -> Box<dyn Base + Send> {
    let mut keys = Vec::new();
    let are_few = !is_whole
        && calls.iter().all(|call| {
            declare_keys(&call.routine, &mut keys);
            keys.len() <= EXCERPT_MAX.0
        });
    if !are_few || keys.iter().map(|key| key.len()).sum::<usize>() > EXCERPT_MAX.1 {
        return Box::new(view.store.frozen());
    }
    let keys = keys
        .into_iter()
        .map(|key| (key.clone(), view.store.key_state(key, view.clock)));
    Box::new(Excerpt {
        keys: keys.collect(),
        agreed: view.store.agreed(),
    })
}
