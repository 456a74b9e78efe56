//! The budgets that the replicas of a host share.
//!
//! A replica may take more of a budget while it has less than is left of it (Choudhury and Hahne's dynamic threshold). So
//! one that is stuck takes at most half, and no count of active replicas is needed.
//!
//! Invariant: a replica that uses nothing of a budget is never refused for it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::event::Input;
use crate::replica::{Replica, StateMachine};
use crate::types::Time;

use super::Groups;
use super::slot::Place;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) tail_bytes: u64,
    pub(super) undurable_bytes: u64,
    pub(super) requests: u64,
}

impl Usage {
    fn of<S: StateMachine>(replica: &Replica<S>) -> Self {
        let (tail_bytes, undurable_bytes, requests) = replica.node().usage();
        Self {
            tail_bytes,
            undurable_bytes,
            requests: u64::from(requests) + replica.requests_for_machine() as u64,
        }
    }

    /// Replaces a part of this sum.
    pub(super) const fn replace(&mut self, old: Self, new: Self) {
        self.tail_bytes = self.tail_bytes - old.tail_bytes + new.tail_bytes;
        self.undurable_bytes = self.undurable_bytes - old.undurable_bytes + new.undurable_bytes;
        self.requests = self.requests - old.requests + new.requests;
    }
}

/// Returns how much more a replica may take of a budget.
fn allowance(budget: u64, total: u64, own: u64) -> u64 {
    let room = budget.saturating_sub(total + own).div_ceil(2);
    room.max(u64::from(own == 0))
}

/// A limited number of permits, which replicas get in the order of their requests.
#[derive(Debug)]
pub(super) struct Permits {
    most: usize,
    held: Vec<Place>,
    waiting: VecDeque<Place>,
}

impl Permits {
    pub(super) const fn new(most: u32) -> Self {
        Self {
            most: most as usize,
            held: Vec::new(),
            waiting: VecDeque::new(),
        }
    }

    pub(super) fn is_held(&self, place: Place) -> bool {
        self.held.contains(&place)
    }

    /// Adds or ends the request of a replica. Returns the replica that gets a permit because of that.
    fn set_wanted(&mut self, place: Place, is_wanted: bool) -> Option<Place> {
        if is_wanted {
            self.waiting.push_back(place);
        } else if self.is_held(place) {
            self.held.retain(|other| *other != place);
        } else {
            self.waiting.retain(|other| *other != place);
        }
        let has_room = self.held.len() < self.most;
        let next = has_room.then(|| self.waiting.pop_front())??;
        self.held.push(next);
        Some(next)
    }
}

impl<S: StateMachine> Groups<S> {
    /// Updates the host's usage with that of a replica.
    #[inline]
    pub(super) fn account(&mut self, place: Place) {
        let slot = &mut self.slots[place];
        let usage = Usage::of(&slot.replica);
        self.usage.replace(slot.usage, usage);
        slot.usage = usage;
    }

    /// Updates it with that of the replica that got the latest input.
    #[inline]
    pub(super) fn account_last(&mut self) {
        if let Some(last) = self.last_given.take() {
            self.account(last);
        }
    }

    /// Tells a replica what the budgets allow it now.
    #[inline]
    pub(super) fn limit(&mut self, place: Place) {
        self.account_last();
        let (slot, total, options) = (&mut self.slots[place], self.usage, &self.options);
        let (own, requests_max) = (slot.usage, options.requests_max.into());
        slot.replica.allowance = allowance(requests_max, total.requests, own.requests);
        let bytes_max = options.undurable_bytes_max;
        let is_throttled = allowance(bytes_max, total.undurable_bytes, own.undurable_bytes) == 0;
        if core::mem::replace(&mut slot.is_throttled, is_throttled) != is_throttled {
            slot.give(self.now, Input::Throttle { is_throttled });
        }
    }

    /// Records whether a replica wants to take a snapshot, and to receive one.
    #[inline(always)]
    pub(super) fn set_permits(&mut self, place: Place, wanted: (bool, bool)) {
        let before = core::mem::replace(&mut self.slots[place].permits, wanted);
        if wanted.0 != before.0 {
            self.slots[place].replica.bar_snapshots(true);
            self.slots[place].permit_ends = Time::NEVER;
            if let Some(next) = self.taking.set_wanted(place, wanted.0) {
                let slot = &mut self.slots[next];
                slot.replica.bar_snapshots(false);
                slot.permit_ends = self.now + slot.replica.node().options().request_timeout;
                self.schedule.mark_ready(next);
            }
        }
        if wanted.1 != before.1
            && let Some(next) = self.receiving.set_wanted(place, wanted.1)
        {
            self.schedule.mark_ready(next);
        }
    }
}
