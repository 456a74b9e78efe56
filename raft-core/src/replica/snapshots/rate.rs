//! The rate at which a snapshot is fetched: it adapts to the speed of the link, and may have a limit.
//!
//! Heartbeats share the connection, so parts may queue up before them only for a fraction of an
//! election timeout. A transfer begins with one small part. Its *window*, the bytes on their way,
//! grows until parts arrive late, and each part is a quarter of the window. A part that is only
//! slow must not be requested again, because the repetition would make the others slower.
//!
//! Invariant: the bytes requested within any election timeout do not exceed `Options::snapshot_bytes_per_timeout` plus
//! one part.

use crate::options::Options;
use crate::primitives::{Span, Time};

/// The maximum number of election timeouts to wait for one part.
const PATIENCE_MAX: u64 = 16;

/// The length of the first part, and of the smallest. It takes 33 ms at 2 Mbit/s.
const FIRST_PART_BYTES: u64 = 8 << 10;
/// The parts in a window, unless they would be too long. One of them then takes at most an eighth
/// of an election timeout on a short link.
const PARTS_PER_WINDOW: u64 = 4;
/// The window that keeps a local link busy. A larger one takes memory, so it has to be of use.
const LOCAL_WINDOW_BYTES: u64 = 4 << 20;
/// A part has met no queue if it is late by less than an election timeout divided by this.
const PROMPT_DIVISOR: u64 = 16;
/// The most heartbeat intervals between two requests under a rate limit.
const PAUSE_HEARTBEATS_MAX: u64 = 8;

/// Returns the length of the longest part to request.
///
/// A low rate makes the parts short, so that the pauses between them stay short. The source and the
/// leader do not know that rate, and take a long pause for the end of the transfer. The heartbeat
/// interval is the measure, because it has to be shorter than the election timeouts of all nodes.
pub(super) fn longest_part(options: &Options) -> u64 {
    let rate = u128::from(options.snapshot_bytes_per_timeout);
    if rate == 0 {
        return options.snapshot_chunk_bytes;
    }
    let pause = options.heartbeat_interval.times(PAUSE_HEARTBEATS_MAX);
    let bytes = rate * u128::from(pause.0) / u128::from(options.election_timeout.0);
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    bytes.clamp(1, options.snapshot_chunk_bytes)
}

/// How much to request, and how long to wait for a part.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flow {
    /// The bytes that may be on their way; 0 stands for one smallest part.
    pub(super) window: u64,
    /// The shortest time in which a part has arrived.
    least: Span,
    /// The time to wait for a part, unless an election timeout is longer.
    patience: Span,
}

/// A part that has arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) length: u64,
    /// The time since its first request.
    pub(super) took: Span,
    /// Whether it was requested with the smallest window, and so has waited for no other part.
    pub(super) was_alone: bool,
}

impl Flow {
    pub(super) const fn new() -> Self {
        Self {
            window: 0,
            least: Span(u64::MAX),
            patience: Span(0),
        }
    }

    /// Returns the length of the next part, if the source sends at most `longest` bytes.
    pub(super) fn part_bytes(&self, longest: u64) -> u64 {
        let share = self.window / PARTS_PER_WINDOW;
        share.max(FIRST_PART_BYTES).min(longest)
    }

    /// Returns the most bytes that may be on their way or wait for the store.
    pub(super) fn unwritten_bytes_max(&self) -> u64 {
        (2 * self.window).max(LOCAL_WINDOW_BYTES)
    }

    /// Returns the longest time to wait for a part.
    pub(super) const fn longest(options: &Options) -> Span {
        options.election_timeout.times(PATIENCE_MAX)
    }

    /// Returns how long to wait for a part before it is requested again.
    pub(super) fn patience(&self, options: &Options) -> Span {
        self.patience.max(options.election_timeout)
    }

    /// Records a part. If parts queue up on the link, less is requested. `longest` is the most that
    /// the source sends at once.
    pub(super) fn arrived(&mut self, arrival: Arrival, longest: u64, options: &Options) {
        let Arrival { length, took, .. } = arrival;
        // The delay of a single small part is that of the link or of a busy node. If an earlier,
        // shorter one stayed the measure, the window would never open again.
        self.least = if arrival.was_alone {
            took
        } else {
            self.least.min(took)
        };
        self.wait(took.times(2), options);

        let timeout = options.election_timeout.0;
        let least = self.least.0;
        let prompt = least.saturating_add(timeout / PROMPT_DIVISOR);
        let usual = (timeout / 2).max(least.saturating_add(least / 2));
        let smallest = FIRST_PART_BYTES.min(longest);
        let window = self.window.max(smallest);
        // In one round trip, the window halves, stays, triples or grows by half.
        let window = if took.0 > usual {
            window.saturating_sub(length.div_ceil(2))
        } else if window >= LOCAL_WINDOW_BYTES && took.0 / 2 >= least {
            // The part has waited for a whole round trip, so the link is full.
            window
        } else if took.0 <= prompt {
            window + 2 * length
        } else {
            window + length.div_ceil(2)
        };
        let largest = longest * u64::from(options.snapshot_chunks_max);
        self.window = if window > smallest {
            window.min(largest)
        } else {
            0
        };
    }

    /// Records that no part arrived in time. The link may be slower than expected.
    pub(super) fn failed(&mut self, options: &Options) {
        self.wait(self.patience(options).times(2), options);
        self.window = 0;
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
    use alloc::collections::VecDeque;

    const LONGEST: u64 = 256 << 10;

    /// Fetches for 20 s over a link with this delay and speed. Returns the share of its speed that
    /// was used in the second half, in percent, and the longest wait of a heartbeat behind parts.
    fn fetch(round_trip: Span, bytes_per_second: u64) -> (u64, Span) {
        const SECOND: u64 = 1_000_000_000;
        let options = Options::default();
        let mut flow = Flow::new();
        let mut under_way: VecDeque<(Time, Arrival)> = VecDeque::new();
        let mut now = Time(0);
        let mut link_free = Time(0);
        let mut late_bytes = 0;
        let mut longest_queue = Span(0);
        while now < Time(20 * SECOND) {
            let awaited: u64 = under_way.iter().map(|(_, part)| part.length).sum();
            let length = flow.part_bytes(LONGEST);
            if awaited == 0 || awaited + length <= flow.window {
                let on_link = Span(length * SECOND / bytes_per_second);
                link_free = link_free.max(now) + on_link;
                longest_queue = longest_queue.max(link_free - now);
                let arrives = link_free + round_trip;
                let part = Arrival {
                    length,
                    took: arrives - now,
                    was_alone: flow.window == 0,
                };
                under_way.push_back((arrives, part));
            } else if let Some((arrives, part)) = under_way.pop_front() {
                now = arrives;
                flow.arrived(part, LONGEST, &options);
                assert!(flow.patience(&options) > part.took);
                late_bytes += part.length * u64::from(now > Time(10 * SECOND));
            }
        }
        (late_bytes * 10 / bytes_per_second, longest_queue)
    }

    /// Regression: at 8 Mbit/s, one part held up the heartbeats for an election timeout. With a
    /// round trip of 80 ms, a fast link was idle for most of the time.
    #[test]
    fn parts_are_short_on_a_slow_link_and_fill_a_long_one() {
        for round_trip in [1, 20, 80, 150].map(Span::from_millis) {
            for bytes_per_second in [250_000, 1_000_000, 10_000_000, 100_000_000] {
                let (percent, longest_queue) = fetch(round_trip, bytes_per_second);
                let case = (round_trip, bytes_per_second, percent, longest_queue);
                assert!(percent >= 85, "{case:?}");
                let timeout = Options::default().election_timeout;
                assert!(longest_queue.0 < timeout.0 * 11 / 10, "{case:?}");
            }
        }
    }

    #[test]
    fn a_local_link_gets_no_larger_window_than_it_needs() {
        let (_, longest_queue) = fetch(Span::from_millis(1), 100_000_000);
        assert!(longest_queue < Span::from_millis(50), "{longest_queue:?}");
    }

    /// A busy node answers late, however little is requested.
    #[test]
    fn the_window_opens_again_if_even_a_single_part_is_late() {
        let options = Options::default();
        let mut flow = Flow::new();
        for millis in [1].into_iter().chain([200; 100]) {
            let part = Arrival {
                length: flow.part_bytes(LONGEST),
                took: Span::from_millis(millis),
                was_alone: flow.window == 0,
            };
            flow.arrived(part, LONGEST, &options);
        }
        assert!(flow.window >= LOCAL_WINDOW_BYTES);
    }

    #[test]
    fn patience_grows_with_each_failure_up_to_a_limit() {
        let options = Options::default();
        let mut flow = Flow::new();
        flow.window = 9 * LONGEST;
        let waits = [2, 4, 8, 16, 16].map(|timeouts| {
            flow.failed(&options);
            flow.patience(&options) == options.election_timeout.times(timeouts)
        });
        assert_eq!(waits, [true; 5]);
        assert_eq!(flow.window, 0);
    }
}
