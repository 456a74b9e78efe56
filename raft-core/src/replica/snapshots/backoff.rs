//! Pauses after jobs that have failed, and the space that a full disk lacks.
//!
//! After a snapshot could not be received, the node accepts the next offer, which comes with the next heartbeat and possibly
//! from another source. If its own disk is the cause, that attempt fails, too.
//!
//! Invariant: the delay grows with each failure in a row, up to a limit.

use alloc::boxed::Box;

use crate::event::{Event, Input};
use crate::options::Options;
use crate::primitives::{EntryId, Span, Time};
use crate::replica::{Replica, SnapshotDone, StateMachine};
use crate::wal::SnapshotError;

/// The pause after a verdict could not be stored.
const VERDICT_PAUSE: Span = Span::from_millis(1_000);

/// Rarely used state, which exists from the first failure or lack of space on.
#[derive(Debug)]
pub(crate) struct Backoff {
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
    /// When to store the verdict again.
    verdict_at: Option<Time>,
}

impl Backoff {
    /// Delays grow from two heartbeat intervals to 20 election timeouts.
    const fn new(options: &Options) -> Self {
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
            verdict_at: None,
        }
    }

    /// If the disk is full, returns how much space must be free.
    pub(crate) fn needed_bytes(&self) -> Option<u64> {
        self.log_needs.max(self.full_until.map(|_| self.total))
    }

    /// Returns the time of the next report, or at which the disk no longer counts as full.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        let held = self.held.map(|(at, _)| at);
        held.into_iter()
            .chain(self.full_until)
            .chain(self.verdict_at)
            .min()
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

impl<S: StateMachine> Replica<S> {
    fn backoff(&mut self) -> &mut Backoff {
        let new = || Box::new(Backoff::new(&self.options));
        self.backoff.get_or_insert_with(new)
    }

    /// Takes the result of a job. A repeated failure to receive a snapshot takes effect later.
    pub(in crate::replica) fn on_job_done(&mut self, at: Time, done: SnapshotDone<S::Image>) {
        self.expect_rare_work();
        // The log leaves space only for a snapshot of this replica, and the one of another node can be larger.
        if let Some((_, SnapshotError::Full { .. })) = done.receive_failure() {
            self.make_room(at);
        }
        if let SnapshotDone::VerdictStored(Err(_)) = done {
            self.backoff().verdict_at = Some(at + VERDICT_PAUSE);
        }
        // A replica that never receives a snapshot needs no such state.
        let concerns_backoff = self.backoff.is_some()
            || matches!(done, SnapshotDone::ReceiveBegun(..))
            || done.receive_failure().is_some();
        if !concerns_backoff || !self.backoff().holds(at, &done) {
            self.snapshot_done(at, done);
        }
        self.end_pauses(at);
    }

    /// Continues the work whose pause is over.
    pub(in crate::replica) fn end_pauses(&mut self, at: Time) {
        let Some(backoff) = &mut self.backoff else {
            return;
        };
        if backoff.verdict_at.take_if(|due| *due <= at).is_some() {
            self.is_stored_wrong = None;
        }
        let failed = backoff.take_due(at);
        let has_space_changed = backoff.is_full != backoff.needed_bytes().is_some();
        let log_needs = backoff.log_needs;
        if let Some(id) = failed {
            self.receive_failed(at, id);
        }
        if has_space_changed {
            self.on_log_space(at, log_needs);
        }
    }

    /// Notes how much space a full log needs, or that it has enough. The disk counts as full until
    /// both the log and a snapshot that the replica needs have space.
    #[cold]
    pub(in crate::replica) fn on_log_space(&mut self, at: Time, needed_bytes: Option<u64>) {
        self.note_time(at);
        self.expect_rare_work();
        let backoff = self.backoff();
        backoff.log_needs = needed_bytes;
        backoff.is_full = backoff.needed_bytes().is_some();
        if backoff.is_full {
            self.on_storage_full(at);
        } else {
            let input = Input::StorageAvailable;
            self.node.handle(Event { at, input });
        }
        self.append_initial_mark();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const ID: EntryId = EntryId::of(1, 7);

    fn backoff() -> Backoff {
        Backoff::new(&Options::default())
    }

    impl Backoff {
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
        assert_eq!(failures.next_deadline(), Some(Time(10 * SECOND)));
        assert_eq!(failures.take_due(Time(10 * SECOND)), None);
        assert_eq!(failures.needed_bytes(), None);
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
