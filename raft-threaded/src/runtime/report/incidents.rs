//! When a server saves a recording by itself. The [recorder](super::recorder) writes it.
//!
//! An incident is an unplanned change of leader, or a lasting outage. Its recording has the calls of the node around it.

use raft_core::record::Occasion;
use raft_core::{Alert, HaltReason, Span, Time};

use crate::os::clock;

/// The memory for the latest calls of a node.
pub(crate) const MEMORY_BYTES: usize = 32 << 20;
/// The margins of the recording of an incident: it begins at least this long before the incident, and is saved this long after the
/// incident was noticed.
pub(crate) const AROUND: Span = Span::from_millis(2_000);

/// The rate of recordings of alerts: one in ten minutes. Further ones would contain nearly the same.
const ALERTS: Rate = Rate {
    interval: Span::from_millis(600_000),
    burst: Span(0),
};
/// The rate of recordings of incidents: one a minute, and ten more in a burst. Many would burden the disk.
const INCIDENTS: Rate = Rate {
    interval: Span::from_millis(60_000),
    burst: Span::from_millis(600_000),
};

/// A limit on the rate of recordings, as a leaky bucket.
struct Rate {
    /// The mean interval between two recordings.
    interval: Span,
    /// How far the recordings may be ahead of that mean. With 0, they are at least `interval` apart.
    burst: Span,
}

impl Rate {
    /// Counts a recording if the rate allows one now, and returns whether it does. `used_until` is the state of the bucket: each
    /// recording moves it by one interval.
    fn try_take(&self, used_until: &mut Time, now: Time) -> bool {
        if *used_until > now + self.burst {
            return false;
        }
        // A time without recordings earns no more than the burst.
        *used_until = (*used_until).max(now) + self.interval;
        true
    }
}

/// An incident whose recording waits for what follows it.
#[derive(Debug)]
pub(crate) struct Pending {
    /// When to save the recording.
    pub(crate) due: Time,
    /// When the incident began.
    pub(crate) since: Time,
    pub(crate) reason: String,
}

/// The recordings that a server has saved lately, and the next one.
#[derive(Debug, Default)]
pub(crate) struct Autosave {
    pub(crate) next: Option<Pending>,
    /// The state of the bucket of [`ALERTS`].
    alerts_until: Time,
    /// The state of the bucket of [`INCIDENTS`].
    incidents_until: Time,
}

impl Autosave {
    /// Returns whether an alert is to be recorded, and counts the recording if so. That needs room in the rate, and an alert which
    /// shows that a disk, a node or a state machine broke its promises.
    pub(crate) fn admit_alert(&mut self, alert: &Alert, now: Time) -> bool {
        let is_broken_promise = matches!(
            alert,
            Alert::TwoLeaders { .. } | Alert::Forgot { .. } | Alert::StatesDiffer { .. }
        );
        is_broken_promise && ALERTS.try_take(&mut self.alerts_until, now)
    }

    /// Returns whether the rate allows the recording of an incident now, and counts it if so.
    pub(crate) fn admit_incident(&mut self, now: Time) -> bool {
        INCIDENTS.try_take(&mut self.incidents_until, now)
    }
}

/// Returns whether a halt is recorded. Two are not: an operator has asked for `Emptied`, and after `StorageFailed` the disk could
/// delay the stop for long.
pub(crate) const fn is_recorded(reason: HaltReason) -> bool {
    !matches!(reason, HaltReason::Emptied | HaltReason::StorageFailed)
}

/// Returns the reason for a recording with the present time.
pub(crate) fn occasion(reason: &str) -> Occasion {
    Occasion::new(reason, clock::now(), unix_nanos())
}

/// Returns the time of the calendar, in nanoseconds since 1970.
pub(super) fn unix_nanos() -> u64 {
    Span::from(clock::since_1970()).0
}
