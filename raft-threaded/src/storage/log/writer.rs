//! The thread that owns the log. It passes all queued jobs to a [`LogWorker`], which syncs them at once.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use raft_core::engine::{self, LogDone, LogResult, LogWorker};
use raft_core::groups::ReplicaId;
use raft_core::wal::{DiskError, LaneEvent, LogWarning, SharedEvent, SharedSpace, SharedTask};
use raft_core::{Index, Input};
use tracing::{error, info, warn};

use crate::os::clock;
use crate::status::log_stats::{LogStats, SyncTimes};
use crate::threads::inbox::Outlet;

/// Jobs for the log thread.
#[derive(Debug)]
pub(crate) enum LogJob {
    /// A job for the log of a server.
    Engine(engine::LogJob),
    /// Tasks for the shared log of a host.
    Shared(Vec<(ReplicaId, SharedTask)>),
    /// Store the verdict about the state of a replica on a host. The threads for snapshots may hang in an
    /// image, and drop their jobs at a stop.
    Verdict(ReplicaId, Option<Index>),
    /// Close the log and end the thread.
    Close,
}

/// Events from the log thread.
#[derive(Debug)]
pub(crate) enum LogEvent {
    /// A result of the log of a server, and its counters afterwards.
    Engine(LogDone, LogStats),
    /// Results of the shared log of a host.
    Shared(Box<SharedResults>),
    /// The verdict about a replica on a host could not be stored.
    VerdictFailed(ReplicaId, DiskError),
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

/// Returns the queue of a log thread. The driving thread never waits for it: the node, or the budgets of a host, limit the jobs.
///
/// A receiver of crossbeam would spin and yield before each sleep, although no job follows a sync that soon.
pub(crate) fn queue() -> (Sender<LogJob>, Receiver<LogJob>) {
    channel()
}

/// Runs until the log is closed, all senders are gone, or the disk fails.
pub(crate) fn run(mut log: LogWork, jobs: &Receiver<LogJob>) {
    loop {
        let is_closing = log.collect(jobs);
        if !log.work() {
            return;
        }
        if is_closing {
            return log.close();
        }
    }
}

/// The log, and the way of its results to the driving thread.
pub(crate) struct LogWork {
    worker: LogWorker,
    events: Outlet<LogEvent>,
    /// Memory for the results of a step.
    results: Vec<LogDone>,
    sync_times: SyncTimes,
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

impl LogWork {
    pub(crate) fn new(worker: LogWorker, events: Outlet<LogEvent>) -> Self {
        Self {
            worker,
            events,
            results: Vec::new(),
            sync_times: SyncTimes::default(),
            logged: Space::Enough,
        }
    }

    /// Waits for a job or the deadline of the log, then takes all jobs that are queued. Returns
    /// whether to close the log.
    fn collect(&mut self, jobs: &Receiver<LogJob>) -> bool {
        let first = match self.worker.next_deadline() {
            Some(due) => jobs.recv_timeout(clock::until(due)),
            None => jobs.recv().map_err(RecvTimeoutError::from),
        };
        let mut is_closing = match first {
            Ok(job) => self.take(job),
            Err(error) => return error == RecvTimeoutError::Disconnected,
        };
        for job in jobs.try_iter() {
            is_closing |= self.take(job);
        }
        is_closing
    }

    /// Queues a job. Returns true if it closes the log.
    pub(crate) fn take(&mut self, job: LogJob) -> bool {
        match job {
            LogJob::Engine(job) => self.worker.push(job),
            LogJob::Shared(_) | LogJob::Verdict(..) => unreachable!("a host has a shared log"),
            LogJob::Close => return true,
        }
        false
    }

    pub(super) fn is_idle(&self) -> bool {
        self.worker.is_idle()
    }

    /// Does the work that is due, and passes on each result at once. Returns false if the log failed.
    pub(crate) fn work(&mut self) -> bool {
        let mut now = clock::now();
        loop {
            let syncs = self.worker.stats().syncs;
            let has_more = self.worker.step(now, &mut self.results);
            let begun = core::mem::replace(&mut now, clock::now());
            if self.worker.stats().syncs != syncs {
                self.sync_times.add(begun, now);
            }
            if !self.results.is_empty() && !self.report() {
                return false;
            }
            if !has_more {
                return true;
            }
        }
    }

    /// Closes the log cleanly.
    pub(crate) fn close(self) {
        if let Err(failure) = self.worker.close() {
            warn!(%failure, "the log was not closed cleanly; the next start recovers what is on the disk");
        }
    }

    /// Passes on the results of a step. Returns false if the log failed.
    fn report(&mut self) -> bool {
        let stats = LogStats {
            wal: self.worker.stats(),
            sync_times: self.sync_times,
        };
        for done in self.results.drain(..) {
            if let LogResult::Lane(LaneEvent::Failed(failure)) = done.result {
                self.events.send(LogEvent::Failed(failure));
                return false;
            }
            if let LogResult::Lane(event) = &done.result {
                log_event(&mut self.logged, event);
            }
            self.events.send(LogEvent::Engine(done, stats));
        }
        true
    }
}

fn log_warning(warning: &LogWarning) {
    match warning {
        LogWarning::Retrying(failure)
        | LogWarning::NotPrepared(failure)
        | LogWarning::NoIdleMarker(failure) => warn!(%failure, "{warning}"),
        LogWarning::Damaged { file, index } => error!(file, index = index.0, "{warning}"),
        LogWarning::OldPartDamaged { file, index } => warn!(file, index = index.0, "{warning}"),
    }
}

/// Tells operators of a result of the lane.
fn log_event(logged: &mut Space, event: &LaneEvent) {
    match (event, *logged) {
        (LaneEvent::Input(Input::Wiped { store }), _) => {
            info!(%store, "the store was emptied and has a new id");
        }
        (LaneEvent::Warning(warning), _) => log_warning(warning),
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
