//! The order in which replicas are served: a queue of those that are ready, and the timers of those with a deadline.
//!
//! Invariant: a replica is in the queue at most once, and its timer expires no later than its deadline.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::types::Time;

use super::slot::Place;

#[derive(Debug, Default)]
pub(super) struct Schedule {
    queue: VecDeque<Place>,
    timers: BTreeSet<(Time, Place)>,
    /// For each place: whether it is in the queue, and its timer.
    states: Vec<(bool, Time)>,
}

impl Schedule {
    /// Clears the state of a place, which may be a new one.
    pub(super) fn clear(&mut self, place: Place) {
        let length = self.states.len().max(place + 1);
        self.states.resize(length, (false, Time::NEVER));
        let (is_ready, timer) = core::mem::replace(&mut self.states[place], (false, Time::NEVER));
        self.timers.remove(&(timer, place));
        if is_ready {
            self.queue.retain(|other| *other != place);
        }
    }

    pub(super) fn ready(&self) -> usize {
        self.queue.len()
    }

    #[inline]
    pub(super) fn mark_ready(&mut self, place: Place) {
        if !core::mem::replace(&mut self.states[place].0, true) {
            self.queue.push_back(place);
        }
    }

    pub(super) fn next_ready(&mut self) -> Place {
        let place = self.queue.pop_front();
        let place = place.unwrap_or_else(|| unreachable!("a drain serves only ready replicas"));
        self.states[place].0 = false;
        place
    }

    /// Sets a deadline. An earlier timer stays, because most deadlines are postponed many times before it expires.
    #[inline]
    pub(super) fn set_deadline(&mut self, place: Place, deadline: Time) {
        let timer = &mut self.states[place].1;
        if deadline < *timer {
            self.timers.remove(&(*timer, place));
            self.timers.insert((deadline, place));
            *timer = deadline;
        }
    }

    pub(super) fn next_deadline(&self) -> Time {
        self.timers.first().map_or(Time::NEVER, |timer| timer.0)
    }

    /// Queues the replicas whose timers have expired, but at most so many.
    pub(super) fn expire(&mut self, now: Time, most: usize) {
        for _ in 0..most {
            let Some((_, place)) = self.timers.first().copied().filter(|it| it.0 <= now) else {
                return;
            };
            self.timers.pop_first();
            self.states[place].1 = Time::NEVER;
            self.mark_ready(place);
        }
    }
}
