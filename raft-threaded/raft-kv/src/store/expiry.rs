//! Expiry of keys.
//!
//! A key expires with the same entry on every replica, and never early: see [`DeadlineQueue`]. The clock here is that of
//! `calendar.rs`, from version 4 of the commands on.
//!
//! The cluster agrees on elapsed time, not on the time of day. If a client names a time of day, the lifetime is computed
//! from it, and the time itself is only kept for `EXPIRETIME`.
//!
//! One entry removes a limited number of keys. Those that still wait although their time has come are *overdue*.
//!
//! Invariant: every key with an expiry has a value, and is in `queue` with the expiry that is in `by_key`.

use raft_core::Span;
use raft_core::replica::{Deadline, DeadlineQueue};

use super::hash;
use super::map::Shards;
use super::map::pair::Pair;

/// The flag of a lifetime that has not started, in its encoded form.
const NEW: u64 = 1 << 63;
/// The maximum lifetime of a key.
pub(crate) const SPAN_MAX: Span = Span(NEW / 2);
/// The flag of a time of day in place of a lifetime; the rest has milliseconds since 1970.
const TIME_OF_DAY: u64 = 1 << 63;
/// The first time of day that is not kept, which is beyond the longest lifetime.
const TIME_OF_DAY_END: u64 = 1 << 53;
/// The flag of a time of the clock in place of a lifetime.
const DEADLINE: u64 = 3 << 62;
/// The first time of the clock that a command cannot name: 73 years. So `u64::MAX` remains a lifetime.
const DEADLINE_END: u64 = 1 << 61;

/// Returns the lifetime that stands for a time of day in a command, if it can be kept.
pub(crate) fn from_time_of_day(millis: u64) -> Option<Span> {
    (millis < TIME_OF_DAY_END).then_some(Span(millis | TIME_OF_DAY))
}

/// Returns the time of day for which a lifetime stands, in milliseconds since 1970.
pub(super) fn to_time_of_day(after: Span) -> Option<u64> {
    let millis = after.0.checked_sub(TIME_OF_DAY)?;
    (millis < TIME_OF_DAY_END).then_some(millis)
}

/// Returns the lifetime that stands for a time of the clock in a command, if there is one.
pub(crate) fn from_deadline(clock: Span) -> Option<Span> {
    (clock.0 < DEADLINE_END).then_some(Span(clock.0 | DEADLINE))
}

/// Returns the time of the clock for which a lifetime stands.
pub(super) fn to_deadline(after: Span) -> Option<Span> {
    let clock = after.0.checked_sub(DEADLINE)?;
    (clock < DEADLINE_END).then_some(Span(clock))
}

/// The expiry of all keys that have one.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// The expiry by key, frozen with the store like the values. The time of day follows it if a client has named one.
    by_key: Shards,
    queue: DeadlineQueue<Box<[u8]>>,
    /// The latest time of the clock.
    clock: Span,
    /// False if no key is overdue, which saves the lookup.
    has_backlog: bool,
    /// Whether a deadline was set since the last time of the clock, from which transactions would measure too long a
    /// lifetime. It only makes the leader append an entry, so images omit it.
    needs_clock: bool,
}

/// Decodes the expiry of a key.
fn deadline_of(pair: &Pair) -> Deadline {
    deadline_in(pair.value())
}

fn deadline_in(expiry: &[u8]) -> Deadline {
    let bytes = expiry.first_chunk().copied();
    let number = bytes.map_or(0, u64::from_le_bytes);
    if number & NEW == 0 {
        Deadline::At(Span(number))
    } else {
        Deadline::After(Span(number & !NEW))
    }
}

/// Returns whether the lifetime in an encoded expiry has started.
pub(super) fn has_started(expiry: &[u8]) -> bool {
    matches!(deadline_in(expiry), Deadline::At(_))
}

/// Decodes the time of day at which a key expires, if a client has named it.
fn time_of_day_of(pair: &Pair) -> Option<[u8; 8]> {
    time_of_day_in(pair.value())
}

fn time_of_day_in(expiry: &[u8]) -> Option<[u8; 8]> {
    expiry.get(8..)?.first_chunk().copied()
}

const fn encode(deadline: Deadline) -> [u8; 8] {
    let number = match deadline {
        Deadline::After(span) => span.0 | NEW,
        Deadline::At(clock) => clock.0,
    };
    number.to_le_bytes()
}

/// Brings an encoded expiry forward to its time of day, if it has one. The replicated clock has stood still since it showed
/// `clock`, and the calendar is now at `now_millis`. Returns whether the key has expired meanwhile.
pub(super) fn catch_up(expiry: &mut [u8], clock: Span, now_millis: u64) -> bool {
    let Some(millis) = time_of_day_in(expiry).map(u64::from_le_bytes) else {
        return false;
    };
    let left = Span(
        millis
            .saturating_sub(now_millis)
            .saturating_mul(Span::from_millis(1).0),
    );
    let deadline = match deadline_in(expiry) {
        // It is overdue whatever the store takes for the time.
        _ if left == Span(0) => Deadline::At(Span(0)),
        Deadline::After(span) => Deadline::After(span.min(left)),
        Deadline::At(end) => Deadline::At(end.min(Span(clock.0.saturating_add(left.0)))),
    };
    expiry[..8].copy_from_slice(&encode(deadline));
    left == Span(0)
}

fn put(by_key: &mut Shards, key: &[u8], deadline: Deadline, time_of_day: Option<[u8; 8]>) {
    let time_of_day = time_of_day.as_ref().map_or(&[][..], |time| time);
    by_key.set(hash(key), key, &[&encode(deadline), time_of_day]);
}

impl Expiries {
    /// Returns the number of keys that expire.
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) const fn by_key(&self) -> &Shards {
        &self.by_key
    }

    /// Restores the expiry of all keys from a frozen copy.
    pub(crate) fn restored(by_key: Shards, clock: Span) -> Self {
        let mut queue = DeadlineQueue::default();
        for pair in by_key.iter() {
            queue.insert(Box::from(pair.key()), deadline_of(pair));
        }
        Self {
            by_key,
            has_backlog: queue.next_deadline().is_some_and(|next| next <= clock),
            queue,
            clock,
            needs_clock: false,
        }
    }

    /// Returns a frozen copy, and the latest time of the clock.
    pub(super) fn freeze(&self) -> (Shards, Span) {
        (self.by_key.clone(), self.clock)
    }

    /// Returns a copy that knows all lifetimes, but in which none ends.
    pub(crate) fn frozen(&self) -> Self {
        Self {
            by_key: self.by_key.clone(),
            queue: DeadlineQueue::default(),
            ..*self
        }
    }

    /// Returns the latest time of the clock, which is the same on every replica.
    pub(crate) const fn clock(&self) -> Span {
        self.clock
    }

    /// Sets the lifetime of a key, replacing an earlier one.
    pub(crate) fn set(&mut self, key: &[u8], after: Span) {
        self.forget(key);
        let deadline = Deadline::After(after.min(SPAN_MAX));
        put(&mut self.by_key, key, deadline, None);
        self.queue.insert(Box::from(key), deadline);
    }

    /// Moves the expiry of a key to a time of the clock, and keeps its time of day; returns whether the key expires.
    pub(super) fn set_deadline(&mut self, key: &[u8], end: Span) -> bool {
        let time_of_day = self.time_of_day(key).map(u64::to_le_bytes);
        if !self.forget(key) {
            return false;
        }
        // If the time has passed, the key lasts until the clock advances, because later steps of the transaction rely on it.
        let deadline = Deadline::At(end.max(Span(self.clock.0.saturating_add(1))));
        put(&mut self.by_key, key, deadline, time_of_day);
        self.queue.insert(Box::from(key), deadline);
        self.needs_clock = true;
        true
    }

    /// Whether any key may be overdue.
    pub(super) const fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Whether the time of a key has come, although it is not removed yet.
    pub(super) fn is_overdue(&self, key: &[u8]) -> bool {
        let deadline = self.by_key.get(hash(key), key).map(deadline_of);
        matches!(deadline, Some(Deadline::At(end)) if end <= self.clock)
    }

    /// Keeps the time of day at which a key expires, in milliseconds since 1970; returns whether the key expires.
    pub(super) fn set_time_of_day(&mut self, key: &[u8], millis: u64) -> bool {
        let Some(pair) = self.by_key.get(hash(key), key) else {
            return false;
        };
        let deadline = deadline_of(pair);
        put(&mut self.by_key, key, deadline, Some(millis.to_le_bytes()));
        true
    }

    /// Returns the time of day at which a key expires, if a client has named it.
    pub(crate) fn time_of_day(&self, key: &[u8]) -> Option<u64> {
        let pair = self.by_key.get(hash(key), key)?;
        time_of_day_of(pair).map(u64::from_le_bytes)
    }

    /// Removes the expiry of a key; returns whether it had one.
    pub(crate) fn forget(&mut self, key: &[u8]) -> bool {
        // Fast path: usually no key has an expiry.
        if self.by_key.is_empty() {
            return false;
        }
        let Some(pair) = self.by_key.remove(hash(key), key) else {
            return false;
        };
        self.queue.remove(Box::from(key), deadline_of(&pair))
    }

    /// Returns whether a key has a lifetime that has started.
    pub(super) fn has_deadline(&self, key: &[u8]) -> bool {
        let pair = self.by_key.get(hash(key), key);
        pair.is_some_and(|pair| has_started(pair.value()))
    }

    /// Returns the remaining lifetime of a key at a time of the clock, if it has one.
    pub(crate) fn left(&self, key: &[u8], clock: Span) -> Option<Span> {
        let pair = self.by_key.get(hash(key), key)?;
        Some(deadline_of(pair).remaining(clock))
    }

    /// Returns the time of the clock at which the next key expires, or 0 if a lifetime has to start.
    pub(crate) fn next_deadline(&self) -> Option<Span> {
        let next = self.queue.next_deadline()?;
        Some(if self.needs_clock { Span(0) } else { next })
    }

    /// Returns the time of the clock at which the first of the started lifetimes ends.
    pub(super) fn next_end(&self) -> Option<Span> {
        self.queue.next_end()
    }

    /// Advances the clock: starts new lifetimes, and returns the keys that have expired.
    pub(super) fn elapsed(&mut self, clock: Span) -> Vec<Box<[u8]>> {
        self.advance(clock, |_, _| {})
    }

    /// Does the same, but starts the new lifetimes after a delay.
    pub(super) fn start_late(&mut self, clock: Span, delay: Span) -> Vec<Box<[u8]>> {
        let mut started = Vec::new();
        let over = self.advance(clock, |key, left| started.push((key.to_vec(), left)));
        for (key, left) in started {
            let end = clock.0.saturating_add(delay.0).saturating_add(left.0);
            self.set_deadline(&key, Span(end.min(NEW - 1)));
        }
        over
    }

    /// Does the same, but starts no lifetime.
    pub(super) fn start_none(&mut self, clock: Span) -> Vec<Box<[u8]>> {
        let mut started = Vec::new();
        let over = self.advance(clock, |key, left| started.push((key.to_vec(), left)));
        for (key, left) in started {
            let time_of_day = self.time_of_day(&key);
            self.set(&key, left);
            if let Some(millis) = time_of_day {
                self.set_time_of_day(&key, millis);
            }
        }
        over
    }

    /// Passes each lifetime that starts to `on_start`.
    fn advance(&mut self, clock: Span, mut on_start: impl FnMut(&[u8], Span)) -> Vec<Box<[u8]>> {
        self.clock = clock;
        let by_key = &mut self.by_key;
        let over = self.queue.elapsed(clock, |key, deadline| {
            on_start(key, deadline.remaining(clock));
            let time_of_day = by_key.get(hash(key), key).and_then(time_of_day_of);
            put(by_key, key, deadline, time_of_day);
        });
        for key in &over {
            self.by_key.remove(hash(key), key);
        }
        self.has_backlog = self.queue.next_deadline().is_some_and(|next| next <= clock);
        self.needs_clock = false;
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_begins_at_the_next_clock_update() {
        let mut expiries = Expiries::default();
        assert_eq!(expiries.next_deadline(), None);
        expiries.set(b"a", Span(5));
        assert_eq!(expiries.next_deadline(), Some(Span(0)));
        assert_eq!(expiries.left(b"a", Span(99)), Some(Span(5)));
        assert!(expiries.elapsed(Span(100)).is_empty());
        assert_eq!(expiries.next_deadline(), Some(Span(105)));
        assert_eq!(expiries.left(b"a", Span(103)), Some(Span(2)));
        assert!(expiries.elapsed(Span(104)).is_empty());
        assert_eq!(expiries.elapsed(Span(105)), [b"a"[..].into()]);
        assert_eq!(expiries.next_deadline(), None);
    }

    #[test]
    fn the_last_expiry_set_for_a_key_counts() {
        let mut expiries = Expiries::default();
        expiries.set(b"a", Span(5));
        expiries.set(b"a", Span(7));
        expiries.set(b"b", Span(1));
        assert!(expiries.forget(b"b") && !expiries.forget(b"b"));
        assert!(expiries.elapsed(Span(0)).is_empty());
        expiries.set(b"a", Span(9));
        assert!(expiries.elapsed(Span(8)).is_empty());
        assert!(expiries.elapsed(Span(16)).is_empty());
        assert_eq!(expiries.elapsed(Span(17)), [b"a"[..].into()]);
    }

    #[test]
    fn a_time_of_day_is_kept_as_long_as_its_lifetime() {
        let mut expiries = Expiries::default();
        assert!(!expiries.set_time_of_day(b"a", 7));
        expiries.set(b"a", Span(5));
        assert!(expiries.set_time_of_day(b"a", 7));
        assert!(expiries.elapsed(Span(100)).is_empty());
        let (frozen, clock) = expiries.freeze();
        let mut expiries = Expiries::restored(frozen, clock);
        assert_eq!(expiries.time_of_day(b"a"), Some(7));
        assert_eq!(expiries.left(b"a", Span(101)), Some(Span(4)));
        expiries.set(b"a", Span(9));
        assert_eq!(expiries.time_of_day(b"a"), None);
    }

    #[test]
    fn no_lifetime_that_clients_send_stands_for_a_time() {
        let times = [0, 1_700_000_000_000, TIME_OF_DAY_END - 1];
        for time in times {
            assert_eq!(from_time_of_day(time).and_then(to_time_of_day), Some(time));
        }
        assert_eq!(from_time_of_day(TIME_OF_DAY_END), None);
        for lifetime in [Span(0), SPAN_MAX, Span(u64::MAX)] {
            assert_eq!(to_time_of_day(lifetime), None);
            assert_eq!(to_deadline(lifetime), None);
        }
    }

    properties! {
        fn restored_expiries_behave_like_the_original(steps: Vec<(u8, u8)>) -> bool {
            let mut expiries = Expiries::default();
            let mut clock = 0;
            for (key, step) in steps {
                let key = [key % 8];
                match step % 4 {
                    0 => drop(expiries.forget(&key)),
                    1 => {
                        clock += u64::from(step / 4);
                        let (frozen, at) = expiries.freeze();
                        let mut other = Expiries::restored(frozen, at);
                        assert_eq!(other.next_deadline(), expiries.next_deadline());
                        let mut one = expiries.elapsed(Span(clock));
                        let mut other = other.elapsed(Span(clock));
                        one.sort();
                        other.sort();
                        assert_eq!(one, other);
                    }
                    _ => expiries.set(&key, Span(u64::from(step))),
                }
            }
            true
        }
    }
}
