//! The replicated clock, by which client sessions end and state machines expire data.
//!
//! While a replica leads and time matters to a session or to the state machine, it measures time on its own monotonic
//! clock and replicates the measured spans. The spans of one leader do not overlap. Neither do those of two leaders,
//! even if both believe that they lead: a span that the earlier one measured after the election of the later
//! one is not in the later one's log, so it is never committed once an entry of the later one is (§5.4.3). So the
//! replicated clock is never ahead of real time, except for differences in clock rates.
//!
//! Invariant: a span is not replicated again before it is known that the first attempt did not count.

use alloc::boxed::Box;

use super::executor::Executor;
use super::overdue::{Overdue, PAUSE};
use crate::primitives::{EntryId, Index, Span, Term, Time};
use crate::replica::requests::encoding::ReplicatedRequest;
use crate::replica::{Replica, StateMachine};

/// The longest step of the clock. A long election timeout must not make deadlines later.
const STEP_MAX: Span = Span::from_millis(250);
/// The steps after which a leader replicates the time while the state machine has a deadline.
const UNREPLICATED_STEPS_MAX: u64 = 10;

/// Returns the step of the clock: the time after which a refused entry for a deadline is tried again.
fn step(election_timeout: Span) -> Span {
    election_timeout.min(STEP_MAX)
}

/// Measures the time while this replica leads.
#[derive(Debug)]
pub(crate) struct Elapsed {
    measuring: Option<Measuring>,
    /// When the last span was applied, or when this replica started or was restored.
    heard: Time,
}

#[derive(Debug)]
struct Measuring {
    /// The term in which this replica leads.
    term: Term,
    /// Time up to here is replicated and applied.
    told: Time,
    /// When to replicate the next span even if the state machine does not need it earlier.
    due: Time,
    /// No entry is appended before this time, because the last attempt was refused or the deadline is stuck.
    not_before: Time,
    /// The entry with the latest span, and the end of that span, until the entry is applied.
    telling: Option<(Index, Time)>,
    /// Rarely present, and boxed to keep idle replicas small.
    overdue: Option<Box<Overdue>>,
}

impl Elapsed {
    /// Creates the clock of a replica that starts now.
    pub(crate) const fn new(now: Time) -> Self {
        Self {
            measuring: None,
            heard: now,
        }
    }

    /// Handles the restoring of a snapshot, whose clock has an unknown age.
    pub(crate) fn restored(&mut self, now: Time) {
        self.heard = now;
    }

    /// Starts or stops measuring. `leads` is the term in which this replica leads, or `None` if it does not lead or
    /// time does not matter.
    pub(crate) fn observe(&mut self, leads: Option<Term>, now: Time, interval: Span) {
        let Some(term) = leads else {
            self.measuring = None;
            return;
        };
        if self
            .measuring
            .as_ref()
            .is_none_or(|measuring| measuring.term != term)
        {
            self.measuring = Some(Measuring {
                term,
                told: now,
                due: now + interval,
                not_before: now,
                telling: None,
                overdue: None,
            });
        }
    }

    /// Returns when to replicate the next span. The state machine needs it once `needed` has passed since the last
    /// one.
    pub(crate) fn next_deadline(&self, needed: Option<Span>) -> Option<Time> {
        let measuring = self.measuring.as_ref()?;
        let needed = needed.map(|after| measuring.told + after);
        let due = needed.into_iter().fold(measuring.due, Time::min);
        let waits = measuring.telling.is_none();
        waits.then_some(due.max(measuring.not_before))
    }

    /// Returns the span to replicate now, if it is due.
    pub(crate) fn due(&self, now: Time, needed: Option<Span>) -> Option<Span> {
        let due = self.next_deadline(needed)? <= now;
        let told = self.measuring.as_ref()?.told;
        due.then(|| now - told)
    }

    /// Returns whether the regular interval has passed, whether or not the state machine needs the time earlier.
    pub(crate) fn is_regular(&self, now: Time) -> bool {
        self.measuring
            .as_ref()
            .is_some_and(|measuring| measuring.due <= now)
    }

    /// Records that the time up to now is in this entry. The next regular span follows after `interval`.
    pub(crate) fn told(&mut self, now: Time, entry: EntryId, interval: Span) {
        if let Some(measuring) = &mut self.measuring {
            measuring.telling = Some((entry.index, now));
            if measuring.due <= now {
                measuring.due = now + interval;
            }
        }
    }

    /// Delays the next span, because no entry could be appended.
    pub(crate) fn put_off(&mut self, until: Time) {
        if let Some(measuring) = &mut self.measuring {
            measuring.not_before = until;
        }
    }

    /// Records that an entry with a span was applied.
    pub(crate) fn applied(&mut self, entry: EntryId, now: Time) {
        self.heard = now;
        if let Some(measuring) = &mut self.measuring
            && let Some((index, until)) = measuring.telling
            && entry.index == index
            && entry.term == measuring.term
        {
            measuring.told = until;
            measuring.telling = None;
        }
    }

    pub(crate) const fn is_measuring(&self) -> bool {
        self.measuring.is_some()
    }

    /// Records the deadline with which a call of `elapsed` has left the state machine. Delays the next span if it is stuck.
    pub(crate) fn note_deadline(&mut self, index: Index, clock: Span, deadline: Option<Span>) {
        let Some(measuring) = &mut self.measuring else {
            return;
        };
        let before = measuring.overdue.as_deref().copied();
        let overdue = deadline.and_then(|deadline| Overdue::after(before, index, clock, deadline));
        if overdue.is_some_and(|overdue| overdue.is_stuck()) {
            measuring.not_before = measuring.told + PAUSE;
        }
        measuring.overdue = overdue.map(Box::new);
    }

    /// Returns whether calls of `elapsed` are slowed down, because they leave the deadline due.
    pub(crate) fn is_stuck(&self) -> bool {
        self.measuring
            .as_ref()
            .and_then(|measuring| measuring.overdue.as_deref())
            .is_some_and(Overdue::is_stuck)
    }

    pub(crate) fn take_overdue_calls(&mut self) -> Option<u64> {
        self.measuring.as_mut()?.overdue.as_mut()?.take_report()
    }

    /// Returns the time that has passed since the last replicated span, as far as this replica knows.
    pub(crate) fn since(&self, now: Time) -> Span {
        now - self
            .measuring
            .as_ref()
            .map_or(self.heard, |measuring| measuring.told)
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the replicated clock: the time since the cluster began. It is the time that leaders have replicated,
    /// plus the time that has passed since on this node's clock.
    ///
    /// It is never ahead of real time, except for differences in clock rates. It stops while there is no leader, and
    /// while there is neither a session nor a state machine that [needs the time](StateMachine::next_deadline).
    ///
    /// # Panics
    ///
    /// While a [`Task`](crate::replica::Task) has the state machine.
    pub fn clock(&self, at: Time) -> Span {
        self.executor().clock(self.now.max(at))
    }

    /// Replicates the time that has passed, if a session or the state machine needs it. While the state machine is
    /// called, nothing is known of either.
    pub(crate) fn tell_time(&mut self) {
        self.observe_time();
        let now = self.now;
        let interval = self.tell_interval();
        let Some(executor) = &mut self.executor else {
            return;
        };
        let election_timeout = self.options.election_timeout;
        let needed = executor.time_needed(election_timeout);
        let Some(span) = executor.elapsed.due(now, needed) else {
            return;
        };
        // Only regular entries make marks in the sessions, however often the state machine needs the time.
        let for_sessions = executor.elapsed.is_regular(now) && !executor.sessions.is_empty();
        let elapsed = ReplicatedRequest::Elapsed {
            span,
            session_timeout: for_sessions.then_some(self.options.session_timeout),
        };
        match self.node.append_unasked(now, elapsed.encode()) {
            Some(entry) => executor.elapsed.told(now, entry, interval),
            None if needed.is_some() => executor.elapsed.put_off(now + step(election_timeout)),
            // Sessions need no precise end.
            None => executor.elapsed.put_off(now + election_timeout),
        }
    }

    /// Starts or stops measuring time. It is measured while this replica leads, if there are sessions or the state
    /// machine needs the time.
    pub(crate) fn observe_time(&mut self) {
        let leads = self.node.leads();
        let interval = self.tell_interval();
        if let Some(executor) = &mut self.executor {
            self.uses_clock = executor.needs_clock();
            let leads = leads.filter(|_| self.uses_clock);
            executor.elapsed.observe(leads, self.now, interval);
        }
    }

    /// Returns the regular interval between entries with time. Each costs an entry, but they must be frequent enough
    /// for sessions to end approximately on time.
    fn tell_interval(&self) -> Span {
        Span(self.options.session_timeout.0.div_ceil(8))
    }
}

impl<S: StateMachine> Executor<S> {
    /// Returns how long after the last replicated time the state machine needs the next one.
    ///
    /// It is limited, because time that is not replicated is lost if the leader fails.
    pub(crate) fn time_needed(&self, election_timeout: Span) -> Option<Span> {
        let deadline = self.deadline?;
        let after = deadline.0.saturating_sub(self.sessions.clock().0);
        Some(Span(after).min(step(election_timeout).times(UNREPLICATED_STEPS_MAX)))
    }

    /// Returns whether sessions or the state machine need the replicated clock.
    #[inline]
    pub(crate) fn needs_clock(&self) -> bool {
        !self.sessions.is_empty() || self.deadline.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If an entry is refused now, one a moment later would be refused, too.
    #[test]
    fn a_refused_clock_entry_is_tried_again_later() {
        let mut elapsed = Elapsed::new(Time(0));
        elapsed.observe(Some(Term(1)), Time(0), Span(10));
        assert_eq!(elapsed.next_deadline(Some(Span(3))), Some(Time(3)));
        elapsed.put_off(Time(7));
        assert_eq!(elapsed.next_deadline(Some(Span(3))), Some(Time(7)));
    }

    /// Otherwise a follower that was filled by a snapshot would consider keys older than they are.
    #[test]
    fn a_clock_restored_from_a_snapshot_is_not_ahead() {
        let mut elapsed = Elapsed::new(Time(5));
        assert_eq!(elapsed.since(Time(9)), Span(4));
        elapsed.restored(Time(9));
        assert_eq!(elapsed.since(Time(10)), Span(1));
    }
}
