//! Writing and reading the log: on a thread of its own ([`writer`]), or inline if the disk does not block.

pub(crate) mod shared;
pub(crate) mod writer;

use std::sync::mpsc::Sender;

use crate::storage::log::writer::{LogJob, LogWork};

/// Processes log jobs in order. Results arrive as [`LogEvent`](writer::LogEvent)s.
pub(crate) trait LogWriter: Send {
    /// Queues a job. Returns false if the log has failed or was closed.
    fn ask(&mut self, job: LogJob) -> bool;

    /// Processes queued jobs, and looks whether a full disk has space again, unless a separate thread does.
    fn work(&mut self);
}

/// A log with a thread of its own.
impl LogWriter for Sender<LogJob> {
    fn ask(&mut self, job: LogJob) -> bool {
        self.send(job).is_ok()
    }

    fn work(&mut self) {}
}

/// A log that is written by the calling thread, for disks that do not block.
///
/// It works only while jobs wait or the disk is full, so it writes no idle markers in normal use: they would cost as much as a record, and only protect the last
/// record.
pub(crate) struct InlineLog {
    /// `None` after the log has failed or was closed.
    log: Option<LogWork>,
}

impl InlineLog {
    /// Takes ownership of a log, whose outlet must have capacity for the results of one round of jobs.
    pub(crate) const fn new(log: LogWork) -> Self {
        Self { log: Some(log) }
    }
}

impl LogWriter for InlineLog {
    fn ask(&mut self, job: LogJob) -> bool {
        let Some(log) = &mut self.log else {
            return false;
        };
        if log.take(job) {
            self.work();
            if let Some(log) = self.log.take() {
                log.close();
            }
        }
        true
    }

    fn work(&mut self) {
        if let Some(log) = &mut self.log
            && !log.is_idle()
            && !log.work()
        {
            self.log = None;
        }
    }
}
