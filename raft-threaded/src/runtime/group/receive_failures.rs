//! Delayed reports of snapshots that could not be received.
//!
//! After a failure is reported, the node accepts the next offer, which comes with the next heartbeat and possibly
//! from another source. If its own disk is the cause, that attempt fails, too.
//!
//! Invariant: the delay grows with each failure in a row, up to a limit.

use raft_core::{EntryId, Span, Time};

/// Delay of the second failure in a row. It doubles with each further failure.
const BACKOFF_MIN: Span = Span(100_000_000);
/// The maximum delay, and so the longest time before a node continues after its disk has space again.
const BACKOFF_MAX: Span = Span(5_000_000_000);

/// How long a snapshot that does not fit counts as a full disk. There is an attempt at least every five seconds, as long as
/// the node needs a snapshot.
const FULL_KNOWN: Span = Span(2 * BACKOFF_MAX.0);

/// The failures in a row.
#[derive(Debug, Default)]
pub(super) struct ReceiveFailures {
    /// The delay of the next failure. It is zero for the first one: another source may succeed.
    backoff: Span,
    /// The latest failure, and the time at which it will be reported.
    held: Option<(Time, EntryId)>,
    /// The length of the snapshot that was last asked for.
    total: u64,
    /// Until when the disk counts as full, because the latest snapshot does not fit.
    full_until: Option<Time>,
}

impl ReceiveFailures {
    /// Notes the length of the snapshot that the node begins to receive.
    pub(super) const fn expect(&mut self, total: u64) {
        self.total = total;
    }

    /// Adds a failure to receive a snapshot.
    pub(super) fn add(&mut self, now: Time, id: EntryId, is_full: bool) {
        if is_full {
            self.full_until = Some(now + FULL_KNOWN);
        }
        // Chunks that were in flight when the first one failed will fail, too.
        if self.held.is_some_and(|(_, held)| held == id) {
            return;
        }
        self.held = Some((now + self.backoff, id));
        let doubled = (self.backoff.0 * 2).clamp(BACKOFF_MIN.0, BACKOFF_MAX.0);
        self.backoff = Span(doubled);
    }

    /// Discards a failure of an earlier attempt, because a new attempt has started.
    pub(super) fn begun(&mut self, id: EntryId) {
        self.held.take_if(|(_, held)| *held == id);
        self.full_until = None;
    }

    /// If the snapshot that the node needs does not fit on the disk, returns how much space must be free for it.
    pub(super) fn needed_bytes(&self, now: Time) -> Option<u64> {
        let is_full = self.full_until.is_some_and(|until| now < until);
        is_full.then_some(self.total)
    }

    /// Resets the delay after a snapshot was received.
    pub(super) fn end(&mut self) {
        *self = Self::default();
    }

    /// Returns the failure that is due to be reported, and removes it.
    pub(super) fn take_due(&mut self, now: Time) -> Option<EntryId> {
        self.full_until.take_if(|until| *until <= now);
        let due = self.held.take_if(|(at, _)| *at <= now);
        due.map(|(_, id)| id)
    }

    /// Returns the time of the next report, or at which the disk no longer counts as full.
    pub(super) fn next_due(&self) -> Option<Time> {
        let held = self.held.map(|(at, _)| at);
        held.into_iter().chain(self.full_until).min()
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Index, Term};

    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn id(index: u64) -> EntryId {
        EntryId {
            term: Term(1),
            index: Index(index),
        }
    }

    /// Counts the reports in a period in which each attempt fails immediately.
    fn reports_within(failures: &mut ReceiveFailures, time: Span) -> u64 {
        let (mut now, mut told) = (Time(0), 0);
        while now <= Time(time.0) {
            failures.add(now, id(7), false);
            now = failures.next_due().unwrap();
            told += u64::from(failures.take_due(now).is_some());
        }
        told
    }

    /// Regression: a follower with a full disk was sent a snapshot with every heartbeat, and logged a warning each
    /// time.
    #[test]
    fn repeated_failures_are_reported_with_increasing_delay() {
        let mut failures = ReceiveFailures::default();
        failures.add(Time(0), id(7), false);
        assert_eq!(
            failures.take_due(Time(0)),
            Some(id(7)),
            "the first failure is not delayed"
        );
        failures.add(Time(0), id(7), false);
        assert_eq!(failures.take_due(Time(0)), None);
        assert_eq!(failures.next_due(), Some(Time(0) + BACKOFF_MIN));
        assert_eq!(failures.take_due(Time(SECOND)), Some(id(7)));
        failures.end();
        assert_eq!(reports_within(&mut failures, Span(2 * SECOND)), 6);
        assert!(reports_within(&mut failures, Span(60 * SECOND)) <= 14);
    }

    /// If the node no longer needs the snapshot, no attempt shows that there is space again.
    #[test]
    fn the_disk_is_full_while_a_snapshot_does_not_fit() {
        let mut failures = ReceiveFailures::default();
        failures.expect(1_000);
        failures.add(Time(0), id(7), true);
        assert_eq!(failures.take_due(Time(0)), Some(id(7)));
        assert_eq!(failures.needed_bytes(Time(9 * SECOND)), Some(1_000));
        assert_eq!(failures.next_due(), Some(Time(10 * SECOND)));
        assert_eq!(failures.needed_bytes(Time(10 * SECOND)), None);
        failures.begun(id(7));
        assert_eq!(failures.needed_bytes(Time(0)), None);
        assert_eq!(failures.next_due(), None);
    }

    #[test]
    fn an_attempt_is_reported_as_failed_once() {
        let mut failures = ReceiveFailures::default();
        failures.add(Time(0), id(7), false);
        failures.add(Time(0), id(7), false);
        assert_eq!(failures.take_due(Time(0)), Some(id(7)));
        assert_eq!(failures.next_due(), None);
        failures.begun(id(7));
        assert_eq!(
            failures.next_due(),
            None,
            "a failure of the previous attempt"
        );
        failures.add(Time(0), id(7), false);
        failures.add(Time(0), id(9), false);
        assert_eq!(
            failures.take_due(Time(SECOND)),
            Some(id(9)),
            "the newer snapshot"
        );
    }
}
