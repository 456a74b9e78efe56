//! The output that a connection has carried recently.
//!
//! Output leaves in order. So a slow link must not get more of it than it carries in about a second, or one group's replies keep
//! all others waiting.

use crate::{Span, Time};

/// The present period and the one before together cover between half a second and a second.
const PERIOD: Span = Span::from_millis(500);
/// The output that any link may have.
const BYTES_MIN: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Throughput {
    /// The bytes of the present period, and of the one before.
    present: usize,
    before: usize,
    /// The end of the present period.
    ends: Time,
}

impl Throughput {
    /// Counts bytes that were written. Begins a new period if the present one is over.
    pub(super) fn note(&mut self, bytes: usize, now: Time) {
        if self.ends <= now {
            // After a whole period without output, the old count says nothing about the link any more.
            self.before = if now < self.ends + PERIOD {
                self.present
            } else {
                0
            };
            self.present = 0;
            self.ends = now + PERIOD;
        }
        self.present = self.present.saturating_add(bytes);
    }

    /// Returns the unsent output from which the link is busy, so that further queries and polls wait. On a fast link, it doubles with
    /// each round of replies.
    pub(super) fn bytes_max(&self) -> usize {
        self.present.saturating_add(self.before).max(BYTES_MIN)
    }
}
