//! Clocks that differ between servers in rate and offset.

use raft_core::{Span, Time};

/// The rate of an exact clock, in parts per million.
pub(crate) const TRUE_RATE: u64 = 1_000_000;

/// The monotonic clock of a server, relative to the time of the simulated world.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalClock {
    /// The last reference point, in both times.
    world: Time,
    local: Time,
    /// Local nanoseconds per million nanoseconds of world time.
    rate: u64,
}

impl Default for LocalClock {
    fn default() -> Self {
        let world = Time(0);
        let local = Time(0);
        let rate = TRUE_RATE;
        Self { world, local, rate }
    }
}

impl LocalClock {
    /// Returns the local time.
    pub(crate) fn at(&self, world: Time) -> Time {
        let passed = u128::from((world - self.world).0) * u128::from(self.rate);
        let passed = passed / u128::from(TRUE_RATE);
        self.local + Span(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// Returns the world time at which the clock reaches a local time.
    pub(crate) fn when(&self, local: Time) -> Time {
        let wanted = u128::from((local - self.local).0) * u128::from(TRUE_RATE);
        let wanted = wanted.div_ceil(u128::from(self.rate));
        self.world + Span(u64::try_from(wanted).unwrap_or(u64::MAX))
    }

    pub(crate) fn set_rate(&mut self, world: Time, rate: u64) {
        self.local = self.at(world);
        self.world = world;
        self.rate = rate.max(1);
    }

    /// Advances the clock suddenly, as after a suspension of the machine.
    pub(crate) fn jump(&mut self, world: Time, span: Span) {
        self.local = self.at(world) + span;
        self.world = world;
    }
}

#[cfg(test)]
mod tests {
    use super::LocalClock;
    use raft_core::{Span, Time};

    properties! {
        fn a_clock_reaches_deadlines_at_the_predicted_time(changes: Vec<(u32, u32, u32)>) -> bool {
            let mut clock = LocalClock::default();
            let mut now = Time(0);
            changes.into_iter().all(|(wait, rate, jump)| {
                now = now + Span(wait.into());
                let before = clock.at(now);
                clock.set_rate(now, 500_000 + u64::from(rate) % 1_000_000);
                let same = clock.at(now) == before;
                clock.jump(now, Span(jump.into()));
                let deadline = clock.at(now) + Span(12_345);
                let when = clock.when(deadline);
                same && clock.at(when) >= deadline && clock.at(Time(when.0 - 1)) < deadline
            })
        }
    }
}
