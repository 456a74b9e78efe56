//! A precise timer for the poller. The poller's own timeout has a resolution of a millisecond, which would distort the
//! latencies of an open loop.

use std::io;
use std::time::Duration;

use mio::{Poll, Token};

/// A timer registered with the poller. All times are nanoseconds since the same instant.
#[cfg(target_os = "linux")]
#[derive(Debug)]
pub(super) struct Timer {
    fd: std::os::fd::OwnedFd,
    /// The time for which the timer is set.
    at: Option<u64>,
}

#[cfg(target_os = "linux")]
impl Timer {
    pub(super) fn new(poll: &Poll, token: Token) -> io::Result<Self> {
        use std::os::fd::AsRawFd;

        use mio::Interest;
        use mio::unix::SourceFd;
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};

        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let fd = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        let source = &mut SourceFd(&fd.as_raw_fd());
        let registry = poll.registry();
        registry.register(source, token, Interest::READABLE)?;
        Ok(Self { fd, at: None })
    }

    /// Sets the timer, replacing an earlier time. Returns the timeout to use for the poll if the timer cannot do it.
    pub(super) fn set(&mut self, at: u64, now: u64) -> io::Result<Option<Duration>> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};

        if self.at == Some(at) {
            return Ok(None);
        }
        // A duration of zero would disarm the timer.
        let after = Duration::from_nanos(at.saturating_sub(now).max(1));
        let setting = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec {
                tv_sec: after.as_secs().try_into().unwrap_or(i64::MAX),
                tv_nsec: after.subsec_nanos().into(),
            },
        };
        timerfd_settime(&self.fd, TimerfdTimerFlags::empty(), &setting)?;
        self.at = Some(at);
        Ok(None)
    }

    /// Handles the event of the timer.
    pub(super) fn went_off(&mut self) {
        self.at = None;
    }
}

/// The fallback without a timer: the poller's timeout.
#[cfg(not(target_os = "linux"))]
#[derive(Debug)]
pub(super) struct Timer;

#[cfg(not(target_os = "linux"))]
impl Timer {
    pub(super) fn new(_: &Poll, _: Token) -> io::Result<Self> {
        Ok(Self)
    }

    pub(super) fn set(&mut self, at: u64, now: u64) -> io::Result<Option<Duration>> {
        Ok(Some(Duration::from_nanos(at.saturating_sub(now))))
    }

    pub(super) fn went_off(&mut self) {}
}
