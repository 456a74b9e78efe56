//! The thread that owns the log of a replica. It runs the [`LogWorker`] of production.
//!
//! The worker has a clock of its own, which jumps to its next deadline at each step. So a step in a
//! scenario or a schedule always makes progress, and the work of an idle log takes no time.
//!
//! Invariant: it syncs its writes before it starts new ones, and the power can fail in between.

use std::mem::take;

use raft_core::Time;
use raft_core::engine::{LogDone, LogJob, LogResult, LogWork, LogWorker};
use raft_core::wal::{LaneEvent, WalWorker};

use crate::disk::{MemoryDisk, SEGMENT_SUFFIX};

#[derive(Default)]
pub(crate) struct LogThread {
    /// `None` if the replica uses the log of its host.
    worker: Option<LogWorker>,
    now: Time,
    /// Jobs that arrived during a sync, and that the worker does not know yet.
    waiting: Vec<LogJob>,
    /// The results since the last step.
    results: Vec<LogReport>,
    /// Whether the worker has taken writes since its last step.
    is_writing: bool,
    has_reads: bool,
    /// Whether writes, or the next segment, wait for the disk.
    is_delayed: bool,
    is_full: bool,
    has_failed: bool,
}

/// A result of the log.
pub(super) struct LogReport {
    pub(super) done: LogDone,
    /// Whether the writes so far are really durable. A lying disk may still have them in a cache.
    pub(super) is_real: bool,
}

fn files(worker: &mut LogWorker) -> &mut WalWorker<MemoryDisk> {
    worker.files().expect("a simulated log has files")
}

impl LogThread {
    /// Starts it, and lets it prepare the reserve and the next segment.
    pub(super) fn new(worker: LogWorker, disk: &MemoryDisk) -> Self {
        let mut thread = Self {
            worker: Some(worker),
            ..Self::default()
        };
        thread.work(disk);
        // The first step reports the failure.
        thread.is_writing = take(&mut thread.has_failed);
        thread
    }

    /// Whether it has work in progress.
    pub(crate) const fn is_busy(&self) -> bool {
        !self.has_failed && (self.is_writing || self.has_reads || self.is_delayed)
    }

    /// Whether a sync is in progress.
    pub(crate) const fn is_syncing(&self) -> bool {
        self.is_writing
    }

    /// Whether its only work is to try again after a pause.
    pub(super) const fn only_waits(&self) -> bool {
        !self.is_writing && !self.has_reads
    }

    /// Whether it accepts new work.
    pub(crate) const fn is_sound(&self) -> bool {
        !self.has_failed && !self.is_full
    }

    /// Whether all of its work is durable.
    pub(crate) const fn is_done(&self) -> bool {
        self.is_sound() && !self.is_writing
    }

    pub(super) fn push(&mut self, job: LogJob) {
        self.waiting.push(job);
        self.begin();
    }

    /// Completes the sync in progress, answers reads, does background work, and writes the waiting jobs.
    pub(super) fn step(&mut self, disk: &MemoryDisk) -> Vec<LogReport> {
        self.is_writing = false;
        self.work(disk);
        self.begin();
        let results = take(&mut self.results);
        self.has_failed |= results.iter().any(is_failure);
        results
    }

    /// Passes the waiting jobs on and writes them, unless a sync is in progress.
    fn begin(&mut self) {
        let is_free = !self.has_failed && !self.is_writing;
        let Some(worker) = self.worker.as_mut().filter(|_| is_free) else {
            return;
        };
        for job in self.waiting.drain(..) {
            match job.work {
                LogWork::Read(_) => self.has_reads = true,
                LogWork::Verdict(..) | LogWork::Formation(_) => self.is_writing = true,
                LogWork::Change(_) | LogWork::Wipe(..) => {}
            }
            worker.push(job);
        }
        let files = files(worker);
        if files.lane().has_work() {
            files.write();
            self.is_full = files.lane().is_full();
            self.is_writing |= files.lane().has_work() || self.is_full || files.wal().has_failed();
        }
    }

    /// Runs rounds of the worker, until another one would need time.
    fn work(&mut self, disk: &MemoryDisk) {
        let Some(worker) = &mut self.worker else {
            return;
        };
        let mut done = Vec::new();
        while let Some(due) = worker.next_deadline() {
            self.now = self.now.max(due);
            worker.step(self.now, &mut done);
            if !done.is_empty() {
                let is_real = disk.is_durable(SEGMENT_SUFFIX);
                let reports = done.drain(..).map(|done| LogReport { done, is_real });
                self.results.extend(reports);
            }
            let files = files(worker);
            let lane = files.lane();
            let takes_time = lane.has_work() || lane.is_delayed();
            let is_asked = !self.waiting.is_empty() && lane.is_prepared();
            if files.is_between_rounds() && (takes_time || is_asked) {
                break;
            }
        }
        let files = files(worker);
        self.has_reads = files.has_reads();
        self.is_full = files.lane().is_full();
        self.is_delayed = files.lane().is_delayed() || self.is_full;
        self.has_failed |= self.results.iter().any(is_failure);
    }
}

const fn is_failure(report: &LogReport) -> bool {
    matches!(report.done.result, LogResult::Lane(LaneEvent::Failed(_)))
}
