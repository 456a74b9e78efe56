//! The counters and latencies of a load. All times are nanoseconds.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use super::replies::Outcome;
use super::requests::Kind;
use super::timeline::{Slot, Timeline};

/// The precision of latencies, in significant digits.
const DIGITS: u8 = 3;
/// The highest recorded latency, an hour; higher ones count as this.
const LATENCY_MAX: u64 = 3_600_000_000_000;
/// The maximum number of error kinds that are counted separately.
const ERROR_KINDS_MAX: usize = 32;
/// The name under which further kinds are counted.
const OTHER_KINDS: &str = "(others)";

/// The errors of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Errors {
    pub(super) count: u64,
    /// The first error of this kind.
    pub(super) example: String,
}

/// The results of all requests that count.
#[derive(Debug)]
pub(super) struct Tally {
    /// Answered reads, including errors.
    pub(super) reads: u64,
    /// Answered writes, including errors.
    pub(super) writes: u64,
    /// Reads that found no value.
    pub(super) not_found: u64,
    /// Requests whose connection closed before the answer.
    pub(super) lost: u64,
    /// Requests that were due, but not answered by the end.
    pub(super) unanswered: u64,
    /// The number of reconnects.
    pub(super) reconnects: u64,
    /// Error replies, by their first word.
    pub(super) errors: BTreeMap<String, Errors>,
    /// Latencies of answered requests, and the latencies so far of unanswered ones.
    pub(super) latencies: Histogram<u64>,
    pub(super) timeline: Timeline,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            reads: 0,
            writes: 0,
            not_found: 0,
            lost: 0,
            unanswered: 0,
            reconnects: 0,
            errors: BTreeMap::new(),
            latencies: Histogram::new_with_bounds(1, LATENCY_MAX, DIGITS)
                .expect("the bounds of a histogram are in order"),
            timeline: Timeline::new(),
        }
    }

    /// Records an answer, with its latency since the request was due.
    pub(super) fn answer(&mut self, kind: Kind, outcome: Outcome, latency: u64, at: u64) {
        match kind {
            Kind::Read => self.reads += 1,
            Kind::Write => self.writes += 1,
        }
        let mut errors = 0;
        match outcome {
            Outcome::Done => {}
            Outcome::Nothing => self.not_found += u64::from(kind == Kind::Read),
            Outcome::Error(text) => {
                errors = 1;
                self.error(text);
            }
        }
        self.latencies.saturating_record(latency);
        self.timeline.add(at, Slot::one(errors, latency));
    }

    /// Records a request that is given up, with its latency so far.
    pub(super) fn give_up(&mut self, waited: u64) {
        self.unanswered += 1;
        self.latencies.saturating_record(waited);
    }

    pub(super) fn answered(&self) -> u64 {
        self.reads + self.writes
    }

    /// Returns the number of error replies of all kinds.
    pub(super) fn refused(&self) -> u64 {
        self.errors.values().map(|errors| errors.count).sum()
    }

    /// Records an error reply, or an error that the server reports for the connection.
    pub(super) fn error(&mut self, example: String) {
        let kind = example.split(' ').next().unwrap_or_default();
        let kind = if self.errors.len() < ERROR_KINDS_MAX || self.errors.contains_key(kind) {
            kind
        } else {
            OTHER_KINDS
        };
        if let Some(errors) = self.errors.get_mut(kind) {
            errors.count += 1;
        } else {
            let kind = kind.to_string();
            self.errors.insert(kind, Errors { count: 1, example });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuse(tally: &mut Tally, text: &str) {
        let outcome = Outcome::Error(text.to_string());
        tally.answer(Kind::Write, outcome, 1_000, 0);
    }

    #[test]
    fn errors_are_counted_by_code_with_one_example() {
        let mut tally = Tally::new();
        refuse(&mut tally, "BUSY too many requests");
        refuse(&mut tally, "NOTLEADER ask node 2");
        refuse(&mut tally, "NOTLEADER ask node 3");
        let errors = |kind: &str| (tally.errors[kind].count, &tally.errors[kind].example[..]);
        assert_eq!(errors("BUSY"), (1, "BUSY too many requests"));
        assert_eq!(errors("NOTLEADER"), (2, "NOTLEADER ask node 2"));
        assert_eq!(tally.errors.len(), 2);
        assert_eq!((tally.answered(), tally.refused()), (3, 3));
    }

    #[test]
    fn the_number_of_error_codes_in_memory_is_bounded() {
        let mut tally = Tally::new();
        for kind in 0..1_000 {
            refuse(&mut tally, &format!("E{kind:04} no"));
        }
        assert_eq!(tally.errors.len(), ERROR_KINDS_MAX + 1);
        assert_eq!(tally.refused(), 1_000);
        refuse(&mut tally, "E0000 no");
        assert_eq!(tally.errors["E0000"].count, 2);
    }

    #[test]
    fn unanswered_requests_count_towards_latencies_only() {
        let mut tally = Tally::new();
        tally.answer(Kind::Read, Outcome::Nothing, 1_000_000, 0);
        tally.answer(Kind::Read, Outcome::Done, 1_000_000, 0);
        tally.give_up(5_000_000_000);
        let counts = (tally.answered(), tally.unanswered, tally.not_found);
        assert_eq!(counts, (2, 1, 1));
        assert!(tally.latencies.max() >= 5_000_000_000);
        tally.give_up(u64::MAX);
        assert!(tally.latencies.max() >= LATENCY_MAX);
    }
}
