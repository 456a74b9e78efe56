//! Messages on their way, in the order of their arrival.

use std::collections::VecDeque;

use raft_core::{Span, Time};

use crate::base::draw::Draw;

pub(super) struct Network<M> {
    messages: VecDeque<(Time, M)>,
}

impl<M: Clone> Network<M> {
    pub(super) const fn new() -> Self {
        Self {
            messages: VecDeque::new(),
        }
    }

    /// Sends a message, which may be repeated. Most take at most a fiftieth of `delay_max`.
    pub(super) fn send(&mut self, now: Time, delay_max: Span, message: &M, draw: &mut Draw) {
        let repeats = u64::from(draw.percent(10));
        for _ in 0..=repeats {
            let longest = delay_max.0 / if draw.percent(5) { 1 } else { 50 };
            let at = now + Span(1 + draw.below(longest));
            let place = self.messages.partition_point(|(other, _)| *other <= at);
            self.messages.insert(place, (at, message.clone()));
        }
    }

    /// Takes the next message with its time of arrival, unless that is later than `until`.
    pub(super) fn next_until(&mut self, until: Time) -> Option<(Time, M)> {
        self.messages.front().filter(|(at, _)| *at <= until)?;
        self.messages.pop_front()
    }
}
