//! Durations of calls of the state machine, if the driver provides a clock.

use crate::types::{Index, Span, Time};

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

/// Measures calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stopwatch {
    pub(crate) clock: Option<fn() -> Time>,
    /// The end of the last call, or the start of the present one.
    last: Time,
    pub(crate) calls: MachineCalls,
    pub(crate) longest: Option<MachineCall>,
}

impl Stopwatch {
    /// Begins to measure.
    pub(crate) fn start(&mut self) {
        if let Some(clock) = self.clock {
            self.last = clock();
        }
    }

    /// Counts a call.
    pub(crate) const fn count(&mut self, method: Method) {
        self.calls.0[method as usize].calls += 1;
    }

    /// Records the end of calls that began with the last start, or with the end of the calls before them.
    pub(crate) fn ended(&mut self, method: Method, applied: Index) {
        let Some(clock) = self.clock else {
            return;
        };
        let now = clock();
        let took = now - self.last;
        self.last = now;
        let calls = &mut self.calls.0[method as usize];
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
        let mut calls = stopwatch.calls.iter();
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
