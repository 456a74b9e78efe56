//! Durations of calls of the state machine, if the driver provides a clock.

use alloc::boxed::Box;

use crate::primitives::{Index, Span, Time};

/// A slow call of the state machine, or several in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MachineCall {
    /// The method of [`StateMachine`](crate::replica::StateMachine).
    pub method: &'static str,
    /// The duration.
    pub took: Span,
    /// The last entry that was applied by then.
    pub applied: Index,
}

/// Calls of one method of the state machine so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MethodCalls {
    /// The number of calls.
    pub calls: u64,
    /// Their total duration.
    pub took: Span,
    /// The longest duration of a call. Calls in a row count as one.
    pub longest: Span,
}

/// Methods of [`StateMachine`](crate::replica::StateMachine) that are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Apply,
    Query,
    Elapsed,
    NextDeadline,
    Image,
    Restore,
    Settle,
}

const METHODS: [&str; 7] = [
    "apply",
    "query",
    "elapsed",
    "next_deadline",
    "image",
    "restore",
    "settle",
];

/// Calls of the state machine so far, by method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineCalls([MethodCalls; METHODS.len()]);

impl MachineCalls {
    /// Returns the measured methods of [`StateMachine`](crate::replica::StateMachine) and their calls.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, MethodCalls)> + use<> {
        METHODS.into_iter().zip(self.0)
    }
}

/// The figures of [`MachineCalls`]. Each task copies them, so those of a replica without a clock fit one cache line.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    counts: [u64; METHODS.len()],
    /// The durations, if there is a clock.
    timed: Option<Box<MachineCalls>>,
}

impl Totals {
    #[inline]
    pub(crate) fn copy_from(&mut self, other: &Self) {
        self.counts = other.counts;
        if let Some(timed) = &other.timed {
            **self.timed.get_or_insert_default() = **timed;
        }
    }

    /// Reads its cache lines: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(crate) fn prefetch(&self) -> u64 {
        u64::from(self.timed.is_some()) ^ self.counts[METHODS.len() - 1]
    }

    pub(crate) fn calls(&self) -> MachineCalls {
        let mut calls = self.timed.as_deref().copied().unwrap_or_default();
        for (method, count) in calls.0.iter_mut().zip(self.counts) {
            method.calls = count;
        }
        calls
    }
}

/// Measures calls.
#[derive(Debug, Default)]
// The fields that are used without a clock come first.
#[repr(C)]
pub(crate) struct Stopwatch {
    pub(crate) clock: Option<fn() -> Time>,
    pub(crate) totals: Totals,
    /// The end of the last call, or the start of the present one.
    last: Time,
    pub(crate) longest: Option<MachineCall>,
}

impl Stopwatch {
    /// Begins to measure.
    #[inline]
    pub(crate) fn start(&mut self) {
        if let Some(clock) = self.clock {
            self.last = clock();
        }
    }

    /// Counts a call.
    #[inline]
    pub(crate) const fn count(&mut self, method: Method) {
        self.totals.counts[method as usize] += 1;
    }

    /// Records the end of calls that began with the last start, or with the end of the calls before them.
    #[inline]
    pub(crate) fn ended(&mut self, method: Method, applied: Index) {
        if let Some(clock) = self.clock {
            self.ended_at(clock(), method, applied);
        }
    }

    fn ended_at(&mut self, now: Time, method: Method, applied: Index) {
        let took = now - self.last;
        self.last = now;
        let calls = &mut self.totals.timed.get_or_insert_default().0[method as usize];
        calls.took = Span(calls.took.0.saturating_add(took.0));
        calls.longest = calls.longest.max(took);
        if self.longest.is_none_or(|longest| longest.took < took) {
            self.longest = Some(MachineCall {
                method: METHODS[method as usize],
                took,
                applied,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use core::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn calls_are_measured_per_method() {
        static NOW: AtomicU64 = AtomicU64::new(0);
        let wait = |span| NOW.fetch_add(span, Ordering::Relaxed);
        let mut stopwatch = Stopwatch {
            clock: Some(|| Time(NOW.load(Ordering::Relaxed))),
            ..Stopwatch::default()
        };
        wait(100);
        stopwatch.start();
        for (method, took) in [(Method::Apply, 3), (Method::Query, 7), (Method::Apply, 5)] {
            stopwatch.count(method);
            wait(took);
            stopwatch.ended(method, Index(took));
        }
        let mut calls = stopwatch.totals.calls().iter();
        let apply = MethodCalls {
            calls: 2,
            took: Span(8),
            longest: Span(5),
        };
        assert_eq!(calls.next(), Some(("apply", apply)));
        let longest = stopwatch.longest.unwrap();
        assert_eq!((longest.method, longest.applied), ("query", Index(7)));
    }
}
