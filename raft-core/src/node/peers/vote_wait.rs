//! The waits for votes and for contact with a majority, which grow on slow disks and long links.
//!
//! An election takes two round trips and two syncs. If its timer is shorter, every attempt expires
//! before its ballots arrive. So a node without a leader measures how long its ballots take, and
//! waits twice as long. The random part of the timer grows with it, because slow elections overlap
//! more easily.
//!
//! A back-off after each failed election would be simpler. But it also grows during a partition,
//! and then delays the election after it.
//!
//! Invariant: only a late ballot lengthens a wait, and never beyond `TIMEOUTS_MAX`. A follower
//! waits for its leader as long as configured, and no lease or promise depends on these waits.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::collections::lazy_box::Initial;
use crate::primitives::{Span, Time};

/// The longest wait, in election timeouts.
const TIMEOUTS_MAX: u8 = 16;

/// The factor by which a wait is longer than configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stretch(u8);

impl Stretch {
    pub(crate) const NONE: Self = Self(1);

    /// Returns the factor for ballots that take this long.
    fn for_delay(delay: Span, election_timeout: Span) -> Self {
        if delay <= election_timeout {
            return Self::NONE;
        }
        let timeouts = delay.times(2).0.div_ceil(election_timeout.0);
        Self(u8::try_from(timeouts).unwrap_or(u8::MAX).min(TIMEOUTS_MAX))
    }

    pub(crate) fn of(self, configured: Span) -> Span {
        configured.times(self.0.into())
    }
}

impl Default for Stretch {
    fn default() -> Self {
        Self::NONE
    }
}

/// The lengths of timers are not hashed: the explorer lets them expire in every order anyway.
impl Hash for Stretch {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

/// The delays of a node's ballots since it last knew a leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VoteWait {
    /// The latest campaigns. Enough of them are kept to measure the longest wait.
    campaigns: VecDeque<Begun>,
    /// The factor for the latest ballot. Only the latest counts, because a connection may deliver
    /// old requests after a partition, and ends with a recent one.
    latest: Stretch,
    /// The factor from the previous attempt. It lasts for the whole of the present one: a quick
    /// pre-vote says nothing about the disks for which the votes will wait.
    previous: Stretch,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Begun {
    /// The counter in the session of the campaign.
    counter: u64,
    at: Time,
}

/// Apart from the lengths of timers, it only refuses pre-votes, which may as well be lost.
impl Hash for VoteWait {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

impl Initial for VoteWait {
    const INITIAL: &'static Self = &Self {
        campaigns: VecDeque::new(),
        latest: Stretch::NONE,
        previous: Stretch::NONE,
    };
}

impl VoteWait {
    pub(crate) fn stretch(&self) -> Stretch {
        self.latest.max(self.previous)
    }

    /// Begins an attempt, which is a pre-vote and the election after it. Without a late ballot
    /// during the previous one, it has the configured timeout again.
    pub(crate) fn begin_attempt(&mut self) {
        self.previous = core::mem::take(&mut self.latest);
    }

    pub(crate) fn note_campaign(&mut self, counter: u64, now: Time) {
        if self.campaigns.len() > TIMEOUTS_MAX.into() {
            self.campaigns.pop_front();
        }
        self.campaigns.push_back(Begun { counter, at: now });
    }

    /// Measures a ballot of any recent campaign.
    pub(crate) fn note_ballot(&mut self, counter: u64, now: Time, election_timeout: Span) {
        if let Some(begun) = self.campaigns.iter().find(|begun| begun.counter == counter) {
            self.latest = Stretch::for_delay(now - begun.at, election_timeout);
        }
    }

    /// Returns whether ballots are known to be late, and those of the latest campaign are not due
    /// yet. That is at most half of its time, so a node that cannot win lets its rivals try.
    pub(crate) fn awaits_late_ballots(&self, now: Time, election_timeout: Span) -> bool {
        let delay = Span(self.stretch().of(election_timeout).0 / 2);
        let is_under_way = |begun: &Begun| now < begun.at + delay;
        self.stretch() > Stretch::NONE && self.campaigns.back().is_some_and(is_under_way)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Span = Span(100);

    /// Returns a node that has begun the attempts 1 to `last`, one in each timeout.
    fn unanswered(last: u64) -> VoteWait {
        let mut wait = VoteWait::INITIAL.clone();
        for counter in 1..=last {
            wait.begin_attempt();
            wait.note_campaign(counter, Time(counter * TIMEOUT.0));
        }
        wait
    }

    #[test]
    fn a_late_ballot_gives_twice_its_delay_up_to_the_cap() {
        for (delay, timeouts) in [
            (0, 1),
            (100, 1),
            (101, 3),
            (400, 8),
            (800, 16),
            (1 << 60, 16),
        ] {
            let mut wait = unanswered(1);
            wait.note_ballot(1, Time(100 + delay), TIMEOUT);
            assert_eq!(wait.stretch(), Stretch(timeouts), "{delay}");
        }
    }

    #[test]
    fn silence_lengthens_nothing_and_takes_bounded_memory() {
        let mut wait = unanswered(1_000);
        wait.note_ballot(1, Time(100_000), TIMEOUT);
        assert_eq!(wait.stretch(), Stretch::NONE);
        assert_eq!(wait.campaigns.len(), 17);
    }

    #[test]
    fn requests_that_arrive_together_after_a_partition_lengthen_nothing() {
        let mut wait = unanswered(10);
        for counter in 1..=10 {
            wait.note_ballot(counter, Time(1_050), TIMEOUT);
        }
        assert_eq!(wait.stretch(), Stretch::NONE);
    }

    #[test]
    fn late_ballots_are_awaited_for_half_of_the_wait() {
        let mut wait = unanswered(4);
        assert!(!wait.awaits_late_ballots(Time(400), TIMEOUT));
        wait.note_ballot(1, Time(400), TIMEOUT);
        assert!(wait.awaits_late_ballots(Time(699), TIMEOUT));
        assert!(!wait.awaits_late_ballots(Time(700), TIMEOUT));
    }

    #[test]
    fn a_long_wait_lasts_for_one_attempt_after_the_last_late_ballot() {
        let mut wait = unanswered(3);
        wait.note_ballot(1, Time(350), TIMEOUT);
        wait.begin_attempt();
        wait.note_campaign(4, Time(400));
        wait.note_ballot(4, Time(401), TIMEOUT);
        assert_eq!(wait.stretch(), Stretch(5));
        wait.begin_attempt();
        assert_eq!(wait.stretch(), Stretch::NONE);
    }
}
