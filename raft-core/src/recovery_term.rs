//! The term with which a cluster continues an earlier one.
//!
//! Terms are fencing tokens. The earlier cluster may have had leaders that its survivor or its
//! backup does not know, and so may earlier recoveries from the same data. Only the calendar orders
//! all of them.
//!
//! Invariant: elections use terms more slowly than the calendar provides them.

use core::time::Duration;

use crate::primitives::Term;

/// The number of terms that a recovery skips if the calendar is behind the term of its data. It
/// takes years of uninterrupted elections to use so many.
pub const RESTORE_TERM_STEP: u64 = 1_000_000_000;

/// The highest term that a calendar provides, so that a wrong one cannot exhaust the terms.
const CALENDAR_TERM_MAX: u64 = 1 << 60;

impl Term {
    /// Returns the first term of a cluster that is recovered from data of this term. `since_1970`
    /// is the time of the recovery by the calendar.
    ///
    /// The result is greater than the terms of the old cluster, and than those of all earlier
    /// recoveries, unless the calendar has gone back behind one of those.
    #[must_use]
    pub fn after_recovery(self, since_1970: Duration) -> Self {
        let present = Self::of_calendar(since_1970);
        // The step is not added to a right calendar: the next recovery could stay below the sum.
        if present > self {
            present
        } else {
            Self(self.0.saturating_add(RESTORE_TERM_STEP))
        }
    }

    /// Returns the term for a time. Microseconds stay below 2^53 for centuries, so JSON and metrics
    /// keep every digit.
    pub(crate) fn of_calendar(since_1970: Duration) -> Self {
        let micros = u64::try_from(since_1970.as_micros()).unwrap_or(u64::MAX);
        Self(micros.min(CALENDAR_TERM_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: Duration = Duration::from_secs(1_800_000_000);

    #[test]
    fn a_later_recovery_from_older_data_has_a_greater_term() {
        let at = |seconds| TODAY + Duration::from_secs(seconds);
        let first = Term(7).after_recovery(at(0));
        let of_first = first.after_recovery(at(1));
        let of_old_data = Term(7).after_recovery(at(2));
        assert!(first.0 + 100_000 < of_first.0);
        assert!(of_first.0 + 100_000 < of_old_data.0);
    }

    #[test]
    fn a_wrong_calendar_neither_lowers_nor_exhausts_the_terms() {
        let term = Term(7).after_recovery(TODAY);
        let unset = term.after_recovery(Duration::ZERO);
        assert_eq!(unset.0, term.0 + RESTORE_TERM_STEP);
        assert_eq!(term.after_recovery(Duration::MAX), Term(CALENDAR_TERM_MAX));
    }
}
