//! A filter for repeated messages of one sender, in constant memory.
//!
//! Invariant: no number is accepted twice. Numbers that are too old to be remembered are refused.

use serde::{Deserialize, Serialize};

/// The number of recent numbers that are remembered.
const WINDOW: u64 = 128;

/// The recently received numbers.
#[derive(Clone, Copy, Debug, Hash, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardWindow {
    /// The largest received number plus one.
    next: u64,
    /// Bit k stands for `next - 1 - k`.
    seen: u128,
}

impl ForwardWindow {
    /// Records a number. Returns true if it is new.
    pub(crate) fn accept(&mut self, number: u64) -> bool {
        if number >= self.next {
            let ahead = number - self.next;
            self.seen = if ahead < WINDOW - 1 {
                (self.seen << (ahead + 1)) | 1
            } else {
                1
            };
            self.next = number.saturating_add(1);
            // The largest `u64` is refused, because a repetition of it could not be recognized.
            return number < u64::MAX;
        }
        let age = self.next - 1 - number;
        if age >= WINDOW || self.seen & (1 << age) != 0 {
            return false;
        }
        self.seen |= 1 << age;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::ForwardWindow;
    use alloc::collections::BTreeSet;
    use alloc::vec::Vec;

    properties! {
        fn each_recent_number_is_accepted_exactly_once(numbers: Vec<u16>) -> bool {
            let mut window = ForwardWindow::default();
            let mut seen = BTreeSet::new();
            let mut greatest = 0;
            numbers.into_iter().map(|number| u64::from(number % 512)).all(|number| {
                let recent = number + super::WINDOW > greatest;
                let new = seen.insert(number);
                greatest = greatest.max(number);
                window.accept(number) == (new && recent)
            })
        }
    }

    #[test]
    fn a_number_may_be_any_distance_ahead() {
        for ahead in super::WINDOW - 2..super::WINDOW + 2 {
            let mut window = ForwardWindow::default();
            assert!(window.accept(0) && window.accept(ahead + 1));
            assert!(window.accept(ahead) && !window.accept(ahead + 1), "{ahead}");
        }
    }

    /// Otherwise every repetition would be accepted.
    #[test]
    fn the_greatest_number_is_never_accepted() {
        let mut window = ForwardWindow::default();
        assert!(!window.accept(u64::MAX));
        assert!(!window.accept(u64::MAX));
    }
}
