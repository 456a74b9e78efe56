//! The order in which replicas are served: a queue of those that are ready, and the timers of those with a deadline.
//!
//! Invariant: a replica is in the queue at most once, and its timer expires no later than its deadline.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::groups::replicas::slot::Place;
use crate::types::Time;

/// The queue and the timers of a host. It knows each replica by its place in the table of slots.
#[derive(Debug, Default)]
pub(in crate::groups) struct Schedule {
    /// The places that are `Ready` or `Served`, in the order in which they became ready.
    queue: VecDeque<Place>,
    /// The number of places in the queue that are still ready.
    ready: usize,
    /// At most one timer for each place, the earliest first.
    timers: BTreeSet<Timer>,
    /// For each place: whether it is in the queue.
    states: Vec<State>,
    /// For each place: the expiry of its timer, or `Time::NEVER` if it has none.
    expiries: Vec<Time>,
}

/// The time at which the deadline of a replica is checked. Timers are ordered by their expiry first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    expiry: Time,
    place: Place,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The replica is not in the queue.
    Absent,
    /// The replica is in the queue, and waits for its turn.
    Ready,
    /// The replica is still in the queue, but has had its turn early or was removed. Its entry is skipped unless it becomes ready
    /// again. That saves a search of the queue.
    Served,
}

impl Schedule {
    /// Cancels the timer and the pending turn of a place. The tables grow if the place is a new one. It is called when a
    /// replica is inserted or removed.
    pub(in crate::groups) fn clear(&mut self, place: Place) {
        let length = self.states.len().max(place + 1);
        self.states.resize(length, State::Absent);
        self.expiries.resize(length, Time::NEVER);

        let expiry = core::mem::replace(&mut self.expiries[place], Time::NEVER);
        self.timers.remove(&Timer { expiry, place });
        self.mark_served(place);
    }

    /// Returns the number of replicas that wait for a turn.
    pub(in crate::groups) const fn ready(&self) -> usize {
        self.ready
    }

    /// Returns whether a replica waits for a turn.
    #[inline]
    pub(in crate::groups) fn is_ready(&self, place: Place) -> bool {
        self.states[place] == State::Ready
    }

    /// Queues a replica for a turn, unless it waits for one already.
    #[inline]
    pub(in crate::groups) fn mark_ready(&mut self, place: Place) {
        match core::mem::replace(&mut self.states[place], State::Ready) {
            State::Ready => return,
            State::Absent => self.queue.push_back(place),
            // Its earlier entry is still in the queue, and counts again.
            State::Served => {}
        }
        self.ready += 1;
    }

    /// Cancels the turn for which a replica waits, if there is one. Its entry stays in the queue until it is skipped.
    #[inline]
    pub(super) fn mark_served(&mut self, place: Place) {
        if self.is_ready(place) {
            self.states[place] = State::Served;
            self.ready -= 1;
        }
    }

    /// Returns the places that are ready, in their order.
    pub(in crate::groups) fn upcoming(&self) -> impl Iterator<Item = Place> {
        self.queue
            .iter()
            .copied()
            .filter(|place| self.is_ready(*place))
    }

    /// Removes the ready replica that has waited longest from the queue, and returns its place. There has to be one.
    #[inline]
    pub(in crate::groups) fn next_ready(&mut self) -> Place {
        self.skip_served();
        let Some(place) = self.queue.pop_front() else {
            unreachable!("a drain serves only ready replicas");
        };
        self.states[place] = State::Absent;
        self.ready -= 1;
        place
    }

    /// Removes the served places from the front of the queue, so that they do not gain an earlier turn.
    #[inline]
    pub(in crate::groups) fn skip_served(&mut self) {
        while let Some(&place) = self.queue.front()
            && self.states[place] == State::Served
        {
            self.states[place] = State::Absent;
            self.queue.pop_front();
        }
    }

    /// Makes sure that the timer of a replica expires no later than this deadline.
    ///
    /// An earlier timer stays, because most deadlines are postponed many times before it expires.
    #[inline]
    pub(super) fn set_deadline(&mut self, place: Place, deadline: Time) {
        if deadline < self.expiries[place] {
            self.move_timer(place, deadline);
        }
    }

    /// Returns the expiry of the earliest timer.
    pub(in crate::groups) fn next_deadline(&self) -> Time {
        self.timers
            .first()
            .map_or(Time::NEVER, |timer| timer.expiry)
    }

    /// Handles at most `timers_max` timers that have expired, and queues the replicas that are due. `deadline_of` returns the
    /// present deadline of a replica. It is called at each drain, before the turns.
    pub(in crate::groups) fn expire(
        &mut self,
        now: Time,
        timers_max: usize,
        deadline_of: impl Fn(Place) -> Time,
    ) {
        for _ in 0..timers_max {
            let Some(&Timer { expiry, place }) = self.timers.first() else {
                return;
            };
            if expiry > now {
                return;
            }
            self.timers.pop_first();
            self.expiries[place] = Time::NEVER;

            let deadline = deadline_of(place);
            if deadline > now {
                // The deadline was postponed after the timer had been set.
                self.set_deadline(place, deadline);
            } else {
                self.mark_ready(place);
            }
        }
    }

    /// Sets the timer of a place, and removes its previous one.
    fn move_timer(&mut self, place: Place, expiry: Time) {
        let previous = core::mem::replace(&mut self.expiries[place], expiry);
        if previous != Time::NEVER {
            self.timers.remove(&Timer {
                expiry: previous,
                place,
            });
        }
        self.timers.insert(Timer { expiry, place });
    }
}
