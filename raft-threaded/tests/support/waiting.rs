//! Waiting for a condition, with a time limit.

use std::thread;
use std::time::{Duration, Instant};

/// Time limit after which a test fails. No other result depends on it.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// The bounds of the pause between two questions of [`eventually`].
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Calls `ask` until it returns a value.
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    #[expect(
        clippy::disallowed_methods,
        reason = "the time only limits how long a failing test runs"
    )]
    let start = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(start.elapsed() < PATIENCE, "never came: {what}");
        // Each question takes CPU time from the servers, so a long wait asks less often.
        thread::park_timeout((start.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
