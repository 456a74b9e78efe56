//! The pace of regular heartbeats to a peer that has no election timer.
//!
//! On a slow host, each further heartbeat only delays the answers. Groups then stay active for longer, and their heartbeats alone
//! keep the host overloaded. So the heartbeats follow the round trip, and a request costs as many on a slow host as on a fast one.
//!
//! Invariant: while a group is active, each peer gets a heartbeat within a bounded number of rounds.

use serde::{Deserialize, Serialize};

use crate::types::Round;

/// The most rounds between two heartbeats.
const ROUNDS_MAX: u8 = 40;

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
    /// The value of `late` for the heartbeat before.
    late_before: u8,
}

impl HeartbeatPace {
    /// Returns whether to send this round to the peer. `rounds_min` is the least number of rounds before
    /// a check. A busy peer waits three times as long: it only reports its health.
    pub(crate) fn admits(&mut self, round: Round, need: Need, rounds_min: u8) -> bool {
        self.age += 1;
        let after = |late: u8| late.saturating_mul(3).max(rounds_min).min(ROUNDS_MAX);
        let is_due = if self.waits {
            self.late += 1;
            self.age >= after(self.late_before)
        } else {
            match need {
                Need::Last => true,
                Need::Busy => self.age >= after(self.late.max(rounds_min)),
                Need::Check => self.age >= after(self.late),
            }
        };
        if is_due {
            *self = Self {
                sent: low_bits(round),
                waits: true,
                age: 0,
                late: 0,
                late_before: self.late,
            };
        }
        is_due
    }

    /// Lets the next round pass in any case.
    pub(crate) const fn expire(&mut self) {
        self.age = ROUNDS_MAX;
    }

    /// Records that the peer needs no heartbeats for now.
    pub(crate) const fn on_idle(&mut self) {
        self.age = 0;
        self.late = self.late.saturating_sub(1);
    }

    /// Returns whether the last heartbeat has no answer yet.
    pub(crate) const fn waits(&self) -> bool {
        self.waits
    }

    /// Records the answer to a round, which may be an earlier one.
    pub(crate) const fn answered(&mut self, round: Round) {
        self.waits &= low_bits(round).wrapping_sub(self.sent) > u16::MAX / 2;
    }

    /// Returns whether the latest regular round was left out because the peer is slow. Other repetitions then wait as well.
    pub(crate) const fn holds_back(&self) -> bool {
        self.has_skipped() && self.late > 0
    }

    /// Returns whether the latest regular round was left out.
    pub(crate) const fn has_skipped(&self) -> bool {
        self.age > 0
    }
}

const fn low_bits(round: Round) -> u16 {
    (round.0 & 0xffff) as u16
}
