//! The order in which replicas are served: a queue of those that are ready, and the timers of those with a deadline.
//!
//! Invariant: a replica is in the queue at most once, and its timer expires no later than its deadline.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::groups::replicas::slot::SlotIndex;
use crate::primitives::Time;

/// The queue and the timers of a host. It knows each replica by its index in the table of slots.
#[derive(Debug, Default)]
pub(in crate::groups) struct Schedule {
    /// The slots that are `Ready` or `Served`, in the order in which they became ready.
    queue: VecDeque<SlotIndex>,
    /// The number of slots in the queue that are still ready.
    ready: usize,
    /// At most one timer for each slot, the earliest first.
    timers: BTreeSet<Timer>,
    /// For each slot: whether it is in the queue.
    states: Vec<State>,
    /// For each slot: the expiry of its timer, or `Time::NEVER` if it has none.
    expiries: Vec<Time>,
}

/// The time at which the deadline of a replica is checked. Timers are ordered by their expiry first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    expiry: Time,
    slot_index: SlotIndex,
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
    /// Cancels the timer and the pending turn of a slot. The tables grow if the slot is a new one. It is called when a
    /// replica is inserted or removed.
    pub(in crate::groups) fn clear(&mut self, slot_index: SlotIndex) {
        let length = self.states.len().max(slot_index + 1);
        self.states.resize(length, State::Absent);
        self.expiries.resize(length, Time::NEVER);

        let expiry = core::mem::replace(&mut self.expiries[slot_index], Time::NEVER);
        self.timers.remove(&Timer { expiry, slot_index });
        self.mark_served(slot_index);
    }

    /// Returns the number of replicas that wait for a turn.
    pub(in crate::groups) const fn ready(&self) -> usize {
        self.ready
    }

    /// Returns whether a replica waits for a turn.
    #[inline]
    pub(in crate::groups) fn is_ready(&self, slot_index: SlotIndex) -> bool {
        self.states[slot_index] == State::Ready
    }

    /// Queues a replica for a turn, unless it waits for one already.
    #[inline]
    pub(in crate::groups) fn mark_ready(&mut self, slot_index: SlotIndex) {
        match core::mem::replace(&mut self.states[slot_index], State::Ready) {
            State::Ready => return,
            State::Absent => self.queue.push_back(slot_index),
            // Its earlier entry is still in the queue, and counts again.
            State::Served => {}
        }
        self.ready += 1;
    }

    /// Cancels the turn for which a replica waits, if there is one. Its entry stays in the queue until it is skipped.
    #[inline]
    pub(super) fn mark_served(&mut self, slot_index: SlotIndex) {
        if self.is_ready(slot_index) {
            self.states[slot_index] = State::Served;
            self.ready -= 1;
        }
    }

    /// Returns the slots that are ready, in their order.
    pub(in crate::groups) fn upcoming(&self) -> impl Iterator<Item = SlotIndex> {
        self.queue
            .iter()
            .copied()
            .filter(|slot_index| self.is_ready(*slot_index))
    }

    /// Removes the ready replica that has waited longest from the queue, and returns its slot. There has to be one.
    #[inline]
    pub(in crate::groups) fn next_ready(&mut self) -> SlotIndex {
        self.skip_served();
        let Some(slot_index) = self.queue.pop_front() else {
            unreachable!("a drain serves only ready replicas");
        };
        self.states[slot_index] = State::Absent;
        self.ready -= 1;
        slot_index
    }

    /// Removes the served slots from the front of the queue, so that they do not gain an earlier turn.
    #[inline]
    pub(in crate::groups) fn skip_served(&mut self) {
        while let Some(&slot_index) = self.queue.front()
            && self.states[slot_index] == State::Served
        {
            self.states[slot_index] = State::Absent;
            self.queue.pop_front();
        }
    }

    /// Makes sure that the timer of a replica expires no later than this deadline.
    ///
    /// An earlier timer stays, because most deadlines are postponed many times before it expires.
    #[inline]
    pub(super) fn set_deadline(&mut self, slot_index: SlotIndex, deadline: Time) {
        if deadline < self.expiries[slot_index] {
            self.move_timer(slot_index, deadline);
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
        deadline_of: impl Fn(SlotIndex) -> Time,
    ) {
        for _ in 0..timers_max {
            let Some(&Timer { expiry, slot_index }) = self.timers.first() else {
                return;
            };
            if expiry > now {
                return;
            }
            self.timers.pop_first();
            self.expiries[slot_index] = Time::NEVER;

            let deadline = deadline_of(slot_index);
            if deadline > now {
                // The deadline was postponed after the timer had been set.
                self.set_deadline(slot_index, deadline);
            } else {
                self.mark_ready(slot_index);
            }
        }
    }

    /// Sets the timer of a slot, and removes its previous one.
    fn move_timer(&mut self, slot_index: SlotIndex, expiry: Time) {
        let previous = core::mem::replace(&mut self.expiries[slot_index], expiry);
        if previous != Time::NEVER {
            self.timers.remove(&Timer {
                expiry: previous,
                slot_index,
            });
        }
        self.timers.insert(Timer { expiry, slot_index });
    }
}
