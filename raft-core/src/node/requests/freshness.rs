//! The age of a node's state.
//!
//! Invariant: a state of age `a` contains everything that was committed `a` ago.

use alloc::boxed::Box;
use core::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::primitives::{Index, Span, Time};

/// Times at which the node learned which index makes its state up to date.
///
/// Two of the indexes that are not applied yet are kept: the next one, so that the age is known even if the state is
/// always slightly behind, and the latest.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
pub(crate) struct Freshness {
    /// The state contains everything that was committed at this time. It is stored plus one, so that `None` takes no space.
    known: Option<NonZeroU64>,
    /// The indexes that are not applied yet. `None` while the state is up to date, as in an idle group.
    ahead: Option<Box<Ahead>>,
}

/// Indexes that are not applied yet.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Ahead {
    /// When the node learned that its state is not up to date.
    since: Time,
    next: Mark,
    latest: Option<Mark>,
}

/// A time, and an index that is not below any entry committed at that time.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Mark {
    index: Index,
    at: Time,
}

const fn stored(time: Time) -> Option<NonZeroU64> {
    NonZeroU64::new(time.0.saturating_add(1))
}

impl Freshness {
    /// Records that everything committed by `at` lies at or before `index`. `applied` is the last
    /// applied index.
    pub(crate) fn note(&mut self, index: Index, at: Time, applied: Index, now: Time) {
        let mark = Mark { index, at };
        match &mut self.ahead {
            None if index <= applied => self.known = self.known.max(stored(at)),
            None => {
                self.ahead = Some(Box::new(Ahead {
                    since: now,
                    next: mark,
                    latest: None,
                }));
            }
            // The new mark is later and is reached no later, so it replaces all others, even if they were correct.
            Some(ahead) if index <= ahead.next.index && ahead.next.at <= at => {
                ahead.next = mark;
                ahead.latest = None;
            }
            Some(ahead) => ahead.latest = Some(mark),
        }
        self.advance(applied);
    }

    /// Records that the state machine has applied everything up to `applied`.
    #[inline]
    pub(crate) fn advance(&mut self, applied: Index) {
        while let Some(ahead) = &mut self.ahead
            && ahead.next.index <= applied
        {
            self.known = self.known.max(stored(ahead.next.at));
            match ahead.latest.take() {
                Some(latest) => ahead.next = latest,
                None => self.ahead = None,
            }
        }
    }

    /// Returns the last index that is known to be committed and not applied yet, if there is any.
    pub(crate) fn awaits(&self) -> Option<Index> {
        let ahead = self.ahead.as_ref()?;
        Some(ahead.latest.map_or(ahead.next.index, |mark| mark.index))
    }

    /// Returns the maximum age of the state, or `None` if it is unknown.
    #[inline]
    pub(crate) fn age(&self, now: Time) -> Option<Span> {
        self.known().map(|known| now - known)
    }

    /// Returns whether the state has been up to date since the start.
    pub(crate) const fn has_caught_up(&self) -> bool {
        self.known.is_some()
    }

    /// Returns for how long the node has known of entries that its state lacks, without a break.
    pub(crate) fn time_behind(&self, now: Time) -> Span {
        let ahead = self.ahead.as_ref();
        ahead.map_or(Span(0), |ahead| now - ahead.since)
    }

    /// Returns how far the state is behind the entries that are known to be committed; `None` if it
    /// has never been up to date.
    ///
    /// Two marks give no exact value. With a steady lag, the next one is at most as old as the lag,
    /// and the state at most twice as old. The result is therefore never too high then.
    pub(crate) fn lag(&self, now: Time) -> Option<Span> {
        let half_age = Span(self.age(now)?.0 / 2);
        let ahead = self.ahead.as_ref();
        Some(ahead.map_or(Span(0), |ahead| half_age.max(now - ahead.next.at)))
    }

    #[inline]
    fn known(&self) -> Option<Time> {
        self.known.map(|known| Time(known.get() - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    properties! {
        /// Compared with all marks: the state is never reported as newer than it is, and its age is exact once
        /// everything committed is applied.
        fn the_reported_age_is_never_too_low(steps: Vec<(bool, u8)>) -> bool {
            let mut freshness = Freshness::default();
            let mut now = Time(0);
            let mut committed = Index(0);
            let mut applied = Index(0);
            let mut marks: Vec<(Index, Time)> = Vec::new();
            for (noted, by) in steps {
                now = now + Span(1);
                let by = u64::from(by % 8);
                if noted {
                    committed = Index(committed.0 + by);
                    marks.push((committed, now));
                    freshness.note(committed, now, applied, now);
                } else {
                    applied = Index((applied.0 + by).min(committed.0));
                    freshness.advance(applied);
                }
                let reached = marks.iter().filter(|(index, _)| *index <= applied);
                let truth = reached.map(|(_, at)| *at).max();
                assert!(freshness.known() <= truth);
                assert!(applied != committed || freshness.known() == truth);
            }
            true
        }
    }

    #[test]
    fn a_constant_apply_lag_keeps_the_age_bounded() {
        let mut freshness = Freshness::default();
        for step in 1..100 {
            let applied = Index(step * 10 - 15 * u64::from(step > 1));
            freshness.note(Index(step * 10), Time(step), Index(0), Time(step));
            freshness.advance(applied);
        }
        assert!(freshness.age(Time(100)).is_some_and(|age| age <= Span(4)));
    }

    #[test]
    fn a_state_lags_only_once_it_was_up_to_date_and_while_it_lacks_entries() {
        let mut freshness = Freshness::default();
        freshness.note(Index(5), Time(10), Index(0), Time(10));
        assert_eq!(freshness.lag(Time(100)), None);
        freshness.advance(Index(5));
        assert_eq!(freshness.lag(Time(100)), Some(Span(0)));
        freshness.note(Index(6), Time(70), Index(5), Time(70));
        assert_eq!(freshness.lag(Time(100)), Some(Span(45)));
        assert_eq!(freshness.lag(Time(200)), Some(Span(130)));
        assert_eq!(freshness.time_behind(Time(100)), Span(30));
    }

    /// A leader that is replaced may have announced an index that is never committed.
    #[test]
    fn a_later_lower_commit_index_replaces_a_higher_one() {
        let mut freshness = Freshness::default();
        freshness.note(Index(100), Time(1), Index(0), Time(1));
        freshness.note(Index(10), Time(2), Index(0), Time(2));
        freshness.advance(Index(10));
        assert_eq!(freshness.age(Time(5)), Some(Span(3)));
    }
}
