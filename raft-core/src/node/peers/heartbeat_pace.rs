//! The pace of regular heartbeats to a peer that has no election timer.
//!
//! On a slow host, each further heartbeat only delays the answers. Groups then stay active for
//! longer, and their heartbeats alone keep the host overloaded. So the heartbeats follow the round
//! trip, and a request costs as many on a slow host as on a fast one.
//!
//! Only a late answer proves that a peer is slow. Silence may be a loss, which only another
//! heartbeat repairs, so it lengthens the pause gradually.
//!
//! Invariant: while a group is active, each peer gets a heartbeat within a bounded number of
//! rounds.

use serde::{Deserialize, Serialize};

use crate::primitives::Round;

/// The most rounds between two heartbeats.
const ROUNDS_MAX: u8 = 40;
/// The rounds without any answer after which a peer counts as silent.
const SILENCE_MAX: u8 = 20;

/// The use of a heartbeat for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// It has all entries, and needs no more heartbeats after this one.
    Last,
    /// It is acknowledging appends, which tell it the commit index and how recent its state is.
    Busy,
    /// It is silent, so a heartbeat only finds out whether something was lost.
    Check,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeartbeatPace {
    /// The low bits of the last regular round that the peer was sent, which keeps idle leaders small. A mistake costs one heartbeat.
    sent: u16,
    waits: bool,
    /// The regular rounds since then, and those of them that found it unanswered.
    age: u8,
    late: u8,
    /// The rounds that the peer's last answer took.
    round_trip: u8,
    /// The rounds that have ended with an unanswered heartbeat since the peer's last answer.
    silence: u8,
}

impl HeartbeatPace {
    /// Returns whether to send this round to the peer. `rounds_min` is the least number of rounds
    /// before a check. A busy peer waits three times as long: it only reports its health.
    pub(crate) fn admits(&mut self, round: Round, need: Need, rounds_min: u8) -> bool {
        self.age += 1;
        let after = |round_trip: u8| round_trip.saturating_mul(3).max(rounds_min);
        let pause = if self.waits {
            self.late += 1;
            after(self.round_trip).max(self.silence / 2)
        } else {
            match need {
                Need::Last => 0,
                Need::Busy => after(self.round_trip.max(rounds_min)),
                Need::Check => after(self.round_trip),
            }
        };
        let is_due = self.age >= pause.min(ROUNDS_MAX);
        if is_due {
            self.sent = low_bits(round);
            self.waits = true;
            self.age = 0;
            self.late = 0;
        }
        self.silence = self.silence.saturating_add(self.waits.into());
        is_due
    }

    /// Forgets the round trip of a link that was down, and lets the next round pass.
    pub(crate) fn restart(&mut self) {
        *self = Self {
            silence: self.silence,
            ..Self::default()
        };
        self.expire();
    }

    /// Lets the next round pass in any case.
    pub(crate) const fn expire(&mut self) {
        self.age = ROUNDS_MAX;
    }

    /// Records that the peer needs no heartbeats for now.
    pub(crate) const fn on_idle(&mut self) {
        self.age = 0;
        self.round_trip = self.round_trip.saturating_sub(1);
    }

    /// Returns whether the peer has answered no heartbeat for so long that its leader withdraws its
    /// claim. Pulses may arrive although messages do not.
    #[inline]
    pub(crate) const fn is_silent(&self) -> bool {
        self.silence >= SILENCE_MAX
    }

    /// Records the answer to a round, which may be an earlier one.
    pub(crate) fn answered(&mut self, round: Round) {
        let silence = core::mem::take(&mut self.silence);
        if !self.waits {
            return;
        }
        let is_earlier = low_bits(round).wrapping_sub(self.sent) > u16::MAX / 2;
        if is_earlier {
            // A heartbeat was repeated although it was only late. The round of the first one has
            // counted as silent at once.
            self.round_trip = self.round_trip.max(silence.saturating_sub(1));
        } else {
            // Any heartbeats before the last one were lost, and say nothing about the round trip.
            self.waits = false;
            self.round_trip = self.late;
        }
    }

    /// Returns whether the latest regular round was left out because the peer is slow. Other
    /// repetitions then wait as well.
    pub(crate) const fn holds_back(&self) -> bool {
        self.has_skipped() && (self.waits || self.round_trip > 0)
    }

    /// Returns whether the latest regular round was left out.
    pub(crate) const fn has_skipped(&self) -> bool {
        self.age > 0
    }
}

const fn low_bits(round: Round) -> u16 {
    (round.0 & 0xffff) as u16
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Returns the rounds up to 100 in which a peer gets a heartbeat. `round_trip` tells how many
    /// rounds the answer to each one takes, if there is one.
    fn heartbeats(round_trip: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let mut pace = HeartbeatPace::default();
        let mut sent = Vec::new();
        for now in 1..=100 {
            if pace.admits(Round(now), Need::Check, 3) {
                sent.push(now);
            }
            for round in &sent {
                if round_trip(*round) == Some(now - round) {
                    pace.answered(Round(*round));
                }
            }
        }
        sent
    }

    #[test]
    fn lost_heartbeats_do_not_slow_the_later_ones_down() {
        let sent = heartbeats(|round| (round > 6).then_some(0));
        assert_eq!(sent, Vec::from_iter((3..100).step_by(3)));
    }

    #[test]
    fn a_late_answer_slows_the_heartbeats_down() {
        assert_eq!(heartbeats(|_| Some(8)), [3, 6, 9, 33, 57, 81]);
    }

    #[test]
    fn a_silent_peer_gets_ever_fewer_heartbeats() {
        assert_eq!(heartbeats(|_| None), [3, 6, 9, 14, 24, 44, 84]);
    }

    /// Repeated offers of a snapshot would add to the load of a slow peer.
    #[test]
    fn a_skipped_round_holds_repetitions_back_only_for_a_slow_or_silent_peer() {
        for (answered_in, holds_back) in [(Some(1), false), (Some(2), true), (None, true)] {
            let mut pace = HeartbeatPace::default();
            assert!(pace.admits(Round(1), Need::Last, 3));
            assert!(!pace.holds_back());
            for round in 1..=2 {
                if answered_in == Some(round) {
                    pace.answered(Round(1));
                }
                assert!(!pace.admits(Round(round + 1), Need::Check, 3));
            }
            assert_eq!(pace.holds_back(), holds_back, "{answered_in:?}");
        }
    }
}
