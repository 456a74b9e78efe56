//! The owner of an engine's log, in files or in a database.
//!
//! Invariant: jobs and results have consecutive numbers, so a driver that reorders or loses one
//! stops at the next, before the log is harmed.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::any::Any;
use core::fmt;

use crate::action::ReadLog;
use crate::event::Input;
use crate::primitives::{Index, StorageId, Time};
use crate::wal::{DiskError, LaneEvent, LogTask, WalStats};

/// The log of an [`Engine`](crate::engine::Engine). It syncs many writes at once, answers reads,
/// waits for space, and repeats operations whose failure has lost nothing.
///
/// Its steps block on the storage, so give it a thread of its own.
pub struct LogWorker {
    log: Box<dyn Log>,
    jobs: Sequence,
    results: Sequence,
    /// Verdicts and records of the formation, until the next step.
    records: VecDeque<LogWork>,
    eraser: Option<Eraser>,
    /// Memory for the events of a step.
    events: Vec<LaneEvent>,
}

/// Work for a [`LogWorker`].
#[derive(Debug)]
pub struct LogJob {
    /// `None` for the work of a simulated host, which has no engine.
    number: Option<u64>,
    /// The work.
    #[doc(hidden)]
    pub work: LogWork,
}

/// A result of a [`LogWorker`], for [`Engine::complete`](crate::engine::Engine::complete).
#[derive(Debug)]
pub struct LogDone {
    pub(in crate::engine) number: u64,
    /// The result.
    #[doc(hidden)]
    pub result: LogResult,
}

/// The contents of a [`LogJob`].
#[derive(Debug)]
pub enum LogWork {
    /// Write or compact.
    Change(LogTask),
    /// Read entries.
    Read(ReadLog),
    /// Empty the store, and give it this id.
    Wipe(StorageId, Eraser),
    /// Store whether the state of this store is wrong.
    Verdict(StorageId, Option<Index>),
    /// Store the record of the formation.
    Formation(Vec<u8>),
}

/// The contents of a [`LogDone`].
#[derive(Debug)]
pub enum LogResult {
    /// An event of the log.
    Lane(LaneEvent),
    /// The result of storing a verdict.
    Verdict(Result<(), DiskError>),
    /// The result of storing the record of the formation.
    Formation(Result<(), DiskError>),
}

/// Removes all snapshots. It owns their store, so no job can write one after the wipe.
pub struct Eraser(pub(in crate::engine) Box<dyn FnOnce() -> Result<(), DiskError> + Send>);

/// The number of the next job or result. Each start begins at a random one.
pub(in crate::engine) struct Sequence(pub(in crate::engine) u64);

/// A log with the duties of its driver. The methods are those of [`LogWorker`].
pub(in crate::engine) trait Log: Any + Send {
    fn push(&mut self, task: LogTask);
    fn read(&mut self, read: ReadLog);
    fn store_verdict(&mut self, store: StorageId, verdict: Option<Index>) -> Result<(), DiskError>;
    fn store_formation(&mut self, record: Vec<u8>) -> Result<(), DiskError>;
    fn step(&mut self, now: Time, events: &mut Vec<LaneEvent>) -> bool;
    fn next_deadline(&self) -> Option<Time>;
    fn is_idle(&self) -> bool;
    fn stats(&self) -> WalStats;
    fn close(self: Box<Self>) -> Result<(), DiskError>;
}

impl LogWorker {
    pub(in crate::engine) fn new(log: Box<dyn Log>, start: u64) -> Self {
        Self {
            log,
            jobs: Sequence(start),
            results: Sequence(start),
            records: VecDeque::new(),
            eraser: None,
            events: Vec::new(),
        }
    }

    /// Queues a job. Push all that have arrived before the next step, so that they share one sync.
    ///
    /// # Panics
    ///
    /// If it is not the next job of its engine.
    pub fn push(&mut self, job: LogJob) {
        if let Some(number) = job.number {
            self.jobs.expect(number, "job for the log");
        }
        match job.work {
            LogWork::Change(task) => self.log.push(task),
            LogWork::Read(read) => self.log.read(read),
            LogWork::Wipe(store, eraser) => {
                self.eraser = Some(eraser);
                self.log.push(LogTask::Wipe(store));
            }
            LogWork::Verdict(..) | LogWork::Formation(_) => self.records.push_back(job.work),
        }
    }

    /// Returns the time of the next [step](Self::step), which may have passed. Returns `None` if
    /// only a new job can cause one.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        if self.records.is_empty() {
            self.log.next_deadline()
        } else {
            Some(Time(0))
        }
    }

    /// Does one sync, one read or one short step of maintenance, if any is due. Pass the results
    /// to the engine, in their order.
    ///
    /// Returns whether to call it again before waiting for a job or the deadline.
    pub fn step(&mut self, now: Time, results: &mut Vec<LogDone>) -> bool {
        self.store_records(results);
        let has_more = self.log.step(now, &mut self.events);
        for mut event in self.events.drain(..) {
            if matches!(event, LaneEvent::Input(Input::Wiped { .. }))
                && let Some(Eraser(erase)) = self.eraser.take()
                && let Err(error) = erase()
            {
                event = LaneEvent::Failed(error);
            }
            results.push(self.results.of(LogResult::Lane(event)));
        }
        has_more
    }

    /// Closes the log cleanly. Entries that wait are dropped; the node has promised none of them.
    ///
    /// # Errors
    ///
    /// The error of the storage. The next start still recovers all that was reported as durable.
    pub fn close(mut self) -> Result<(), DiskError> {
        // Without its verdict, a wrong state would serve after the next start.
        let mut stored = Ok(());
        for record in self.records {
            match record {
                LogWork::Verdict(store, verdict) => stored = self.log.store_verdict(store, verdict),
                // Nothing relies on a record of the formation before it is reported.
                LogWork::Formation(bytes) => drop(self.log.store_formation(bytes)),
                LogWork::Change(_) | LogWork::Read(_) | LogWork::Wipe(..) => {}
            }
        }
        self.log.close().and(stored)
    }

    /// Returns whether no work waits, and the disk has space.
    #[doc(hidden)]
    pub fn is_idle(&self) -> bool {
        self.records.is_empty() && self.log.is_idle()
    }

    /// Returns the counters of a log in files.
    #[doc(hidden)]
    pub fn stats(&self) -> WalStats {
        self.log.stats()
    }

    pub(super) fn log_mut(&mut self) -> &mut dyn Any {
        &mut *self.log
    }

    fn store_records(&mut self, results: &mut Vec<LogDone>) {
        while let Some(record) = self.records.pop_front() {
            let result = match record {
                LogWork::Verdict(store, verdict) => {
                    LogResult::Verdict(self.log.store_verdict(store, verdict))
                }
                LogWork::Formation(bytes) => LogResult::Formation(self.log.store_formation(bytes)),
                LogWork::Change(_) | LogWork::Read(_) | LogWork::Wipe(..) => {
                    unreachable!("the log has the other work")
                }
            };
            results.push(self.results.of(result));
        }
    }
}

impl LogJob {
    #[inline]
    pub(in crate::engine) const fn new(jobs: &mut Sequence, work: LogWork) -> Self {
        let number = Some(jobs.take());
        Self { number, work }
    }

    /// Returns a job for [`LogWorker::of_files`].
    #[doc(hidden)]
    pub const fn unnumbered(work: LogWork) -> Self {
        Self { number: None, work }
    }
}

impl From<LogTask> for LogWork {
    #[inline]
    fn from(task: LogTask) -> Self {
        Self::Change(task)
    }
}

impl Sequence {
    #[inline]
    const fn take(&mut self) -> u64 {
        let number = self.0;
        self.0 = number.wrapping_add(1);
        number
    }

    const fn of(&mut self, result: LogResult) -> LogDone {
        let number = self.take();
        LogDone { number, result }
    }

    #[inline]
    pub(in crate::engine) fn expect(&mut self, found: u64, what: &str) {
        let expected = self.take();
        assert!(
            found == expected,
            "expected the next {what}, found another one: it was reordered, an earlier one was \
             lost, or it belongs to another start \
             (`engine.md`, duty 3: Step the log worker, and keep the order)"
        );
    }
}

impl fmt::Debug for LogWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogWorker")
            .field("next_deadline", &self.next_deadline())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Eraser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Eraser")
    }
}
