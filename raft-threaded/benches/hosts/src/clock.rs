//! Clocks and waiting.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::Result;

/// The time after which a condition counts as unreachable.
const PATIENCE: Duration = Duration::from_secs(120);

/// Returns the monotonic time.
pub(crate) fn now() -> Duration {
    read(ClockId::Monotonic)
}

/// Returns the processor time of all threads of this process, including that in the kernel.
pub(crate) fn processor_time() -> Duration {
    read(ClockId::ProcessCPUTime)
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[expect(clippy::disallowed_methods, reason = "a measurement lasts for a time")]
pub(crate) fn sleep(time: Duration) {
    std::thread::sleep(time);
}

/// Checks a condition at an interval until it holds.
pub(crate) fn wait_until(
    condition: &str,
    interval: Duration,
    mut holds: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let deadline = now() + PATIENCE;
    while !holds()? {
        if now() > deadline {
            return Err(format!("waited {PATIENCE:?} in vain until {condition}").into());
        }
        sleep(interval);
    }
    Ok(())
}

fn read(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).expect("these clocks are not negative")
}
