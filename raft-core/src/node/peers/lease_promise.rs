//! The parts of a lease: promises of followers, rounds of heartbeats, and the allowance for clock drift (dissertation
//! §6.4.1).
//!
//! Invariant: no lease lasts longer than the promises that it relies on, despite rounding and repeated or late
//! messages.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::message::{Cause, LeaderRound};
use crate::primitives::{Index, Round, Span, Time};

/// Returns for how long a leader may rely on a promise, by its own clock, from the time of its request.
///
/// The follower counts from the receipt of the request, which is later. Its clock may run faster by `drift_per_mille`
/// thousandths, and its first unit of time may have been almost over. The result is the longest time in which the
/// follower's clock cannot reach the end of the promise.
pub(crate) fn worth(promised: Span, drift_per_mille: u32) -> Span {
    let whole = u128::from(promised.0.saturating_sub(1));
    let worth = whole * 1_000 / (1_000 + u128::from(drift_per_mille));
    Span(u64::try_from(worth).unwrap_or_else(|_| unreachable!("it is no more than was promised")))
}

/// The lease promises of a node: until they end, it does not help to elect another leader. Empty if leases are
/// disabled.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
pub(crate) struct Promise(Option<Box<Promised>>);

#[derive(Clone, Copy, Debug, Hash, Default, Serialize, Deserialize)]
struct Promised {
    /// The end of promises from earlier boots. Their receivers are unknown.
    restored: Time,
    /// The end of the promises from this boot.
    until: Time,
    /// The latest round that requested a promise.
    asked: Option<LeaderRound>,
}

impl Promise {
    /// Returns the promises that a node has to assume if it starts at `at` and never promised more than `longest`.
    pub(crate) fn restored(at: Time, longest: Span) -> Self {
        let mut promise = Self::default();
        if longest > Span(0) {
            promise.0.get_or_insert_default().restored = at + longest;
        }
        promise
    }

    /// Promises until `until`, as requested by `asked`. Rounds may arrive in any order: the latest round and the
    /// latest end are kept.
    pub(crate) fn give(&mut self, until: Time, asked: LeaderRound) {
        let promised = self.0.get_or_insert_default();
        promised.until = promised.until.max(until);
        let later = promised
            .asked
            .is_none_or(|known| (known.term, known.round) < (asked.term, asked.round));
        if later {
            promised.asked = Some(asked);
        }
    }

    /// Returns the end of all promises.
    pub(crate) fn end(&self) -> Time {
        self.0
            .as_ref()
            .map_or(Time(0), |promised| promised.restored.max(promised.until))
    }

    /// Returns whether a promise forbids taking part in an election with this cause.
    pub(crate) fn binds(&self, now: Time, cause: Cause) -> bool {
        let Some(promised) = &self.0 else {
            return false;
        };
        let released = match (cause, promised.asked) {
            // A later leader was elected only after the leases of all earlier ones had ended.
            (Cause::Transfer(back), Some(asked)) => {
                let same_leader = back.leader == asked.leader && back.term == asked.term;
                asked.term < back.term || (same_leader && asked.round <= back.round)
            }
            (Cause::Transfer(_) | Cause::Timeout, _) => false,
        };
        now < promised.restored || (now < promised.until && !released)
    }
}

/// The number of intervals into which the remembered time is divided.
const PARTS: usize = 64;

/// The initial capacity: the number of heartbeats in the remembered time. Most leaders start no further rounds for
/// reads.
const BEATS: usize = 8;

/// The start times of a leader's rounds, and whether its promises were released.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Rounds {
    /// The first round of each interval and its start time, which also counts for the following rounds of the
    /// interval.
    begun: VecDeque<(Round, Time)>,
    /// The last round whose promises were released, and the last entry of the log at that time.
    released: Option<Box<(Round, Index)>>,
}

impl Rounds {
    pub(crate) fn new() -> Self {
        Self {
            // Enough for heartbeats without reads between them.
            begun: VecDeque::with_capacity(BEATS),
            released: None,
        }
    }

    /// Records the start of a round. Rounds of the last `window` are remembered, in a limited number of intervals, so
    /// that reads may start any number of rounds.
    pub(crate) fn begin(&mut self, round: Round, now: Time, window: Span) {
        let part = Span(window.0.div_ceil(PARTS as u64).max(1));
        if let Some((last, at)) = self.begun.back() {
            assert!(round > *last, "rounds are numbered upwards");
            if now < *at + part {
                return;
            }
        }
        while self.begun.front().is_some_and(|(_, at)| *at + window < now) {
            self.begun.pop_front();
        }
        self.begun.push_back((round, now));
    }

    /// Returns the start time of the round or a slightly earlier time, or `None` if the round is no longer remembered.
    pub(crate) fn begun_at(&self, round: Round) -> Option<Time> {
        let position = self.begun.partition_point(|(first, _)| *first <= round);
        Some(self.begun[position.checked_sub(1)?].1)
    }

    /// Releases the promises up to `round`. `last` is the last entry of the log.
    pub(crate) fn release(&mut self, round: Round, last: Index) {
        self.begun.clear();
        self.released = Some(Box::new((round, last)));
    }

    /// Returns whether the leader may request promises and rely on them: it never released any, or an entry appended
    /// since then is committed (S42).
    pub(crate) fn may_ask(&self, committed: Index) -> bool {
        self.released
            .as_deref()
            .is_none_or(|&(_, last)| committed > last)
    }

    /// Returns whether the promises up to this round were released and none was requested since. Later rounds may be
    /// released, too: each heartbeat repeats the request to take over.
    pub(crate) fn is_released(&self, round: Round, committed: Index) -> bool {
        self.released
            .as_deref()
            .is_some_and(|&(back, last)| round <= back && committed <= last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::primitives::{Member, Term};

    fn asked(term: u64, round: u64) -> LeaderRound {
        LeaderRound {
            leader: Member::of(term),
            term: Term(term),
            round: Round(round),
        }
    }

    properties! {
        /// S39: the lease ends before the promise, even if the follower's clock is faster by the whole bound and its
        /// first unit of time was almost over.
        fn a_lease_ends_before_the_promise_does(promised: u64, drift: u32) -> bool {
            let drift = drift % 501;
            let worth = u128::from(worth(Span(promised), drift).0);
            // The time that the fast clock counts while the slow one counts `worth`, in thousandths.
            let counters = worth * u128::from(1_000 + drift);
            promised == 0 || counters <= u128::from(promised - 1) * 1_000
        }

        /// The remembered time of a round is its start or earlier by less than one interval, and memory is bounded.
        fn the_remembered_start_of_a_round_is_never_too_late(steps: alloc::vec::Vec<u8>, window: u16) -> bool {
            let window = Span(u64::from(window));
            let mut rounds = Rounds::new();
            let mut now = Time(0);
            let mut truth = alloc::vec::Vec::new();
            for step in steps {
                now = now + Span(u64::from(step));
                truth.push(now);
                rounds.begin(Round(truth.len() as u64), now, window);
            }
            let part = window.0.div_ceil(PARTS as u64).max(1);
            rounds.begun.len() <= PARTS + 2 && truth.iter().enumerate().all(|(position, at)| {
                match rounds.begun_at(Round(position as u64 + 1)) {
                    Some(begun) => begun <= *at && *at < begun + Span(part),
                    None => *at + window < now + Span(part),
                }
            })
        }
    }

    /// Returns the smallest bound on clock drift with which a lease ends before its promise, if the leader's clock is
    /// slower and the follower's faster by `slewed` parts per million.
    fn drift_between(slewed: u128) -> Option<u32> {
        let promised = Span::from_millis(250);
        (0..=500).find(|drift| {
            let lease = u128::from(worth(promised, *drift).0);
            let counters = lease * (1_000_000 + slewed) / (1_000_000 - slewed);
            counters < u128::from(promised.0)
        })
    }

    /// Regression: time servers corrected two clocks in opposite directions, and a leader answered from a lease that had
    /// ended. The default bound was 50.
    #[test]
    fn the_default_bound_covers_clocks_that_are_corrected_in_opposite_directions() {
        // chrony corrects by up to 83,333 ppm by default, and Linux allows 100,000 ppm, besides 500 ppm for the
        // frequency (chrony.conf(5), adjtimex(2)).
        let needed = [83_333, 100_000, 100_500].map(drift_between);
        assert_eq!(needed, [Some(182), Some(223), Some(224)]);
        assert!(needed[2] < Some(Options::default().clock_drift_per_mille));
    }

    #[test]
    fn a_promise_of_zero_length_does_not_bind() {
        let mut promise = Promise::restored(Time(50), Span(0));
        assert!(!promise.binds(Time(0), Cause::Timeout));
        promise.give(Time(60), asked(1, 1));
        assert!(promise.binds(Time(59), Cause::Timeout));
        assert!(!promise.binds(Time(60), Cause::Timeout));
    }

    /// S42: a leader releases its own promises up to a round, and those to earlier leaders, but no later ones.
    #[test]
    fn a_leader_releases_promises_only_up_to_a_round() {
        let mut promise = Promise::restored(Time(0), Span(0));
        promise.give(Time(100), asked(2, 5));
        for (back, binds) in [
            (asked(2, 4), true),
            (asked(2, 5), false),
            (asked(2, 6), false),
            (asked(1, 9), true),
            // This leader was elected after the leases of all earlier ones had ended.
            (asked(3, 9), false),
        ] {
            assert_eq!(promise.binds(Time(99), Cause::Transfer(back)), binds);
        }
        // A late message does not hide the later promise.
        promise.give(Time(100), asked(2, 3));
        assert!(promise.binds(Time(99), Cause::Transfer(asked(2, 4))));
    }

    /// S43: the receiver of an earlier boot's promise is unknown.
    #[test]
    fn promises_from_an_earlier_boot_are_never_released() {
        let mut promise = Promise::restored(Time(10), Span(100));
        promise.give(Time(50), asked(2, 5));
        let back = Cause::Transfer(asked(2, 5));
        assert!(promise.binds(Time(109), back));
        assert!(!promise.binds(Time(110), back));
    }

    #[test]
    fn the_longest_promise_determines_the_end() {
        let mut promise = Promise::restored(Time(10), Span(100));
        assert_eq!(promise.end(), Time(110));
        promise.give(Time(90), asked(2, 5));
        assert_eq!(promise.end(), Time(110));
        promise.give(Time(200), asked(2, 6));
        assert_eq!(promise.end(), Time(200));
    }

    #[test]
    fn a_round_is_forgotten_after_its_window() {
        let window = Span(640);
        let mut rounds = Rounds::new();
        rounds.begin(Round(1), Time(0), window);
        rounds.begin(Round(2), Time(640), window);
        assert_eq!(rounds.begun_at(Round(1)), Some(Time(0)));
        rounds.begin(Round(3), Time(650), window);
        assert_eq!(rounds.begun_at(Round(1)), None);
    }
}
