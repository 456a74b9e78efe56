//! The clock of the server: monotonic, in nanoseconds, and including the time that the machine is suspended.

#[cfg(feature = "test-hooks")]
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use raft_core::{Span, Time};
use rustix::time::{ClockId, clock_gettime};

/// Leases and other promises between nodes must count the time that a machine is suspended.
///
/// On Linux, only `CLOCK_BOOTTIME` does. `CLOCK_MONOTONIC_RAW` would ignore the corrections of a time server, but stops in
/// between (`clock_getres(2)`). `Options::clock_drift_per_mille` covers the corrections.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;

/// On macOS, `CLOCK_MONOTONIC` counts the time that a machine is suspended (`clock_gettime(3)`), but [`std::time::Instant`]
/// does not. On other systems neither may do so.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The time beyond which the clock does not advance.
#[cfg(feature = "test-hooks")]
static END: AtomicU64 = AtomicU64::new(u64::MAX);

/// Returns the current time.
///
/// No clock counts the time for which a hypervisor pauses a virtual machine together with its clocks.
#[must_use]
pub fn now() -> Time {
    let now = clock_gettime(CLOCK);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    let time = seconds.saturating_mul(1_000_000_000).saturating_add(nanos);
    #[cfg(feature = "test-hooks")]
    let time = time.min(END.load(Ordering::Relaxed));
    Time(time)
}

/// Stops all timers of this process for good, so that `benches/host-costs` counts the same work on every machine.
///
/// Leases would never expire, and no failure would be detected.
#[cfg(feature = "test-hooks")]
pub fn stop_clock() {
    END.store(now().0, Ordering::Relaxed);
}

/// Returns the time since 1970 by the calendar, which can jump.
#[expect(clippy::disallowed_methods, reason = "people and clients name times")]
#[must_use]
pub fn since_1970() -> Duration {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default()
}

/// Returns the end of a period that begins now.
#[must_use]
pub fn after(period: Duration) -> Time {
    now() + Span::from(period)
}

/// Returns the time left until a deadline.
#[must_use]
pub fn until(due: Time) -> Duration {
    Duration::from(due - now())
}

/// Blocks for a pause between attempts. Where there is an event to wait for, wait for that instead.
#[expect(clippy::disallowed_methods, reason = "the only place that sleeps")]
pub(crate) fn sleep(pause: Duration) {
    std::thread::sleep(pause);
}
