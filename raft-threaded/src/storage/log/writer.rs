//! The thread that owns the log. It processes all queued jobs together, then syncs once.
//!
//! Invariant: writes are done in the order in which they were queued, and none after a failure.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use raft_core::groups::ReplicaId;
use raft_core::wal::{Disk, DiskError, LogTask, SharedEvent, SharedSpace, SharedTask, Wal};
use raft_core::{Boot, LogReadOutcome, PersistId, ReadLog, ReadTicket, Span, StorageId, Time};
use tracing::{error, info, warn};

use crate::base::clock;
use crate::base::inbox::Outlet;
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

/// The ids of a write, which are returned when it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteId {
    /// The store that requested the write.
    pub(crate) store: StorageId,
    /// The boot of the node that requested the write.
    pub(crate) boot: Boot,
    /// The sequence number of the write.
    pub(crate) id: PersistId,
}

/// Events from the log thread.
#[derive(Debug)]
pub(crate) enum LogEvent {
    /// All writes up to this one are durable.
    Persisted(WriteId, LogStats),
    /// The result of a read.
    Read(ReadTicket, LogReadOutcome),
    /// The store was emptied and has this new id.
    Wiped(StorageId),
    /// There is no space for another segment and the next snapshot. Writes continue until the current segment is
    /// full.
    RunningOut,
    /// The disk is full. Queued writes are kept until this many bytes are free.
    Full(u64),
    /// The disk has space again, after [`LogEvent::RunningOut`] or [`LogEvent::Full`].
    Available,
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
/// How long operations are retried after errors other than a full disk, such as too many open files.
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
            thread.ahead.look(&mut thread.wal);
        }
        if closing {
            thread.close();
            return;
        }
    }
}

/// Returns whether to try again after an error that left the log intact. `failing` is the time of the first one in a row.
pub(crate) fn may_retry(failing: &mut Option<Time>, failure: &DiskError) -> bool {
    let now = clock::now();
    let since = *failing.get_or_insert_with(|| {
        warn!(%failure, "an operation of the log failed; the log is intact, trying again");
        now
    });
    now < since + RETRY_TIMEOUT
}

/// The log and its queued jobs.
pub(crate) struct LogWork<D: Disk> {
    wal: Wal<D>,
    events: Outlet<LogEvent>,
    /// Disconnected when all snapshot threads have ended.
    snapshots: crossbeam_channel::Receiver<Infallible>,
    waiting: VecDeque<LogTask>,
    reads: VecDeque<ReadLog>,
    ahead: ReadAhead,
    unsynced: Option<WriteId>,
    sync_times: SyncTimes,
    /// If the disk is full: how much space must be free.
    needs: Option<u64>,
    /// The time since when reads or writes have failed, although the log is intact.
    failing: Option<Time>,
    /// Whether the next segment could not be prepared.
    delayed: bool,
    /// The number of segments when [`LogEvent::RunningOut`] was sent, until the next one is ready.
    told: Option<u64>,
    /// Whether the log ends with an idle marker.
    rests: bool,
    /// Whether the next segment is ready.
    prepared: bool,
    prepared_at: u64,
    /// The number of segments at the last check.
    segments: u64,
}

impl<D: Disk> LogWork<D> {
    pub(crate) fn new(
        wal: Wal<D>,
        events: Outlet<LogEvent>,
        snapshots: crossbeam_channel::Receiver<Infallible>,
    ) -> Self {
        Self {
            wal,
            events,
            snapshots,
            waiting: VecDeque::new(),
            reads: VecDeque::new(),
            ahead: ReadAhead::default(),
            unsynced: None,
            sync_times: SyncTimes::default(),
            needs: None,
            failing: None,
            delayed: false,
            told: None,
            rests: false,
            prepared: false,
            prepared_at: 0,
            segments: 0,
        }
    }

    /// Waits for a job, then takes all others that are queued. Returns true if one of them closes the log.
    fn collect(&mut self, jobs: &Receiver<LogJob>) -> Result<bool, RecvTimeoutError> {
        let is_stuck = self.needs.is_some() && !self.waiting.is_empty();
        let first = if is_stuck || self.delayed || self.failing.is_some() {
            jobs.recv_timeout(RETRY_PAUSE)?
        } else if !self.prepared {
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
            LogJob::Write(work) => self.waiting.push_back(work),
            LogJob::Read(read) => self.reads.push_back(read),
            LogJob::Shared(_) => unreachable!("a host has a shared log"),
            LogJob::Close => return true,
        }
        false
    }

    /// Returns whether any jobs are pending.
    pub(super) fn is_asked(&self) -> bool {
        !self.waiting.is_empty() || !self.reads.is_empty() || self.unsynced.is_some()
    }

    /// Processes all queued jobs. Returns false if the log failed.
    pub(crate) fn work(&mut self) -> bool {
        let Err(failure) = self.write().and_then(|()| self.answer_reads()) else {
            self.failing = None;
            return true;
        };
        if !self.wal.has_failed() && may_retry(&mut self.failing, &failure) {
            return true;
        }
        self.events.send(LogEvent::Failed(failure));
        false
    }

    /// Closes the log cleanly.
    pub(crate) fn close(self) {
        if let Err(failure) = self.wal.close() {
            warn!(%failure, "the log was not closed cleanly; the next start recovers what is on the disk");
        }
    }

    /// Writes and syncs all queued tasks. If the disk is full, they stay queued.
    fn write(&mut self) -> Result<(), DiskError> {
        let idle = self.waiting.is_empty() && self.unsynced.is_none();
        match self.try_write() {
            Ok(()) => {
                self.prepare(idle)?;
                self.note_room();
                Ok(())
            }
            Err(DiskError::Full { .. }) => {
                self.tell_needs();
                Ok(())
            }
            Err(failure) => Err(failure),
        }
    }

    /// Ends the full state once there is space for a whole segment. In a smaller one, which the log begins for votes and to free
    /// space, the node would be full again a moment after it accepted writes, or even led.
    fn note_room(&mut self) {
        if self.needs.is_none() {
            return;
        }
        if self.prepared || !self.wal.is_cramped() {
            self.needs = None;
            info!("the disk has space again; accepting writes");
            self.events.send(LogEvent::Available);
        } else if self.delayed {
            self.tell_needs();
            // An earlier request for a snapshot may have come too soon to free anything.
            self.events.send(LogEvent::RunningOut);
        }
    }

    /// Reports that the disk is full, and how much space must be free, when that changes.
    fn tell_needs(&mut self) {
        let needed_bytes = self.wal.needed_bytes().unwrap_or(0);
        if self.needs.is_none() {
            warn!(
                needed_bytes,
                "the disk of this node is full; rejecting writes until there is space"
            );
        }
        if self.needs.replace(needed_bytes) != Some(needed_bytes) {
            self.events.send(LogEvent::Full(needed_bytes));
        }
    }

    fn try_write(&mut self) -> Result<(), DiskError> {
        let mut result = Ok(());
        while let Some(task) = self.waiting.front() {
            // Each task overwrites the idle marker.
            self.rests = false;
            self.ahead.follow(task);
            if matches!(task, LogTask::Wipe(_)) {
                // Wait for the snapshot threads: a file that they create after the wipe would remain.
                while self.snapshots.recv().is_ok() {}
            }
            result = self.wal.perform(&self.waiting);
            if result.is_err() {
                break;
            }
            match self.waiting.pop_front() {
                Some(LogTask::Persist(persist)) => {
                    self.unsynced = Some(WriteId {
                        store: persist.store,
                        boot: persist.boot,
                        id: persist.id,
                    });
                }
                Some(LogTask::Wipe(store)) => {
                    info!(%store, "the store was emptied and has a new id");
                    self.events.send(LogEvent::Wiped(store));
                }
                Some(LogTask::Compact(_)) | None => {}
            }
        }
        // Make everything durable that was written before the disk was full.
        if let Some(write) = self.unsynced {
            let begun = clock::now();
            self.wal.sync()?;
            self.sync_times.add(begun, clock::now());
            self.unsynced = None;
            let stats = LogStats {
                wal: self.wal.stats(),
                sync_times: self.sync_times,
            };
            self.events.send(LogEvent::Persisted(write, stats));
        }
        result
    }

    /// Prepares the next segment step by step, while the log is idle or when it becomes urgent.
    fn prepare(&mut self, idle: bool) -> Result<(), DiskError> {
        let written = self.wal.stats();
        let urgent = written.bytes - self.prepared_at > PREPARE_AFTER_BYTES;
        if written.segments != self.segments {
            self.segments = written.segments;
            self.prepared = false;
        }
        if !idle && !urgent {
            return Ok(());
        }
        self.prepared_at = written.bytes;
        let prepared = self.wal.maintain();
        self.delayed = prepared.is_err();
        match prepared {
            Ok(more) => self.prepared = !more,
            Err(failure) if self.wal.has_failed() => return Err(failure),
            Err(DiskError::Full { .. }) if self.told != Some(written.segments) => {
                // Report this once for each segment: a snapshot may have become worthwhile since.
                self.told = Some(written.segments);
                info!("no disk space for another segment of the log and the next snapshot");
                self.events.send(LogEvent::RunningOut);
            }
            Err(_) => {}
        }
        if self.prepared && self.told.take().is_some() && self.needs.is_none() {
            self.events.send(LogEvent::Available);
        }
        Ok(())
    }

    /// Writes the idle marker after a quiet period. With it, recovery detects damage to the last records instead of
    /// taking them for a torn tail. If this fails, the next write will fail as well and report the error.
    fn rest(&mut self) {
        self.ahead.forget();
        if self.rests || !(self.prepared || self.delayed) || self.unsynced.is_some() {
            return;
        }
        self.rests = true;
        if let Err(failure) = self.wal.rest() {
            warn!(%failure, "cannot write the idle marker of the log");
        }
    }

    /// Answers reads in order. A read that failed stays queued and is retried.
    fn answer_reads(&mut self) -> Result<(), DiskError> {
        while let Some(read) = self.reads.front() {
            let outcome = self.ahead.read(read, &mut self.wal)?;
            match &outcome {
                LogReadOutcome::Entries(_) => {}
                LogReadOutcome::Damaged => {
                    let file = self.wal.file_of(read.from).unwrap_or_default();
                    error!(file, index = read.from.0, "the log is damaged");
                }
                LogReadOutcome::Compacted => {
                    if let Some(file) = self.wal.file_of(read.from) {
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

#[cfg(test)]
#[path = "writer_tests.rs"]
mod tests;
