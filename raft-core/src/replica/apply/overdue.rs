//! Notices a deadline that `StateMachine::elapsed` leaves due, for which a leader would append entries without end.
//!
//! A machine may work off a backlog in batches. Its deadline then advances, unless the backlog has only one deadline. That looks
//! like the mistake, so the number of calls for it depends on the number of entries that can have built the backlog.
//! The same holds for a deadline that creeps: it stays behind the clock, and advances in tiny steps.
//!
//! Invariant: only the leader's timing depends on this, and no replicated state.

use crate::primitives::{Index, Span};

/// The interval between entries with time while the deadline is stuck.
pub(super) const PAUSE: Span = Span::from_millis(100);
/// A deadline that is less far ahead of the clock is due about as soon as the entry is applied.
const NEAR: Span = Span::from_millis(1);
/// The calls without progress that are allowed with a short log, and with a long one.
const CALLS_MIN: u64 = 128;
const CALLS_MAX: u64 = 10_000;
/// The calls between two reports: ten minutes of pauses.
const REPORT_CALLS: u64 = 6_000;

/// Calls of `elapsed` in a row that have left the deadline due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overdue {
    /// The time up to which the machine has handled its deadlines.
    reached: Span,
    /// The distance by which the deadline was ahead of the clock, unless it was behind.
    lead: Option<u64>,
    /// The calls since the last progress.
    calls: u64,
    calls_max: u64,
    /// The calls in a row that have left the deadline behind the clock, and advanced it by less than [`NEAR`].
    creeping_calls: u64,
    creeping_calls_max: u64,
    /// The number of calls from which the next report is due, if the deadline is stuck.
    report_from: u64,
}

impl Overdue {
    /// Returns the state after the entry at `index` has told the machine the `clock`, unless its deadline is now in the future.
    pub(super) fn after(
        before: Option<Self>,
        index: Index,
        clock: Span,
        deadline: Span,
    ) -> Option<Self> {
        let lead = deadline.0.checked_sub(clock.0);
        if lead.is_some_and(|lead| lead >= NEAR.0) {
            return None;
        }
        let mut overdue = Self {
            reached: deadline.min(clock),
            lead,
            calls: 0,
            calls_max: index.0.clamp(CALLS_MIN, CALLS_MAX),
            creeping_calls: 0,
            creeping_calls_max: CALLS_MAX,
            report_from: 0,
        };
        let Some(before) = before else {
            return Some(overdue);
        };
        if !before.is_progress(deadline, lead) {
            overdue = Self {
                calls: before.calls + 1,
                creeping_calls: 0,
                ..before
            };
        }
        if lead.is_none() && deadline.0.saturating_sub(before.reached.0) < NEAR.0 {
            overdue.creeping_calls = before.creeping_calls + 1;
            // No upper limit: a real backlog looks the same, and may need a call for each other entry.
            overdue.creeping_calls_max = index
                .0
                .saturating_sub(overdue.creeping_calls)
                .max(CALLS_MAX);
            overdue.report_from = before.report_from;
        }
        Some(overdue)
    }

    pub(super) const fn is_stuck(&self) -> bool {
        self.calls >= self.calls_max || self.creeping_calls >= self.creeping_calls_max
    }

    /// Returns the number of calls, if it is time to report them.
    pub(super) fn take_report(&mut self) -> Option<u64> {
        let calls = self.calls.max(self.creeping_calls);
        if !self.is_stuck() || calls < self.report_from {
            return None;
        }
        self.report_from = calls + REPORT_CALLS;
        Some(calls)
    }

    fn is_progress(&self, deadline: Span, lead: Option<u64>) -> bool {
        // A deadline that is computed from the clock advances, but is never worked off.
        let follows_clock = lead.is_some() && lead == self.lead;
        deadline > self.reached && !follows_clock
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first call after which a deadline is stuck. `deadline` gets the number of the call, and the clock.
    fn stuck_at(entries: u64, deadline: fn(u64, u64) -> u64) -> Option<u64> {
        let mut overdue = None;
        (0..3 * CALLS_MAX).find(|call| {
            let clock = 1_000_000_000 + call * 200_000;
            let deadline = Span(deadline(*call, clock));
            overdue = Overdue::after(overdue, Index(entries + call), Span(clock), deadline);
            overdue.is_some_and(|overdue| overdue.is_stuck())
        })
    }

    #[test]
    fn a_deadline_that_stays_or_follows_the_clock_is_stuck() {
        assert_eq!(stuck_at(3, |_, _| 0), Some(CALLS_MIN));
        assert_eq!(stuck_at(3, |_, _| 60_000), Some(CALLS_MIN));
        assert_eq!(stuck_at(3, |_, clock| clock), Some(CALLS_MIN));
        assert_eq!(stuck_at(3, |_, clock| clock + 60_000), Some(CALLS_MIN));
        // `Deadlines` with a period of zero that is set again whenever it ends.
        assert_eq!(
            stuck_at(3, |call, clock| call % 2 * clock),
            Some(CALLS_MIN + 1)
        );
        assert_eq!(stuck_at(1 << 40, |_, _| 0), Some(CALLS_MAX));
    }

    /// A period in the wrong unit counted as progress, so an idle leader wrote entries at full speed forever.
    #[test]
    fn a_deadline_that_creeps_for_more_calls_than_there_are_other_entries_is_stuck() {
        assert_eq!(stuck_at(3, |call, _| call * 1_000), Some(CALLS_MAX));
        assert_eq!(stuck_at(20_000, |call, _| call * 60_000), Some(20_000));
    }

    #[test]
    fn a_stuck_deadline_is_reported_at_intervals() {
        for (step, first) in [(0, CALLS_MIN), (1_000, CALLS_MAX)] {
            let mut overdue = None;
            let reports = (0..=first + REPORT_CALLS).filter_map(|call| {
                overdue = Overdue::after(overdue, Index(call), PAUSE, Span(call * step));
                overdue.as_mut()?.take_report()
            });
            assert!(reports.eq([first, first + REPORT_CALLS]));
        }
    }

    /// With pauses, it would never catch up.
    #[test]
    fn a_periodic_deadline_that_falls_behind_a_slow_disk_is_not_stuck() {
        let mut overdue = None;
        for call in 1..3 * CALLS_MAX {
            overdue = Overdue::after(overdue, Index(call), NEAR.times(5 * call), NEAR.times(call));
            assert!(!overdue.unwrap().is_stuck());
        }
    }

    #[test]
    fn backlogs_and_dense_deadlines_are_not_stuck() {
        assert_eq!(stuck_at(50_000, |call, _| call), None);
        assert_eq!(stuck_at(50_000, |call, _| call / 100), None);
        assert_eq!(stuck_at(50_000, |call, _| call / 5_000), None);
        assert_eq!(stuck_at(3, |call, clock| clock + call % 7), None);
        assert_eq!(stuck_at(3, |_, clock| clock + NEAR.0), None);
    }
}
