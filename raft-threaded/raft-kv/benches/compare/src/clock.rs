//! Wall-clock time.

use std::time::{Duration, Instant};

#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark measures wall-clock time"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Converts a time to whole microseconds.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
