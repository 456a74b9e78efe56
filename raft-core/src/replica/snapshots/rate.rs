//! The rate at which a snapshot is fetched: it adapts to the speed of the link, and may have a limit.
//!
//! Heartbeats share the connection, so few parts may queue up before them. A part that is only slow must not be requested
//! again, because the repetition would make the others slower.
//!
//! Invariant: the bytes requested within any election timeout do not exceed `Options::snapshot_bytes_per_timeout` plus
//! one part.

use crate::options::Options;
use crate::types::{Span, Time};

/// The maximum number of election timeouts to wait for one part.
const PATIENCE_MAX: u64 = 16;

/// How many parts to request, and how long to wait for one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flow {
    /// The number of parts that may be on their way.
    pub(super) parts: u32,
    /// The shortest time in which a part has arrived.
    least: Span,
    /// The time to wait for a part, unless an election timeout is longer.
    patience: Span,
}

impl Flow {
    pub(super) const fn new() -> Self {
        Self {
            parts: 1,
            least: Span(u64::MAX),
            patience: Span(0),
        }
    }

    /// Returns the longest time to wait for a part.
    pub(super) const fn longest(options: &Options) -> Span {
        options.election_timeout.times(PATIENCE_MAX)
    }

    /// Returns how long to wait for a part before it is requested again.
    pub(super) fn patience(&self, options: &Options) -> Span {
        self.patience.max(options.election_timeout)
    }

    /// Records how long a part took to arrive. If parts queue up on the link, fewer are requested.
    pub(super) fn arrived(&mut self, took: Span, options: &Options) {
        self.least = self.least.min(took);
        self.wait(took.times(2), options);
        let least = self.least.0;
        let usual = (options.election_timeout.0 / 2).max(least.saturating_add(least / 2));
        self.parts = if took.0 <= usual {
            (self.parts + 1).min(options.snapshot_chunks_max)
        } else {
            (self.parts - 1).max(1)
        };
    }

    /// Records that no part arrived in time. The link may be slower than expected.
    pub(super) fn failed(&mut self, options: &Options) {
        self.wait(self.patience(options).times(2), options);
        self.parts = 1;
    }

    fn wait(&mut self, patience: Span, options: &Options) {
        self.patience = patience.min(Self::longest(options));
    }
}

/// Spaces requests according to the bytes that they ask for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// No request is sent before this time.
    pub(super) next: Time,
    /// Delay after the latest request.
    pub(super) apart: Span,
}

impl Pace {
    /// Records a request for `bytes` bytes.
    pub(super) fn took(&mut self, now: Time, bytes: u64, options: &Options) {
        self.apart = options.time_to_fetch(bytes);
        self.next = now + self.apart;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    /// Regression: on a link of 30 Mbit/s, a snapshot of 10 MB never arrived. Parts that were on their way were requested
    /// again and again.
    #[test]
    fn a_slow_link_carries_few_parts_and_no_repetitions() {
        let options = Options::default();
        let timeout = options.election_timeout.0;
        for (per_part, parts, waits) in [(1, 16, 1), (timeout, 2, 4), (3 * timeout, 2, 12)] {
            let mut flow = Flow::new();
            let mut most = Vec::new();
            for _ in 0..100 {
                // All parts that were requested arrive one after the other.
                let took = Span(per_part * u64::from(flow.parts));
                flow.arrived(took, &options);
                most.push(flow.parts);
                assert!(flow.patience(&options) > took);
            }
            assert_eq!(most.iter().max(), Some(&parts), "{per_part}");
            let longest = Span(waits * timeout);
            assert!(flow.patience(&options) <= longest, "{per_part}");
        }
    }

    #[test]
    fn patience_grows_with_each_failure_up_to_a_limit() {
        let options = Options::default();
        let mut flow = Flow::new();
        flow.parts = 9;
        let waits = [2, 4, 8, 16, 16].map(|timeouts| {
            flow.failed(&options);
            flow.patience(&options) == options.election_timeout.times(timeouts)
        });
        assert_eq!(waits, [true; 5]);
        assert_eq!(flow.parts, 1);
    }
}
