//! Progress of a running load: one line per second.

use super::SECOND;
use super::tally::Tally;

/// The state of the progress display. All times are nanoseconds since the start of the load.
#[derive(Debug)]
pub(super) struct Progress {
    /// The time of the next line.
    pub(super) next: u64,
    /// The number of answers at the last line.
    answered: u64,
    shown_at: u64,
}

impl Progress {
    pub(super) fn new(is_shown: bool) -> Self {
        Self {
            next: if is_shown { SECOND } else { u64::MAX },
            answered: 0,
            shown_at: 0,
        }
    }

    pub(super) fn show(&mut self, now: u64, warm_up: u64, tally: &Tally) {
        if now >= self.next {
            eprintln!("{}", self.line(now, warm_up, tally));
            self.next = (now / SECOND + 1) * SECOND;
        }
    }

    /// Formats the progress since the last line.
    fn line(&mut self, now: u64, warm_up: u64, tally: &Tally) -> String {
        let seconds = now / SECOND;
        if seconds * SECOND <= warm_up {
            return format!("{seconds} s: warming up");
        }
        let answered = tally.answered();
        let refused = tally.refused();
        let lost = tally.lost;
        let since = u128::from(now - self.shown_at.max(warm_up)).max(1);
        let rate = u128::from(answered - self.answered) * u128::from(SECOND) / since;
        self.answered = answered;
        self.shown_at = now;
        format!("{seconds} s: {rate} requests per second; {refused} errors and {lost} lost so far")
    }
}

#[cfg(test)]
mod tests {
    use super::super::replies::Outcome;
    use super::super::requests::Kind;
    use super::*;

    #[test]
    fn each_progress_line_shows_the_rate_since_the_last_one() {
        let mut progress = Progress::new(false);
        let mut tally = Tally::new();
        let warm_up = SECOND + SECOND / 2;
        let line = progress.line(SECOND, warm_up, &tally);
        assert_eq!(line, "1 s: warming up");
        // During the warm-up nothing is counted.
        let line = progress.line(SECOND + 1, SECOND, &tally);
        assert_eq!(line, "1 s: warming up");
        for (lines, expected) in [(100, 200), (50, 50)].into_iter().enumerate() {
            for _ in 0..expected.0 {
                tally.answer(Kind::Read, Outcome::Done, 1, 0);
            }
            let line = progress.line((2 + lines as u64) * SECOND, warm_up, &tally);
            let expected = format!("{} requests per second", expected.1);
            assert!(line.contains(&expected), "{line}");
        }
    }
}
