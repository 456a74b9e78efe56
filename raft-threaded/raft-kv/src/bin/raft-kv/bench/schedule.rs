//! The schedule of requests. All times are nanoseconds since the start of the load.

use super::SECOND;

/// The end of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// No request is due from this time on.
    At(u64),
    /// The load ends after this many measured requests.
    After(u64),
}

/// The time limit for outstanding answers at the end; for a fixed number of requests, also between two answers.
const ANSWER_TIMEOUT: u64 = 10 * SECOND;

/// The schedule of a load's requests.
///
/// In a closed loop, a request is due as soon as a connection can take one. In an open loop, requests are due at a
/// fixed rate even if the server does not keep up: a delayed request keeps its due time, and none is skipped, so stalls
/// of the server show in the latencies.
#[derive(Debug)]
pub(super) struct Schedule {
    /// Requests per second in an open loop; none in a closed loop.
    rate: Option<u64>,
    /// The end of the warm-up: requests due earlier do not count.
    pub(super) warm_up: u64,
    end: End,
    taken: u64,
    counted: u64,
}

impl Schedule {
    pub(super) fn new(rate: Option<u64>, warm_up: u64, end: End) -> Self {
        Self {
            rate,
            warm_up,
            end,
            taken: 0,
            counted: 0,
        }
    }

    /// Takes the next request if it is due; returns its due time.
    pub(super) fn take(&mut self, now: u64) -> Option<u64> {
        let due = self.next_due(now).filter(|due| *due <= now)?;
        self.taken += 1;
        self.counted += u64::from(self.counts(due));
        Some(due)
    }

    /// Returns the due time of the next request, which may be in the past; none after the last request.
    pub(super) fn next_due(&self, now: u64) -> Option<u64> {
        let due = match self.rate {
            None => now,
            Some(rate) => {
                let due = u128::from(self.taken) * u128::from(SECOND) / u128::from(rate);
                u64::try_from(due).unwrap_or(u64::MAX)
            }
        };
        let over = match self.end {
            End::At(end) => due >= end,
            End::After(count) => self.counted >= count,
        };
        (!over).then_some(due)
    }

    /// Whether a request with this due time counts, rather than being part of the warm-up.
    pub(super) fn counts(&self, due: u64) -> bool {
        due >= self.warm_up
    }

    /// Returns the time when the load is given up, given the time of the last answer.
    pub(super) fn give_up_at(&self, last_answer: u64) -> u64 {
        let since = match self.end {
            End::At(end) => end,
            End::After(_) => last_answer.max(self.warm_up),
        };
        since.saturating_add(ANSWER_TIMEOUT)
    }

    /// Returns the duration of the measured part, given the time of the last answer.
    pub(super) fn elapsed(&self, last_answer: u64) -> u64 {
        let end = match self.end {
            End::At(end) => end.max(last_answer),
            End::After(_) => last_answer,
        };
        end.saturating_sub(self.warm_up).max(1)
    }

    /// Whether this is an open loop.
    pub(super) fn is_open(&self) -> bool {
        self.rate.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(schedule: &mut Schedule, now: u64) -> Vec<u64> {
        std::iter::from_fn(|| schedule.take(now)).collect()
    }

    #[test]
    fn requests_delayed_by_a_stall_keep_their_due_times() {
        let mut schedule = Schedule::new(Some(4), 0, End::At(2 * SECOND));
        assert_eq!(taken(&mut schedule, 0), [0]);
        assert_eq!(schedule.take(SECOND / 8), None);
        assert_eq!(schedule.next_due(SECOND / 8), Some(SECOND / 4));
        // No connection could take a request for a second.
        let late = [1, 2, 3, 4, 5].map(|quarters| SECOND * quarters / 4);
        assert_eq!(taken(&mut schedule, SECOND * 5 / 4), late);
    }

    #[test]
    fn requests_due_before_the_end_are_still_sent() {
        let mut schedule = Schedule::new(Some(4), 0, End::At(SECOND));
        assert_eq!(taken(&mut schedule, 10 * SECOND).len(), 4);
        assert_eq!(schedule.next_due(10 * SECOND), None);
    }

    #[test]
    fn a_closed_loop_sends_without_delay_until_the_end() {
        let mut schedule = Schedule::new(None, 0, End::At(SECOND));
        assert_eq!(schedule.take(7), Some(7));
        assert_eq!(schedule.take(7), Some(7));
        assert_eq!(schedule.take(SECOND), None);
    }

    #[test]
    fn warm_up_requests_do_not_count_towards_the_total() {
        let mut closed = Schedule::new(None, 10, End::After(2));
        let dues = [0, 9, 10, 11, 12]
            .into_iter()
            .map_while(|now| closed.take(now));
        let counted: Vec<bool> = dues.map(|due| due >= 10).collect();
        assert_eq!(counted, [false, false, true, true]);
        let mut open = Schedule::new(Some(SECOND), 10, End::After(2));
        assert_eq!(taken(&mut open, SECOND).last(), Some(&11));
    }

    properties! {
        fn due_times_do_not_depend_on_polling_times(rate: u32, looks: Vec<u32>) -> bool {
            let rate = u64::from(rate).max(1);
            let end = End::After(100);
            let mut looks: Vec<u64> = looks.into_iter().map(u64::from).collect();
            looks.sort_unstable();
            let mut schedule = Schedule::new(Some(rate), 0, end);
            let mut found: Vec<u64> = looks.iter().flat_map(|now| taken(&mut schedule, *now)).collect();
            found.extend(taken(&mut schedule, u64::MAX));
            let at_once = taken(&mut Schedule::new(Some(rate), 0, end), u64::MAX);
            found == at_once && found.len() == 100
        }
    }
}
