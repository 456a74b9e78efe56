//! Limits on the duration of a search.
//!
//! Invariant: results depend only on counted steps, unless the caller stops the search.

/// The number of steps between two calls of `out_of_time`.
const STEPS_PER_QUESTION: u64 = 1024;

/// Counts steps, and regularly asks the caller whether to stop.
pub(super) struct Budget<'a> {
    /// The number of steps that are left.
    pub(super) left: u64,
    until_question: u64,
    out_of_time: &'a mut dyn FnMut() -> bool,
    stopped: bool,
}

impl<'a> Budget<'a> {
    /// Returns a budget without any steps.
    pub(super) fn new(out_of_time: &'a mut dyn FnMut() -> bool) -> Self {
        Self {
            left: 0,
            until_question: STEPS_PER_QUESTION,
            out_of_time,
            stopped: false,
        }
    }

    pub(super) fn spend(&mut self, steps: u64) {
        self.left = self.left.saturating_sub(steps);
        self.until_question = self.until_question.saturating_sub(steps);
        if self.until_question == 0 && !self.stopped {
            self.until_question = STEPS_PER_QUESTION;
            self.stopped = (self.out_of_time)();
        }
    }

    /// Whether no steps are left, or the caller stopped the search.
    pub(super) const fn is_spent(&self) -> bool {
        self.left == 0 || self.stopped
    }

    /// Whether the caller stopped the search. This is final.
    pub(super) const fn is_stopped(&self) -> bool {
        self.stopped
    }
}

#[cfg(test)]
mod tests {
    use super::Budget;

    #[test]
    fn the_time_limit_is_polled_until_it_has_expired() {
        let mut asked = 0;
        let mut out_of_time = || {
            asked += 1;
            asked == 2
        };
        let mut budget = Budget::new(&mut out_of_time);
        assert!(budget.is_spent(), "nothing was allowed");
        budget.left = u64::MAX;
        budget.spend(1023);
        budget.spend(1024);
        assert!(!budget.is_spent());
        budget.spend(1024);
        assert!(budget.is_spent());
        budget.left = 5_000;
        budget.spend(4_000);
        assert!(budget.is_stopped() && budget.is_spent());
        assert_eq!(asked, 2);
    }
}
