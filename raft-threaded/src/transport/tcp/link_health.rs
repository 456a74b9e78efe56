//! Detection of links on which connections open, but messages do not arrive.
//!
//! A [`Lossy`] link usually drops large packets and passes small ones. Requests stay [`Unanswered`] if, for example, a
//! firewall drops one direction.

use std::io::{self, ErrorKind};

use raft_core::{Span, Time};

/// The time for which a connection must last before the link counts as sound again. Unacknowledged data ends a connection
/// earlier.
const SOUND_AFTER: Span = Span::from_millis(5_000);
/// The number of such connections in a row that show a lossy link. A link that is cut ends only one.
const LOSSY: u32 = 2;

/// The latest connections to a peer that opened, and then lost what was sent.
#[derive(Debug, Default)]
pub(super) struct Lossy(u32);

impl Lossy {
    /// Records the end of an attempt, or of a connection that was open since the given time. Returns a better error if the
    /// link is lossy.
    pub(super) fn ended(
        &mut self,
        open_since: Option<Time>,
        error: &io::Error,
        now: Time,
    ) -> Option<io::Error> {
        let is_lost = error.kind() == ErrorKind::TimedOut;
        let lasted = open_since.map(|since| now >= since + SOUND_AFTER);
        self.0 = match lasted {
            Some(false) if is_lost => self.0.saturating_add(1),
            Some(true) if is_lost => 1,
            Some(_) | None => 0,
        };
        let lossy = "connections open, but what this node sends on them is lost: check the MTU of the network, which may \
                     drop large packets";
        (self.0 >= LOSSY).then(|| io::Error::new(ErrorKind::InvalidData, lossy))
    }

    /// Returns the time after which an open connection shows that the cause of earlier errors is gone.
    pub(super) fn proof(&self, usual: Span) -> Span {
        if self.0 >= LOSSY { SOUND_AFTER } else { usual }
    }
}

/// The time without an answer after which it is missed. Usually it takes milliseconds.
const ANSWER_TIMEOUT: Span = Span::from_millis(3_000);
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
            .is_some_and(|(first, last)| last >= first + ANSWER_TIMEOUT && now < last + RECENT)
    }
}
