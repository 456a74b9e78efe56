//! The bytes of each store in the shared log, as its thread posts them.

use std::sync::Arc;
use std::time::Duration;

use raft_core::wal::{Disk, SharedWal, SharedWalOptions};
use raft_core::{Span, Time};
use tracing::warn;

use super::warning::{Warning, largest};
use super::{Changes, Retention};
use crate::mutex::lock;
use crate::os::clock;

/// The time between two looks at all stores of a log that is written to.
const INTERVAL: Span = Span::from_millis(1_000);
/// The number of looks while `log_bytes_max` is written. A fast writer could otherwise pass from the threshold of the warning
/// to the limit within one interval.
const LOOKS_MIN: u64 = 64;

/// Follows the stores of a log, and warns before they reach `log_bytes_max`.
#[derive(Debug)]
pub(crate) struct LogGauge {
    changes: Arc<Changes>,
    log_bytes_max: u64,
    /// The bytes that the log had written at the last look.
    written: Option<u64>,
    due: Time,
    warning: Warning,
}

impl LogGauge {
    pub(crate) fn new(changes: Arc<Changes>, options: &SharedWalOptions) -> Self {
        Self {
            changes,
            log_bytes_max: options.log_bytes_max,
            written: None,
            due: Time(0),
            warning: Warning::default(),
        }
    }

    /// Looks at the stores if that is due. Returns how long the next call can wait if nothing more is written.
    pub(crate) fn follow<D: Disk>(&mut self, wal: &SharedWal<D>) -> Duration {
        let written = wal.stats().bytes;
        if self.written == Some(written) {
            return Duration::MAX;
        }
        let now = clock::now();
        let new_bytes = written - self.written.unwrap_or(0);
        if now < self.due && new_bytes < self.log_bytes_max / LOOKS_MIN {
            return Duration::from_nanos(self.due.0 - now.0);
        }
        self.written = Some(written);
        self.due = now + INTERVAL;
        let retention = Retention::of(wal);
        if self.warning.is_due(now, retention.is_almost_full) {
            warn!(
                log_bytes_max = self.log_bytes_max,
                largest = largest(retention.groups()),
                "the log of this host is almost full: check the snapshots of the largest groups, or raise `log_bytes_max`, \
                 before the host refuses writes"
            );
        }
        *lock(&self.changes.retention) = Arc::new(retention);
        Duration::MAX
    }
}
