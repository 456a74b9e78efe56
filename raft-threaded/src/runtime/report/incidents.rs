//! When a server saves a recording by itself. The [recorder](super::recorder) writes it.

use raft_core::record::Occasion;
use raft_core::{Alert, HaltReason, Span, Time};

use crate::base::clock;

/// The memory for the latest calls of a node.
pub(crate) const MEMORY_BYTES: usize = 32 << 20;
/// The time before the beginning of an incident that its recording has at least, and that after it was noticed.
pub(crate) const AROUND: Span = Span::from_millis(2_000);

/// The rate of recordings of alerts. Further ones would contain nearly the same.
const ALERTS: Rate = Rate {
    interval: Span::from_millis(600_000),
    burst: Span(0),
};
/// The rate of recordings of incidents. Many would burden the disk.
const INCIDENTS: Rate = Rate {
    interval: Span::from_millis(60_000),
    burst: Span::from_millis(600_000),
};

/// The mean interval between recordings, and how far a burst may be ahead of it.
struct Rate {
    interval: Span,
    burst: Span,
}

impl Rate {
    /// Returns whether a recording is allowed now. If so, it moves the time up to which earlier ones have used their share.
    fn allows(&self, used_until: &mut Time, now: Time) -> bool {
        let is_allowed = *used_until <= now + self.burst;
        if is_allowed {
            *used_until = (*used_until).max(now) + self.interval;
        }
        is_allowed
    }
}

/// An incident whose recording waits for what follows it.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) due: Time,
    pub(crate) since: Time,
    pub(crate) reason: String,
}

/// The recordings that a server has saved lately, and the next one.
#[derive(Debug, Default)]
pub(crate) struct Autosave {
    pub(crate) next: Option<Pending>,
    alerts_until: Time,
    incidents_until: Time,
}

impl Autosave {
    /// Returns whether an alert is to be recorded, because a disk, a node or a state machine broke its promises.
    pub(crate) fn allows_alert(&mut self, alert: &Alert, now: Time) -> bool {
        let is_broken = matches!(
            alert,
            Alert::TwoLeaders { .. } | Alert::Forgot { .. } | Alert::StatesDiffer { .. }
        );
        is_broken && ALERTS.allows(&mut self.alerts_until, now)
    }

    pub(crate) fn allows_incident(&mut self, now: Time) -> bool {
        INCIDENTS.allows(&mut self.incidents_until, now)
    }
}

/// Returns whether a halt is recorded. An operator may have wanted it, and a failing disk could delay the stop for long.
pub(crate) const fn is_recorded(reason: HaltReason) -> bool {
    !matches!(reason, HaltReason::Emptied | HaltReason::StorageFailed)
}

/// Returns the reason for a recording with the present time.
pub(crate) fn occasion(reason: &str) -> Occasion {
    Occasion::new(reason, clock::now(), unix_nanos())
}

pub(super) fn unix_nanos() -> u64 {
    clock::span(clock::since_1970()).0
}
