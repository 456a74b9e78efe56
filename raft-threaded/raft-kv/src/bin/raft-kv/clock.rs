//! Real time, for commands that a person waits for.

use std::time::{Duration, Instant};

#[expect(
    clippy::disallowed_methods,
    reason = "timeouts and rates are in real time"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) fn sleep(duration: Duration) {
    let _ = crossbeam_channel::never::<()>().recv_timeout(duration);
}
