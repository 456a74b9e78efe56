//! Decides which state machines the driving thread calls itself. All others are called in the pool.
//!
//! A direct call needs both: a small [`CallDebt`] of its state machine, and room in the [`CallBudget`] of the whole host.
//!
//! This code runs on the driving thread, except for `call_limits`, which the start of a host calls. A call here is one task: all
//! calls that are due for one state machine, measured together.
//!
//! Invariant: calls that turn out to be slow take about a tenth of that thread's time at most, however many groups have them.

use raft_core::{Options, Span, Time};

use crate::runtime::main_loop::threads::CallLimits;

/// The longest quick call. The way through the pool takes a few microseconds of the driving thread, too.
pub(super) const QUICK: Span = Span(20_000);
/// The debt in nanoseconds up to which a state machine is called directly, and the most that a call below [`BURST`] adds to it. One
/// such call is therefore forgiven: it usually means that the system has suspended the thread.
const DEBT_ALLOWED: u64 = 32 * QUICK.0;
/// The highest debt. A state machine that has it leaves the pool after 64 quick calls.
const DEBT_MAX: u64 = 3 * DEBT_ALLOWED;
/// The longest time for which one call delays other groups. Then another thread takes over, and drives on.
const TAKEOVER_MAX: Span = Span::from_millis(20);
/// The number of threads that may be left behind in slow calls.
const SLOW_CALLS_MAX: usize = 16;
/// Slow calls may take `1 / SHARE` of the time of the driving thread.
const SHARE: u64 = 10;
/// The time that slow calls may take in a row, before all calls go to the pool for a while.
const BURST: Span = Span::from_millis(10);

/// Returns the limits for the calls on the driving thread of a host. It is taken over sooner than that of a server, because all
/// groups wait for it.
pub(crate) fn call_limits(options: &Options) -> CallLimits {
    let limits = CallLimits::of_server(options);
    CallLimits {
        takeover: limits.takeover.min(TAKEOVER_MAX),
        slow_calls_max: SLOW_CALLS_MAX,
        ..limits
    }
}

/// The nanoseconds by which the recent calls of one state machine have exceeded [`QUICK`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallDebt(u64);

impl CallDebt {
    /// Returns whether the next call is likely to be quick, so that the driving thread may make it.
    pub(super) const fn is_quick(self) -> bool {
        self.0 <= DEBT_ALLOWED
    }

    /// Counts a call. Each one repays [`QUICK`], so the debt grows only by the time beyond that.
    #[inline]
    pub(super) const fn begin_call(&mut self) {
        self.0 = self.0.saturating_sub(QUICK.0);
    }

    /// Adds the duration of a call, unless it was quick.
    pub(super) fn end_call(&mut self, took: Span) {
        if took >= BURST {
            // This call alone has used up a burst of the whole host, so it is not forgiven.
            self.0 = DEBT_MAX;
        } else if took > QUICK {
            self.0 = DEBT_MAX.min(self.0 + took.0.min(DEBT_ALLOWED));
        }
    }
}

/// The time that the driving thread has lost to slow calls, as a leaky bucket.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallBudget {
    /// The time at which the bucket is empty: each slow call moves it by [`SHARE`] times its duration.
    paid_at: Time,
}

impl CallBudget {
    /// Returns whether the driving thread may call state machines now.
    #[inline]
    pub(super) fn allows(self, now: Time) -> bool {
        // A burst of slow calls moves `paid_at` by `SHARE * BURST`, while the clock advances by `BURST`.
        self.paid_at < now + BURST.times(SHARE - 1)
    }

    /// Notes a slow call for which the driving thread has waited until now.
    #[inline]
    pub(super) fn note(&mut self, now: Time, took: Span) {
        // No call delays the host for longer, so the rest was a pause of the whole process.
        let took = took.min(TAKEOVER_MAX);
        let begun = Time(now.0.saturating_sub(took.0));
        // An empty bucket earns no credit: the time without slow calls does not count.
        self.paid_at = self.paid_at.max(begun) + took.times(SHARE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_goes_to_the_pool_after_slow_calls_and_returns_after_quick_ones() {
        let is_quick_after = |runs: &[(usize, Span)]| {
            let mut debt = CallDebt::default();
            for &(calls, took) in runs {
                for _ in 0..calls {
                    debt.begin_call();
                    debt.end_call(took);
                }
            }
            debt.is_quick()
        };
        let slow = Span::from_millis(1);
        assert!(is_quick_after(&[(1_000, QUICK)]));
        assert!(is_quick_after(&[(1, slow), (32, QUICK), (1, slow)]));
        assert!(!is_quick_after(&[(2, slow)]));
        assert!(!is_quick_after(&[(32, QUICK.times(2))]));
        assert!(!is_quick_after(&[(1, BURST), (63, QUICK)]));
        assert!(is_quick_after(&[(1_000, BURST), (64, QUICK)]));
    }

    #[test]
    fn slow_calls_of_any_number_of_groups_take_a_tenth_of_the_time() {
        let period = Span::from_millis(10_000);
        for took in [QUICK.times(2), Span::from_millis(1), TAKEOVER_MAX] {
            let mut budget = CallBudget::default();
            let mut now = Time(0);
            let mut lost = 0;
            let mut in_a_row = 0;
            while now.0 < period.0 {
                if budget.allows(now) {
                    budget.note(now + took, took);
                    lost += took.0;
                    in_a_row += took.0;
                    assert!(in_a_row <= BURST.0 + took.0);
                } else {
                    in_a_row = 0;
                }
                now = now + took;
            }
            assert!(
                lost.abs_diff(period.0 / SHARE) <= BURST.0 + took.0,
                "{took:?}: {lost}"
            );
        }
    }
}
