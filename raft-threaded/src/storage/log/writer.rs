//! The thread that owns the log. It processes all queued jobs together, then syncs once.
//!
//! Read first: [`LogLane`], which decides what to do on a full disk.
//!
//! Invariant: nothing is written after a failure.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use raft_core::groups::ReplicaId;
use raft_core::wal::{
    Disk, DiskError, LaneEvent, LogLane, LogTask, SharedEvent, SharedSpace, SharedTask, Wal,
};
use raft_core::{Input, LogReadOutcome, ReadLog, ReadTicket, Span, Time};
use tracing::{error, info, warn};

use crate::base::channel;
use crate::base::clock;
use crate::base::inbox::Outlet;
use crate::storage::disk::file::is_shortage;
use crate::storage::log::read_ahead::ReadAhead;
use crate::types::log_stats::{LogStats, SyncTimes};

/// Jobs for the log thread.
#[derive(Debug)]
pub(crate) enum LogJob {
    /// Change the log, in order.
    Write(LogTask),
    /// Read entries.
    Read(ReadLog),
    /// Tasks for the shared log of a host.
    Shared(Vec<(ReplicaId, SharedTask)>),
    /// Close the log and end the thread.
    Close,
}

/// Events from the log thread.
#[derive(Debug)]
pub(crate) enum LogEvent {
    /// A result of the log of a server, and its counters afterwards.
    Lane(LaneEvent, LogStats),
    /// The result of a read.
    Read(ReadTicket, LogReadOutcome),
    /// Results of the shared log of a host.
    Shared(Box<SharedResults>),
    /// The log failed permanently.
    Failed(DiskError),
}

/// The events of a shared log, and its counters afterwards.
#[derive(Debug)]
pub(crate) struct SharedResults {
    pub(crate) events: Vec<SharedEvent>,
    pub(crate) stats: LogStats,
    pub(crate) space: SharedSpace,
}

/// Pause before an operation of the disk is retried.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long operations are retried after errors other than a full disk or a shortage of descriptors.
pub(crate) const RETRY_TIMEOUT: Span = Span::from_millis(10_000);
/// Number of record bytes after which the next segment is prepared even if the log is busy.
const PREPARE_AFTER_BYTES: u64 = 256 << 10;

/// Idle time after which the log writes an idle marker. Under load, the next write would immediately overwrite it.
/// Right after the thread prepared the next segment it writes the marker without this delay, at most once for each
/// segment.
pub(super) const QUIET: Duration = Duration::from_millis(10);

/// Returns the queue of a log thread. The driving thread never waits for it: the node, or the budgets of a host, limit the jobs.
///
/// A receiver of crossbeam would spin and yield before each sleep, although no job follows a sync that soon.
pub(crate) fn queue() -> (Sender<LogJob>, Receiver<LogJob>) {
    channel()
}

/// Runs until the log is closed, all senders are gone, or the disk fails.
pub(crate) fn run<D: Disk>(mut thread: LogWork<D>, jobs: &Receiver<LogJob>) {
    loop {
        let (closing, quiet) = match thread.collect(jobs) {
            Ok(closing) => (closing, false),
            // All senders are gone without closing the log: still write the queued jobs.
            Err(RecvTimeoutError::Disconnected) => (true, false),
            Err(RecvTimeoutError::Timeout) => (false, true),
        };
        if !thread.work() {
            return;
        }
        if quiet {
            thread.rest();
        } else {
            // Read ahead for a sequential reader.
            thread.ahead.look(thread.lane.wal_mut());
        }
        if closing {
            thread.close();
            return;
        }
    }
}

/// Returns whether to try again after an error that left the log intact. `failing` is the time of the first one in a row.
pub(crate) fn may_retry(failing: &mut Option<Time>, failure: &DiskError) -> bool {
    may_retry_at(clock::now(), failing, failure)
}

fn may_retry_at(now: Time, failing: &mut Option<Time>, failure: &DiskError) -> bool {
    let since = *failing.get_or_insert_with(|| {
        warn!(%failure, "an operation of the log failed; the log is intact, trying again");
        now
    });
    if is_shortage(failure) {
        // It passes by itself, however long it lasts. A halt would outlast it.
        *failing = Some(now);
        return true;
    }
    now < since + RETRY_TIMEOUT
}

/// The log and its queued jobs.
pub(crate) struct LogWork<D: Disk> {
    lane: LogLane<D>,
    events: Outlet<LogEvent>,
    /// The results of the lane that are not sent yet.
    results: Vec<LaneEvent>,
    /// Disconnected when all snapshot threads have ended.
    snapshots: channel::Receiver<Infallible>,
    reads: VecDeque<ReadLog>,
    ahead: ReadAhead,
    sync_times: SyncTimes,
    /// The time since when reads or writes have failed, although the log is intact.
    failing: Option<Time>,
    /// Whether the log ends with an idle marker.
    rests: bool,
    /// The bytes of all records at the last step of preparing the next segment.
    prepared_at: u64,
    /// The latest line about space, so that none is repeated.
    logged: Space,
}

/// The space for commands, as far as operators were told.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Space {
    Enough,
    RunningOut,
    None,
}

impl<D: Disk> LogWork<D> {
    pub(crate) fn new(
        wal: Wal<D>,
        events: Outlet<LogEvent>,
        snapshots: channel::Receiver<Infallible>,
    ) -> Self {
        Self {
            lane: LogLane::new(wal),
            events,
            results: Vec::new(),
            snapshots,
            reads: VecDeque::new(),
            ahead: ReadAhead::default(),
            sync_times: SyncTimes::default(),
            failing: None,
            rests: false,
            prepared_at: 0,
            logged: Space::Enough,
        }
    }

    /// Waits for a job, then takes all others that are queued. Returns true if one of them closes the log.
    fn collect(&mut self, jobs: &Receiver<LogJob>) -> Result<bool, RecvTimeoutError> {
        let first = if self.lane.is_delayed() || self.failing.is_some() {
            jobs.recv_timeout(RETRY_PAUSE)?
        } else if !self.lane.is_prepared() {
            // The next segment has to be prepared while the log is idle, so do not wait.
            jobs.recv_timeout(Duration::ZERO)?
        } else if !self.rests {
            jobs.recv_timeout(QUIET)?
        } else {
            jobs.recv().map_err(|_| RecvTimeoutError::Disconnected)?
        };
        let mut closing = self.take(first);
        while let Ok(job) = jobs.try_recv() {
            closing |= self.take(job);
        }
        Ok(closing)
    }

    /// Queues a job. Returns true if it closes the log.
    pub(crate) fn take(&mut self, job: LogJob) -> bool {
        match job {
            LogJob::Write(task) => {
                self.ahead.follow(&task);
                if matches!(task, LogTask::Wipe(_)) {
                    // Wait for the snapshot threads: a file that they create after the wipe would remain.
                    while self.snapshots.recv().is_ok() {}
                }
                self.lane.push(task);
            }
            LogJob::Read(read) => self.reads.push_back(read),
            LogJob::Shared(_) => unreachable!("a host has a shared log"),
            LogJob::Close => return true,
        }
        false
    }

    /// Returns whether any jobs are pending.
    pub(super) fn is_asked(&self) -> bool {
        // Each attempt on a full disk reports an event, after which the main loop asks again.
        let waits_for_space = self.lane.is_full() && !self.lane.has_work();
        !(self.lane.is_idle() || waits_for_space) || !self.reads.is_empty()
    }

    /// Processes all queued jobs. Returns false if the log failed.
    pub(crate) fn work(&mut self) -> bool {
        let Err(failure) = self.write().and_then(|()| self.answer_reads()) else {
            self.failing = None;
            return true;
        };
        if !self.lane.wal().has_failed() && may_retry(&mut self.failing, &failure) {
            return true;
        }
        self.events.send(LogEvent::Failed(failure));
        false
    }

    /// Closes the log cleanly.
    pub(crate) fn close(self) {
        if let Err(failure) = self.lane.into_wal().close() {
            warn!(%failure, "the log was not closed cleanly; the next start recovers what is on the disk");
        }
    }

    /// Writes and syncs the tasks that have space. Prepares the next segment step by step, while the log is idle or when that
    /// becomes urgent.
    fn write(&mut self) -> Result<(), DiskError> {
        let is_quiet = !self.lane.has_work();
        if !self.lane.is_idle() {
            // Entries that were read in advance while a task waited may be replaced by it.
            if self.lane.is_full() {
                self.ahead.forget();
            }
            self.sync()?;
            while self.lane.has_work() {
                self.sync()?;
            }
        }
        let written = self.lane.wal().stats().bytes;
        if is_quiet || written - self.prepared_at > PREPARE_AFTER_BYTES {
            self.prepared_at = written;
            let was_failing = self.lane.maintenance_error().is_some();
            let maintained = self.lane.maintain(&mut self.results);
            if !was_failing && let Some(failure) = self.lane.maintenance_error() {
                warn!(%failure, "cannot prepare the next segment of the log; trying again");
            }
            self.report();
            maintained?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        let before = self.lane.wal().stats();
        let begun = clock::now();
        let synced = self.lane.sync(&mut self.results);
        let after = self.lane.wal().stats();
        if after.syncs != before.syncs {
            self.sync_times.add(begun, clock::now());
        }
        // Each record overwrites the idle marker.
        self.rests &= after == before;
        self.report();
        synced
    }

    /// Passes on the results of the lane.
    fn report(&mut self) {
        let stats = LogStats {
            wal: self.lane.wal().stats(),
            sync_times: self.sync_times,
        };
        for event in self.results.drain(..) {
            log_event(&mut self.logged, &event);
            self.events.send(LogEvent::Lane(event, stats));
        }
    }

    /// Writes the idle marker after a quiet period. With it, recovery detects damage to the last records instead of
    /// taking them for a torn tail. If this fails, the next write will fail as well and report the error.
    fn rest(&mut self) {
        self.ahead.forget();
        let is_preparing = !self.lane.is_prepared() && !self.lane.is_delayed();
        if self.rests || is_preparing || self.lane.is_syncing() {
            return;
        }
        self.rests = true;
        if let Err(failure) = self.lane.wal_mut().rest() {
            warn!(%failure, "cannot write the idle marker of the log");
        }
    }

    /// Answers reads in order. A read that failed stays queued and is retried.
    fn answer_reads(&mut self) -> Result<(), DiskError> {
        while let Some(read) = self.reads.front() {
            let outcome = self.ahead.read(read, self.lane.wal_mut())?;
            match &outcome {
                LogReadOutcome::Entries(_) => {}
                LogReadOutcome::Damaged => {
                    let file = self.lane.wal().file_of(read.from).unwrap_or_default();
                    error!(file, index = read.from.0, "the log is damaged");
                }
                LogReadOutcome::Compacted => {
                    if let Some(file) = self.lane.wal().file_of(read.from) {
                        let index = read.from.0;
                        warn!(
                            file,
                            index, "an old part of the log is damaged; peers receive a snapshot"
                        );
                    }
                }
            }
            self.events.send(LogEvent::Read(read.ticket, outcome));
            self.reads.pop_front();
        }
        Ok(())
    }
}

/// Tells operators of a result of the lane.
fn log_event(logged: &mut Space, event: &LaneEvent) {
    match (event, *logged) {
        (LaneEvent::Input(Input::Wiped { store }), _) => {
            info!(%store, "the store was emptied and has a new id");
        }
        (LaneEvent::RunningOut, Space::Enough) => {
            *logged = Space::RunningOut;
            info!("no disk space for another segment of the log and the next snapshot");
        }
        (LaneEvent::Full(needed_bytes), Space::Enough | Space::RunningOut) => {
            *logged = Space::None;
            warn!(
                needed_bytes,
                "the disk of this node is full; rejecting writes until there is space"
            );
        }
        (LaneEvent::Available, before) => {
            *logged = Space::Enough;
            if before == Space::None {
                info!("the disk has space again; accepting writes");
            }
        }
        _ => {}
    }
}

#[cfg(test)]
#[path = "writer_tests.rs"]
mod tests;
