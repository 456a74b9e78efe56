//! The budgets that the replicas of a host share.
//!
//! A replica may take more of a budget while it has less than is left of it (Choudhury and Hahne's dynamic threshold). So
//! one that is stuck takes at most half, and no count of active replicas is needed.
//!
//! Invariant: a replica that uses nothing of a budget is never refused for it.

use alloc::vec::Vec;

use crate::event::Input;
use crate::groups::Groups;
use crate::node::NodeUsage;
use crate::replica::{Headroom, Replica, StateMachine};

use super::slot::SlotIndex;

/// The use of the budgets by a single replica, or by all replicas together.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::groups) struct Usage {
    /// The size of the entries in memory.
    pub(in crate::groups) tail_bytes: u64,
    /// The size of the entries that are not durable yet.
    pub(in crate::groups) undurable_bytes: u64,
    /// The size of the entries that a leader has not committed yet.
    uncommitted_bytes: u64,
    /// The number of pending commands and queries.
    pub(in crate::groups) requests: u64,
}

impl Usage {
    /// Measures the present usage of a replica.
    #[inline]
    fn of<S: StateMachine>(replica: &Replica<S>) -> Self {
        let node = NodeUsage::of(replica.node());
        Self {
            tail_bytes: node.tail_bytes,
            undurable_bytes: node.undurable_bytes,
            uncommitted_bytes: node.uncommitted_bytes,
            requests: u64::from(node.requests) + replica.requests_for_machine() as u64,
        }
    }

    /// Updates this sum after one of its parts has changed from `old` to `new`.
    pub(in crate::groups) const fn replace(&mut self, old: Self, new: Self) {
        let Self {
            tail_bytes,
            undurable_bytes,
            uncommitted_bytes,
            requests,
        } = self;
        *tail_bytes = *tail_bytes - old.tail_bytes + new.tail_bytes;
        *undurable_bytes = *undurable_bytes - old.undurable_bytes + new.undurable_bytes;
        *uncommitted_bytes = *uncommitted_bytes - old.uncommitted_bytes + new.uncommitted_bytes;
        *requests = *requests - old.requests + new.requests;
    }
}

/// Returns how much more a replica may take of a budget. It uses `own` of the `total` that all replicas use.
#[inline]
fn allowance(budget: u64, total: u64, own: u64) -> u64 {
    // The replica may grow until it has as much as is left: own + room = budget - total - room.
    let room = budget.saturating_sub(total + own).div_ceil(2);
    // A replica that uses nothing may always take something, so that the others cannot starve it.
    let guaranteed = u64::from(own == 0);
    room.max(guaranteed)
}

impl<S: StateMachine> Groups<S> {
    /// Reports the space for logs beyond `snapshot_log_bytes`, about once a second, if replicas
    /// have a [`snapshot_distance_factor`](crate::groups::GroupsOptions::snapshot_distance_factor).
    /// A change visits all replicas.
    ///
    /// With a shared log, pass
    /// [`disk_headroom_bytes`](crate::wal::SharedWalOptions::disk_headroom_bytes) and
    /// [`headroom_bytes`](crate::wal::SharedWal::headroom_bytes). Otherwise pass the free space
    /// that the other groups do not need, and `u64::MAX`.
    pub fn set_headroom(&mut self, disk_bytes: u64, log_bytes: u64) {
        let headroom = Headroom {
            disk_bytes,
            log_bytes,
        };
        if core::mem::replace(&mut self.headroom, headroom) == headroom {
            return;
        }
        for slot_index in Vec::from_iter(self.slots.slot_indexes()) {
            // An idle replica with a long log has to give its space back, too.
            if self.slots[slot_index].replica.set_headroom(headroom) {
                self.admit(slot_index);
                self.slots[slot_index].replica.expect_rare_work();
            }
        }
    }

    /// Measures the usage of a replica, and updates the sum of the host. Each turn of the replica ends with this.
    #[inline]
    pub(in crate::groups) fn account(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        let usage = Usage::of(&slot.replica);
        self.usage.replace(slot.usage, usage);
        slot.usage = usage;
        if slot.replica.emits_events() {
            self.account_events(slot_index);
        }
    }

    /// Adds the effect of the latest admitted input to the sum of the host. That has to wait until the next input or drain,
    /// because the driver passes requests directly to the replica.
    #[inline(always)]
    pub(in crate::groups) fn account_last_admitted(&mut self) {
        if let Some(last) = self.last_admitted.take() {
            self.account(last);
        }
    }

    /// Tells a replica how many more requests it may accept, and whether it has to refuse entries. It is called before each
    /// input that can take from the budgets, and in each turn of a replica that refuses entries or commands.
    #[inline]
    pub(in crate::groups) fn apply_budgets(&mut self, slot_index: SlotIndex) {
        self.account_last_admitted();
        // The usage of this replica may be too high, because completed writes and calls are accounted for only in its turn.
        // That causes no refusal while less than half of each budget is in use, so it is measured again only above that.
        if self.usage.undurable_bytes >= self.options.undurable_bytes_max / 2
            || self.usage.requests >= u64::from(self.options.requests_max) / 2
        {
            self.account(slot_index);
        }

        let slot = &mut self.slots[slot_index];
        let total = self.usage;
        let own = slot.usage;

        let requests_max = u64::from(self.options.requests_max);
        slot.replica.allowance = allowance(requests_max, total.requests, own.requests);

        // The replica remembers the next two limits, so it is told only of changes.
        let undurable_max = self.options.undurable_bytes_max;
        let is_throttled =
            allowance(undurable_max, total.undurable_bytes, own.undurable_bytes) == 0;
        if slot.is_throttled != is_throttled {
            slot.is_throttled = is_throttled;
            slot.give(self.now, Input::Throttle { is_throttled });
        }

        // Only leaders refuse for this: a follower that dropped appends would prevent the commits that free the memory.
        let uncommitted_max = undurable_max.max(self.options.tail_bytes_max);
        let is_limited = allowance(
            uncommitted_max,
            total.uncommitted_bytes,
            own.uncommitted_bytes,
        ) == 0;
        if slot.is_uncommitted_limited != is_limited {
            slot.is_uncommitted_limited = is_limited;
            slot.needs_full_turn = true;
            slot.replica.limit_uncommitted(is_limited);
        }
    }
}
