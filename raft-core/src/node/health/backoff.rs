//! Exponential back-off for actions that a node repeats without a request.

use serde::{Deserialize, Serialize};

use crate::primitives::{Span, Time};

/// The longest pause, in multiples of the first one.
const FACTOR_MAX: u64 = 16;

/// The pause after a failure. It doubles if the next attempt fails, too.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Backoff {
    until: Time,
    pause: Span,
}

impl Backoff {
    /// No failure is known.
    pub(crate) const NONE: Self = Self {
        until: Time(0),
        pause: Span(0),
    };

    /// Records a failure. One during the pause only restarts it.
    pub(crate) fn fail(&mut self, now: Time, first: Span) {
        if self.is_over(now) {
            self.pause = first;
        } else if self.allows(now) {
            self.pause = self.pause.times(2).min(first.times(FACTOR_MAX));
        }
        self.until = now + self.pause;
    }

    /// Returns whether the pause has ended.
    pub(crate) fn allows(self, now: Time) -> bool {
        now >= self.until
    }

    /// Returns whether the last failure is so old that it does not lengthen the next pause.
    pub(crate) fn is_over(self, now: Time) -> bool {
        now >= self.until + self.pause.times(2)
    }
}
