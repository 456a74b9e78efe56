//! Detection of a peer that receives nothing although it accepts data: for example, if a firewall drops one direction.

use raft_core::{Span, Time};

/// The time without an answer after which it is missed. Usually it takes milliseconds.
const PATIENCE: Span = Span::from_millis(3_000);
/// The time after the last request for which the lack of an answer says something about the present. Blocked clients repeat a
/// request after five seconds.
const RECENT: Span = Span::from_millis(10_000);

/// Requests to one peer since its last answer.
#[derive(Debug, Default)]
pub(crate) struct Unanswered {
    /// Whether there is one that was not sent yet.
    queued: bool,
    /// When the first and the last one were sent.
    sent: Option<(Time, Time)>,
}

impl Unanswered {
    pub(super) const fn queue(&mut self) {
        self.queued = true;
    }

    pub(crate) fn send(&mut self, now: Time) {
        if core::mem::take(&mut self.queued) {
            let first = self.sent.map_or(now, |(first, _)| first);
            self.sent = Some((first, now));
        }
    }

    /// Returns whether the peer has left requests without an answer for long.
    pub(super) fn lasts(&self, now: Time) -> bool {
        self.sent
            .is_some_and(|(first, last)| last >= first + PATIENCE && now < last + RECENT)
    }
}
