//! Exponential backoff between attempts to connect to a peer.

use raft_core::Span;

/// The first pause. It is short because a leader whose process has ended should be detected soon.
const PAUSE_MIN: Span = Span::from_millis(2);
const PAUSE_MAX: Span = Span::from_millis(1_000);

/// The pause after the next failure.
#[derive(Debug)]
pub(super) struct Backoff(Span);

impl Backoff {
    pub(super) const INITIAL: Self = Self(PAUSE_MIN);

    /// Returns the pause, and doubles it. No jitter is needed, because the members' attempts are not synchronized.
    pub(super) fn next(&mut self) -> Span {
        let doubled = Span(self.0.0 * 2).min(PAUSE_MAX);
        core::mem::replace(&mut self.0, doubled)
    }
}
