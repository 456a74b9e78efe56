//! Jobs on snapshots, and the results of all work.
//!
//! A job borrows the store of snapshots, so the next one exists only once it has returned. A driver
//! therefore cannot run jobs in a wrong order. Files have a second lane for reads, which a long
//! snapshot then does not delay.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;

use super::Engine;
use super::options::EngineOptions;
use super::output::{Notice, Output};
use super::storage::Snapshots;
use super::storage::worker::{Eraser, LogDone};
use crate::event::Input;
use crate::primitives::{EntryId, Span, Time};
use crate::replica::{Done, Replica, SnapshotDone, SnapshotJob, StateMachine};
use crate::wal::{DiskError, SnapshotError};

/// Work on snapshots, which blocks on the storage and runs the code of images.
pub struct Job<S: StateMachine>(Box<(SnapshotJob<S::Image>, Loan<S>)>);

/// The result of work that an [`Engine`] has handed out, for [`Engine::complete`].
#[must_use = "the engine waits for it"]
pub struct Completion<S: StateMachine>(pub(super) Finished<S>);

pub(super) enum Finished<S: StateMachine> {
    Log(LogDone),
    Job(Box<JobDone<S>>),
    Call(Done<S>),
}

pub(super) struct JobDone<S: StateMachine> {
    /// The error is that of a database, whose contents are unknown afterwards.
    result: Result<SnapshotDone<S::Image>, DiskError>,
    loan: Loan<S>,
}

/// A handle of the store, and the place to which it returns.
struct Loan<S: StateMachine> {
    store: Box<dyn Snapshots<S::Image>>,
    /// Tells the engines of different starts apart.
    start: u64,
    is_reader: bool,
}

impl<S: StateMachine> Job<S> {
    /// Does the work. That takes as long as writing or reading the whole state.
    pub fn run(self) -> Completion<S> {
        let (work, mut loan) = *self.0;
        let result = loan.store.run(work);
        Completion(Finished::Job(Box::new(JobDone { result, loan })))
    }

    /// Returns the work.
    #[doc(hidden)]
    pub fn work(&self) -> &SnapshotJob<S::Image> {
        &self.0.0
    }

    /// Returns the work, so that a server can spare the snapshots that backups read.
    #[doc(hidden)]
    pub fn work_mut(&mut self) -> &mut SnapshotJob<S::Image> {
        &mut self.0.0
    }

    /// Ends the job with a result that a simulator has made up.
    #[doc(hidden)]
    pub fn end_with(self, done: SnapshotDone<S::Image>) -> Completion<S> {
        let result = Ok(done);
        let loan = self.0.1;
        Completion(Finished::Job(Box::new(JobDone { result, loan })))
    }
}

impl<S: StateMachine> Completion<S> {
    /// Returns the result of a job.
    #[doc(hidden)]
    pub fn of_snapshots(&self) -> Option<&SnapshotDone<S::Image>> {
        match &self.0 {
            Finished::Job(done) => done.result.as_ref().ok(),
            Finished::Log(_) | Finished::Call(_) => None,
        }
    }
}

impl<S: StateMachine> From<LogDone> for Completion<S> {
    fn from(done: LogDone) -> Self {
        Self(Finished::Log(done))
    }
}

impl<S: StateMachine> From<Done<S>> for Completion<S> {
    fn from(done: Done<S>) -> Self {
        Self(Finished::Call(done))
    }
}

impl<S: StateMachine> fmt::Debug for Job<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.work().fmt(f)
    }
}

impl<S: StateMachine> fmt::Debug for Completion<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Completion").finish_non_exhaustive()
    }
}

/// Jobs that run one after the other.
struct Lane<S: StateMachine> {
    /// `None` while a job has it.
    loan: Option<Loan<S>>,
    waiting: VecDeque<SnapshotJob<S::Image>>,
}

impl<S: StateMachine> Lane<S> {
    const fn new(store: Box<dyn Snapshots<S::Image>>, start: u64, is_reader: bool) -> Self {
        Self {
            loan: Some(Loan {
                store,
                start,
                is_reader,
            }),
            waiting: VecDeque::new(),
        }
    }

    #[inline]
    fn lend(&mut self, outputs: &mut Vec<Output<S>>) {
        if !self.waiting.is_empty()
            && let Some(loan) = self.loan.take()
            && let Some(work) = self.waiting.pop_front()
        {
            outputs.push(Output::Job(Job(Box::new((work, loan)))));
        }
    }
}

pub(super) struct Lanes<S: StateMachine> {
    start: u64,
    writer: Lane<S>,
    reader: Option<Lane<S>>,
    /// Whether the store is to be wiped, so that no further job begins.
    is_closed: bool,
    check_interval: Span,
    /// When to look for the latest snapshot; `None` during a check, and without checks.
    check_at: Option<Time>,
    /// The last snapshot that was reported as missing.
    missing: Option<EntryId>,
}

impl<S: StateMachine> Lanes<S> {
    pub(super) fn new(
        now: Time,
        start: u64,
        store: Box<dyn Snapshots<S::Image>>,
        options: &EngineOptions,
    ) -> Self {
        let reader = store.reader();
        let check_interval = options.snapshot_check_interval;
        // A database would have to read the whole value, and loses no single row.
        let has_checks = reader.is_some() && check_interval > Span(0);
        Self {
            start,
            writer: Lane::new(store, start, false),
            reader: reader.map(|reader| Lane::new(reader, start, true)),
            is_closed: false,
            check_interval,
            check_at: has_checks.then_some(now),
            missing: None,
        }
    }

    pub(super) fn push(&mut self, job: SnapshotJob<S::Image>) {
        self.lane(job.only_reads()).waiting.push_back(job);
    }

    /// Hands out the next job of each lane that has none running.
    #[inline]
    pub(super) fn lend(&mut self, outputs: &mut Vec<Output<S>>) {
        if self.is_closed {
            return;
        }
        self.writer.lend(outputs);
        if let Some(reader) = &mut self.reader {
            reader.lend(outputs);
        }
    }

    pub(super) const fn close(&mut self) {
        self.is_closed = true;
        self.check_at = None;
    }

    /// Gives the store up for a wipe, once no job writes to it.
    pub(super) fn take_eraser(&mut self) -> Option<Eraser> {
        let mut store = self.writer.loan.take()?.store;
        Some(Eraser(Box::new(move || store.erase())))
    }

    #[inline]
    pub(super) const fn next_check(&self) -> Option<Time> {
        self.check_at
    }

    pub(super) fn check_if_due(&mut self, now: Time, replica: &Replica<S>) {
        if self.check_at.take_if(|due| *due <= now).is_some() {
            match replica.status().snapshot {
                Some(id) => self.push(SnapshotJob::Check(id)),
                None => self.check_at = Some(now + self.check_interval),
            }
        }
    }

    const fn lane(&mut self, only_reads: bool) -> &mut Lane<S> {
        match &mut self.reader {
            Some(reader) if only_reads => reader,
            Some(_) | None => &mut self.writer,
        }
    }
}

impl<S: StateMachine> Engine<S> {
    pub(super) fn on_job_done(&mut self, JobDone { result, loan }: JobDone<S>) {
        assert!(
            loan.start == self.lanes.start,
            "expected the result of a job of this engine, found one of another start \
             (`engine.md`, duty 4: Run each job, and return its result)"
        );
        let lane = self.lanes.lane(loan.is_reader);
        lane.loan = Some(loan);
        // The driver may have aborted the job for the wipe.
        if self.lanes.is_closed {
            return;
        }
        match result {
            Ok(done) => {
                if let Some(error) = self.error_to_report(&done) {
                    self.pending.push(Notice::Snapshot(error.clone()).into());
                }
                if let SnapshotDone::Checked(..) = done {
                    self.lanes.check_at = Some(self.now + self.lanes.check_interval);
                }
                self.replica.complete(self.now, done);
            }
            Err(error) => {
                self.pending.push(Notice::StorageFailed(error).into());
                self.tell(Input::StorageFailed);
            }
        }
    }

    /// Returns the error in a result, unless it is harmless or was reported before.
    fn error_to_report<'a>(
        &mut self,
        done: &'a SnapshotDone<S::Image>,
    ) -> Option<&'a SnapshotError> {
        let error = done.error()?;
        let is_missing = matches!(error, SnapshotError::Missing { .. });
        let is_news = if let SnapshotDone::Checked(id, _) = done {
            let is_latest = self.replica.status().snapshot == Some(*id);
            is_missing && is_latest && self.lanes.missing.replace(*id) != Some(*id)
        } else if let SnapshotDone::Read(..) = done {
            // Usually, a later snapshot has replaced a missing one.
            !is_missing
        } else {
            // Chunks that were in flight when an earlier one failed will fail, too.
            !matches!(error, SnapshotError::NotReceiving { .. })
        };
        is_news.then_some(error)
    }
}
