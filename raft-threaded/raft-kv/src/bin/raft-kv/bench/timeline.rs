//! Throughput and latency over time, in bounded memory: the longer the load, the longer the time slots.

/// The initial length of a slot, in nanoseconds.
const FIRST_WIDTH: u64 = 100_000_000;
/// The maximum number of slots; beyond it, each two are merged.
const SLOTS_MAX: usize = 1_000;

/// The answers of one time slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Slot {
    pub(super) answered: u64,
    /// The number of answers that are errors.
    pub(super) errors: u64,
    /// The highest latency, in nanoseconds.
    pub(super) slowest: u64,
}

impl Slot {
    /// Describes one reply.
    pub(super) const fn one(errors: u64, slowest: u64) -> Self {
        Self {
            answered: 1,
            errors,
            slowest,
        }
    }

    fn merged(self, other: &Self) -> Self {
        Self {
            answered: self.answered + other.answered,
            errors: self.errors + other.errors,
            slowest: self.slowest.max(other.slowest),
        }
    }
}

/// The answers of a load, by time slot.
#[derive(Debug)]
pub(super) struct Timeline {
    /// The length of a slot, in nanoseconds.
    pub(super) width: u64,
    pub(super) slots: Vec<Slot>,
}

impl Timeline {
    pub(super) fn new() -> Self {
        Self {
            width: FIRST_WIDTH,
            slots: Vec::new(),
        }
    }

    /// Adds answers at a time, in nanoseconds since the start of the first slot.
    pub(super) fn add(&mut self, at: u64, what: Slot) {
        let slot = loop {
            match usize::try_from(at / self.width) {
                Ok(slot) if slot < SLOTS_MAX => break slot,
                _ => self.halve(),
            }
        };
        if self.slots.len() <= slot {
            self.slots.resize(slot + 1, Slot::default());
        }
        self.slots[slot] = what.merged(&self.slots[slot]);
    }

    fn halve(&mut self) {
        self.width *= 2;
        let both = |pair: &[Slot]| pair.iter().fold(Slot::default(), Slot::merged);
        self.slots = self.slots.chunks(2).map(both).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_counted_in_the_slot_of_their_arrival() {
        let mut timeline = Timeline::new();
        timeline.add(0, Slot::one(0, 5));
        timeline.add(FIRST_WIDTH - 1, Slot::one(1, 9));
        timeline.add(2 * FIRST_WIDTH, Slot::one(0, 7));
        let first = Slot {
            answered: 2,
            errors: 1,
            slowest: 9,
        };
        assert_eq!(timeline.slots, [first, Slot::default(), Slot::one(0, 7)]);
    }

    #[test]
    fn a_day_of_replies_fits_into_bounded_memory() {
        let mut timeline = Timeline::new();
        let seconds = 86_400;
        for second in 0..seconds {
            timeline.add(second * 1_000_000_000, Slot::one(second % 2, second));
        }
        let slots = &timeline.slots;
        assert!(slots.len() <= SLOTS_MAX);
        assert!(slots.len() > SLOTS_MAX / 3, "nor is it too coarse");
        let all = slots.iter().fold(Slot::default(), Slot::merged);
        assert_eq!((all.answered, all.errors), (seconds, seconds / 2));
        assert_eq!(all.slowest, seconds - 1);
        // The last answers are in the last slot.
        let last = slots.len() as u64 - 1;
        assert_eq!(last, (seconds - 1) * 1_000_000_000 / timeline.width);
    }
}
