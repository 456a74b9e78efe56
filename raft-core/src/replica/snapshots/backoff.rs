//! Delayed reports of snapshots that could not be received.
//!
//! After a failure is reported, the node accepts the next offer, which comes with the next heartbeat and possibly
//! from another source. If its own disk is the cause, that attempt fails, too.
//!
//! Invariant: the delay grows with each failure in a row, up to a limit.

use crate::event::{Event, Input};
use crate::options::Options;
use crate::replica::{Replica, SnapshotDone, StateMachine};
use crate::types::{EntryId, Span, Time};
use crate::wal::SnapshotError;

/// Passes the results of snapshot jobs to a replica, and delays repeated failures to receive one. A snapshot that does not
/// fit counts as a full disk. A driver may keep one beside its replica.
#[derive(Debug)]
pub struct SnapshotBackoff {
    /// The delay of the second failure in a row, which doubles with each further one, and its limit.
    delays: (Span, Span),
    /// The delay of the next failure. It is zero for the first one: another source may succeed.
    delay: Span,
    /// The latest failure, and the time at which it will be reported.
    held: Option<(Time, EntryId)>,
    /// The length of the snapshot that was last asked for.
    total: u64,
    /// Until when the disk counts as full, because the latest snapshot does not fit.
    full_until: Option<Time>,
    /// If the log has no space: how much must be free before it accepts writes.
    log_needs: Option<u64>,
    /// Whether the replica was told that its disk is full.
    is_full: bool,
}

impl SnapshotBackoff {
    /// Creates it for a replica with these options. Delays grow from two heartbeat intervals to 20 election timeouts.
    #[must_use]
    pub const fn new(options: &Options) -> Self {
        Self {
            delays: (
                options.heartbeat_interval.times(2),
                options.election_timeout.times(20),
            ),
            delay: Span(0),
            held: None,
            total: 0,
            full_until: None,
            log_needs: None,
            is_full: false,
        }
    }

    /// Reports the result of a job, in place of [`Replica::snapshot_done`].
    pub fn report<S: StateMachine>(
        &mut self,
        replica: &mut Replica<S>,
        at: Time,
        done: SnapshotDone<S::Image>,
    ) {
        // The log leaves space only for a snapshot of this replica, and the one of another node can be larger.
        if let Some((_, SnapshotError::Full { .. })) = done.receive_failure() {
            replica.make_room(at);
        }
        if !self.holds(at, &done) {
            replica.snapshot_done(at, done);
        }
        self.poll(replica, at);
    }

    /// Reports what is due. Call it at [`SnapshotBackoff::next_deadline`].
    pub fn poll<S: StateMachine>(&mut self, replica: &mut Replica<S>, at: Time) {
        if let Some(id) = self.take_due(at) {
            replica.receive_failed(at, id);
        }
        if self.is_full != self.needed_bytes().is_some() {
            let input = self.log_needs(self.log_needs);
            replica.handle(Event { at, input });
        }
    }

    /// Notes how much space a full log needs, or that it has enough. Returns the input for the replica: its disk is full until
    /// both the log and a snapshot that it needs have space.
    #[must_use]
    pub fn log_needs(&mut self, bytes: Option<u64>) -> Input {
        self.log_needs = bytes;
        self.is_full = self.needed_bytes().is_some();
        if self.is_full {
            Input::StorageFull
        } else {
            Input::StorageAvailable
        }
    }

    /// If the disk is full, returns how much space must be free.
    #[must_use]
    pub fn needed_bytes(&self) -> Option<u64> {
        self.log_needs.max(self.full_until.map(|_| self.total))
    }

    /// Returns the time of the next report, or at which the disk no longer counts as full.
    #[inline]
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let held = self.held.map(|(at, _)| at);
        held.into_iter().chain(self.full_until).min()
    }

    /// Notes a result. Returns whether it is a failure that is reported later.
    fn holds<I>(&mut self, now: Time, done: &SnapshotDone<I>) -> bool {
        if let SnapshotDone::ReceiveBegun(id, total, result) = done {
            self.total = *total;
            if result.is_ok() {
                // A failure of an earlier attempt is out of date.
                self.held.take_if(|(_, held)| held == id);
                self.full_until = None;
            }
        } else if let SnapshotDone::ReceivedAll(_, Ok(_)) = done {
            self.delay = Span(0);
            self.held = None;
            self.full_until = None;
        }
        let Some((id, error)) = done.receive_failure() else {
            return false;
        };
        let (least, most) = self.delays;
        if matches!(error, SnapshotError::Full { .. }) {
            // Another attempt follows within the longest delay, as long as the node needs a snapshot.
            self.full_until = Some(now + most.times(2));
        }
        // Chunks that were in flight when the first one failed will fail, too.
        if self.held.is_none_or(|(_, held)| held != id) {
            self.held = Some((now + self.delay, id));
            self.delay = self.delay.times(2).max(least).min(most);
        }
        true
    }

    fn take_due(&mut self, now: Time) -> Option<EntryId> {
        self.full_until.take_if(|until| *until <= now);
        let due = self.held.take_if(|(at, _)| *at <= now);
        due.map(|(_, id)| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const ID: EntryId = EntryId::of(1, 7);

    fn backoff() -> SnapshotBackoff {
        SnapshotBackoff::new(&Options::default())
    }

    impl SnapshotBackoff {
        /// Notes the start of a reception of 1,000 bytes.
        fn begin(&mut self, now: Time, id: EntryId, result: Result<u64, SnapshotError>) {
            self.holds::<()>(now, &SnapshotDone::ReceiveBegun(id, 1_000, result));
        }

        fn fail(&mut self, now: Time, id: EntryId) {
            self.begin(now, id, Err(SnapshotError::Missing { name: "a".into() }));
        }

        /// Counts the reports in a period in which each attempt fails immediately.
        fn reports_within(&mut self, time: Span) -> u64 {
            let mut now = Time(0);
            let mut told = 0;
            while now <= Time(time.0) {
                self.fail(now, ID);
                now = self.next_deadline().unwrap();
                told += u64::from(self.take_due(now).is_some());
            }
            told
        }
    }

    /// Regression: a follower with a full disk was sent a snapshot with every heartbeat, and logged a warning each
    /// time.
    #[test]
    fn repeated_failures_are_reported_with_increasing_delay() {
        let mut failures = backoff();
        failures.fail(Time(0), ID);
        let due = failures.take_due(Time(0));
        assert_eq!(due, Some(ID), "the first failure is not delayed");
        failures.fail(Time(0), ID);
        assert_eq!(failures.take_due(Time(0)), None);
        assert_eq!(failures.next_deadline(), Some(Time(0) + Span(SECOND / 10)));
        assert_eq!(failures.take_due(Time(SECOND)), Some(ID));
        let mut failures = backoff();
        assert_eq!(failures.reports_within(Span(2 * SECOND)), 6);
        assert!(failures.reports_within(Span(60 * SECOND)) <= 14);
    }

    /// If the node no longer needs the snapshot, no attempt shows that there is space again.
    #[test]
    fn the_disk_is_full_while_a_snapshot_does_not_fit() {
        let mut failures = backoff();
        let full = || Err(SnapshotError::Full { name: "a".into() });
        failures.begin(Time(0), ID, full());
        assert_eq!(failures.take_due(Time(9 * SECOND)), Some(ID));
        assert_eq!(failures.needed_bytes(), Some(1_000));
        assert!(matches!(failures.log_needs(None), Input::StorageFull));
        assert_eq!(failures.next_deadline(), Some(Time(10 * SECOND)));
        assert_eq!(failures.take_due(Time(10 * SECOND)), None);
        assert!(matches!(failures.log_needs(None), Input::StorageAvailable));
        failures.begin(Time(0), ID, full());
        failures.begin(Time(0), ID, Ok(0));
        assert_eq!(failures.needed_bytes(), None);
        assert_eq!(failures.next_deadline(), None);
    }

    #[test]
    fn an_attempt_is_reported_as_failed_once() {
        let mut failures = backoff();
        failures.fail(Time(0), ID);
        failures.fail(Time(0), ID);
        assert_eq!(failures.take_due(Time(0)), Some(ID));
        assert_eq!(failures.next_deadline(), None);
        failures.begin(Time(0), ID, Ok(0));
        let deadline = failures.next_deadline();
        assert_eq!(deadline, None, "a failure of the previous attempt");
        failures.fail(Time(0), ID);
        let newer = EntryId::of(1, 9);
        failures.fail(Time(0), newer);
        assert_eq!(failures.take_due(Time(SECOND)), Some(newer));
    }
}
