//! The log lines of a host about its groups: at most one for each cause and second.

use raft_core::collections::VecMap;
use raft_core::{GroupId, Span, Time};
use tracing::{info, warn};

const INTERVAL: Span = Span::from_millis(1_000);

/// The events that were not logged yet.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    causes: VecMap<&'static str, Series>,
    due: Option<Time>,
}

/// Events with the same cause.
#[derive(Debug)]
struct Series {
    count: u64,
    first_group: GroupId,
    /// The details of the first one, if the events need attention.
    details: Option<String>,
}

impl Summary {
    /// Counts an ordinary event.
    pub(crate) fn note(&mut self, cause: &'static str, group: GroupId) {
        self.add(cause, group, || None);
    }

    /// Counts an event that needs attention.
    pub(crate) fn warn(&mut self, cause: &'static str, group: GroupId, details: &impl ToString) {
        self.add(cause, group, || Some(details.to_string()));
    }

    pub(crate) const fn next_deadline(&self) -> Option<Time> {
        self.due
    }

    /// Logs the events once the first of them is a second old.
    pub(crate) fn tick(&mut self, now: Time) {
        if !self.causes.is_empty() && *self.due.get_or_insert(now + INTERVAL) <= now {
            self.flush();
        }
    }

    /// Counts an event. Only the first one of a cause pays for its details.
    fn add(
        &mut self,
        cause: &'static str,
        group: GroupId,
        details: impl FnOnce() -> Option<String>,
    ) {
        let new = || Series {
            count: 0,
            first_group: group,
            details: details(),
        };
        self.causes.get_or_insert_with(cause, new).count += 1;
    }

    /// Logs one line for each cause.
    fn flush(&mut self) {
        self.due = None;
        for (cause, series) in core::mem::take(&mut self.causes) {
            let Series {
                count,
                first_group: GroupId(first_group),
                details,
            } = series;
            match details {
                None => info!(count, first_group, "{cause}"),
                Some(details) => warn!(count, first_group, details, "{cause}"),
            }
        }
    }
}

impl Drop for Summary {
    fn drop(&mut self) {
        self.flush();
    }
}
