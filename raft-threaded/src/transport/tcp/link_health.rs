//! Links that lose what is sent on connections that open: usually, they drop large packets and pass small ones.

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
