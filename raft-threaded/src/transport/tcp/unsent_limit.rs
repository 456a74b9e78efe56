//! Chooses how much unsent data the kernel may hold for a peer.
//!
//! A pulse cannot pass that data, and the kernel goes on sending it for a leader that is paused or dead, which delays the election.
//! So a slow link needs a low limit. A fast link needs a high one, or it would be idle while the driving thread does other work.
//! The limit therefore follows the recent throughput.

use raft_core::{Span, Time};

/// The limit of a new, idle or slow connection.
const BYTES_MIN: u32 = 64 << 10;
/// The default maximum of a whole send buffer on Linux.
const BYTES_MAX: u32 = 4 << 20;
/// The time in which the link should send the kernel's data: a tenth of the default `link_timeout`.
const DELAY: Span = Span::from_millis(25);
/// The least time over which throughput is measured. It exceeds [`DELAY`], because filling the buffer counts as throughput.
const WINDOW: Span = Span::from_millis(100);

/// The limit of one connection.
#[derive(Debug, Default)]
pub(super) struct UnsentLimit {
    /// `None` until the first update.
    window: Option<Window>,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    since: Time,
    written_before: u64,
    limit: u32,
}

impl UnsentLimit {
    /// Takes the number of bytes written so far, and returns the limit if it has changed.
    pub(super) fn update(&mut self, written: u64, now: Time) -> Option<u32> {
        let limit = match self.window {
            None => BYTES_MIN,
            Some(window) if now < window.since + WINDOW => return None,
            Some(window) => {
                let recent = written - window.written_before;
                let bytes = recent.saturating_mul(DELAY.0) / (now.0 - window.since.0);
                u32::try_from(bytes)
                    .unwrap_or(u32::MAX)
                    .clamp(BYTES_MIN, BYTES_MAX)
            }
        };
        let before = self.window.replace(Window {
            since: now,
            written_before: written,
            limit,
        });
        before
            .is_none_or(|before| before.limit != limit)
            .then_some(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_throughput_within_its_bounds() {
        let mut limit = UnsentLimit::default();
        let mut check = |millis, written, expected| {
            let now = Time(0) + Span::from_millis(millis);
            assert_eq!(limit.update(written, now), expected, "at {millis} ms");
        };
        check(0, 0, Some(BYTES_MIN));
        check(99, 1_000_000, None);
        check(100, 1_000_000, Some(250_000));
        check(200, 2_000_000, None);
        check(300, 100_000_000, Some(BYTES_MAX));
        check(10_000, 110_000_000, Some(BYTES_MIN));
    }
}
