//! The measurement of a load in any protocol. All times are nanoseconds since its start.

use std::time::Instant;

use super::progress::Progress;
use super::replies::Outcome;
use super::requests::Kind;
use super::schedule::Schedule;
use super::tally::Tally;
use crate::clock::now;
use crate::failure::Failure;

/// The tally of a load, and the duration of its measured part.
pub(super) type Measured = Result<(Tally, u64), Failure>;

/// Counts the requests of a schedule, except those of the warm-up.
#[derive(Debug)]
pub(super) struct Meter {
    /// The start of the load, to be set once its connections are open.
    pub(super) began: Instant,
    pub(super) schedule: Schedule,
    pub(super) tally: Tally,
    progress: Progress,
    last_answer: u64,
}

impl Meter {
    pub(super) fn new(schedule: Schedule, shows_progress: bool) -> Self {
        Self {
            began: now(),
            schedule,
            tally: Tally::new(),
            progress: Progress::new(shows_progress),
            last_answer: 0,
        }
    }

    pub(super) fn now(&self) -> u64 {
        u64::try_from(now().duration_since(self.began).as_nanos()).unwrap_or(u64::MAX)
    }

    /// Shows the progress. Returns the time of the next check, or none if the load is to be given up.
    pub(super) fn check(&mut self, now: u64) -> Option<u64> {
        self.progress.show(now, self.schedule.warm_up, &self.tally);
        let give_up_at = self.schedule.give_up_at(self.last_answer);
        (now < give_up_at).then(|| give_up_at.min(self.progress.next))
    }

    /// Records the answer to a request that was due at `due`.
    pub(super) fn answer(&mut self, kind: Kind, outcome: Outcome, due: u64, now: u64) {
        self.last_answer = now;
        if self.schedule.counts(due) {
            let at = now.saturating_sub(self.schedule.warm_up);
            self.tally
                .answer(kind, outcome, now.saturating_sub(due), at);
        }
    }

    /// Ends the load. Requests without an answer, given by their due times, and those due but not sent count with their
    /// latency so far.
    pub(super) fn finish(mut self, unanswered: impl Iterator<Item = u64>) -> (Tally, u64) {
        let now = self.now();
        let warm_up = self.schedule.warm_up;
        let is_open = self.schedule.is_open();
        let unsent = std::iter::from_fn(|| is_open.then(|| self.schedule.take(now))?);
        for due in unanswered.chain(unsent).filter(|due| *due >= warm_up) {
            self.tally.give_up(now - due);
        }
        (self.tally, self.schedule.elapsed(self.last_answer))
    }
}
