//! The thread that owns the shared log of a host. It passes on all queued tasks, then syncs once.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use raft_core::wal::{Disk, DiskError, SharedEvent, SharedReview, SharedWal, SnapshotStore};
use tracing::{error, warn};

use super::writer::{LogEvent, LogJob, SharedResults};
use crate::os::clock;
use crate::status::log_stats::{LogStats, SyncTimes};
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::snapshot_folders::SnapshotFolder;
use crate::storage::usage::log::LogGauge;
use crate::threads::inbox::Outlet;

/// The pause before a log that waits for space tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Idle time after which the log writes an idle marker. Under load, the next write would overwrite it at once.
const QUIET: Duration = Duration::from_millis(10);

/// Runs until the log is closed, all senders are gone, or the disk fails.
pub(crate) fn run<D: Disk>(
    wal: SharedWal<D>,
    jobs: &Receiver<LogJob>,
    events: Outlet<LogEvent>,
    mut gauge: LogGauge,
    data: FileDisk,
) {
    let sync_times = SyncTimes::default();
    let mut log = SharedLog {
        wal,
        data,
        events,
        sync_times,
    };
    let mut pause = Duration::ZERO;
    loop {
        let (is_idle, is_closing) = log.collect(jobs, pause);
        let rests = is_idle && pause >= QUIET;
        pause = match log.work(rests) {
            Ok(pause) => pause,
            Err(failure) => {
                log.events.send(LogEvent::Failed(failure));
                return;
            }
        };
        pause = pause.min(gauge.follow(&log.wal));
        if is_closing {
            break;
        }
    }
    if let Err(failure) = log.wal.close() {
        warn!(%failure, "the log was not closed cleanly; the next start recovers what is on the disk");
    }
}

struct SharedLog<D: Disk> {
    wal: SharedWal<D>,
    /// The data folder, for verdicts.
    data: FileDisk,
    events: Outlet<LogEvent>,
    sync_times: SyncTimes,
}

impl<D: Disk> SharedLog<D> {
    /// Waits for a job, then takes all others that are queued. Returns whether there was none, and whether to close the log.
    fn collect(&mut self, jobs: &Receiver<LogJob>, pause: Duration) -> (bool, bool) {
        let first = match jobs.recv_timeout(pause) {
            Ok(first) => first,
            Err(error) => return (true, error == RecvTimeoutError::Disconnected),
        };
        for job in [first].into_iter().chain(jobs.try_iter()) {
            match job {
                LogJob::Shared(tasks) => {
                    for (id, task) in tasks {
                        self.wal.push(id, task);
                    }
                }
                LogJob::Verdict(id, verdict) => {
                    let folder = SnapshotFolder::new(&self.data, id.group).disk();
                    let stored = SnapshotStore::beside(folder).store_verdict(id.store, verdict);
                    if let Err(error) = stored {
                        self.events.send(LogEvent::VerdictFailed(id, error));
                    }
                }
                LogJob::Close => return (false, true),
                LogJob::Engine(_) => unreachable!("a host has a shared log"),
            }
        }
        (false, false)
    }

    /// Syncs, does a step of background work, and returns how long to wait for the next job. If the log `rests`, it gets the
    /// idle marker.
    fn work(&mut self, rests: bool) -> Result<Duration, DiskError> {
        let begun = clock::now();
        let syncs = self.wal.stats().syncs;
        let mut events = Vec::new();
        // The review below deals with the errors of both steps.
        let _ = self.wal.sync(&mut events);
        if self.wal.stats().syncs != syncs {
            self.sync_times.add(begun, clock::now());
        }
        self.report(events, rests);
        let mut events = Vec::new();
        let has_more = self.wal.maintain(&mut events);
        self.report(events, false);
        let review = self.wal.review(clock::now())?;
        log_review(&review);
        if let Some(pause) = review.retry_after {
            return Ok(Duration::from(pause));
        }
        if has_more? || self.wal.has_work() {
            return Ok(Duration::ZERO);
        }
        if !rests {
            return Ok(QUIET);
        }
        self.wal.rest()?;
        Ok(if self.wal.is_delayed() {
            RETRY_PAUSE
        } else {
            Duration::MAX
        })
    }

    /// Passes on events. Without any, it sends the counters only if they have to be `exact`.
    fn report(&self, events: Vec<SharedEvent>, exact: bool) {
        if exact || !events.is_empty() {
            let wal = self.wal.stats();
            let sync_times = self.sync_times;
            let space = self.wal.space();
            let stats = LogStats { wal, sync_times };
            self.events.send(LogEvent::Shared(
                SharedResults {
                    events,
                    stats,
                    space,
                }
                .into(),
            ));
        }
    }
}

/// Tells operators of the errors after which the host goes on.
fn log_review(review: &SharedReview) {
    if let Some(failure) = &review.new_error {
        warn!(%failure, "an operation of the log failed; trying again");
    }
    for (group, failure) in &review.unreadable {
        error!(
            group = group.0,
            %failure,
            "entries stay unreadable and count as damaged, unless a snapshot replaces them; check the device and the kernel's log"
        );
    }
}
