//! The memory that replicas borrow for events beyond their own `event_bytes_max`.
//!
//! Unlike entries and requests, events cannot be refused, so the largest borrower loses its oldest ones.
//!
//! Invariant: a replica that borrows at most an equal share loses no event for this budget.

use alloc::collections::BTreeSet;

use super::slot::SlotIndex;
use crate::groups::Groups;
use crate::replica::StateMachine;

/// The replicas that borrow memory.
#[derive(Default)]
pub(in crate::groups) struct Borrowers {
    /// Each with its bytes, so that the largest is the last.
    by_size: BTreeSet<(usize, SlotIndex)>,
    total_bytes: usize,
}

impl<S: StateMachine> Groups<S> {
    /// Measures the events of a replica, and evicts those of any replica until the budget holds.
    #[inline(never)]
    pub(super) fn account_events(&mut self, slot_index: SlotIndex) {
        let bytes = self.slots[slot_index].replica.borrowed_event_bytes();
        self.set_borrowed(slot_index, bytes);

        while self.borrowers.total_bytes > self.options.shared_event_bytes
            && let Some(&(measured, largest)) = self.borrowers.by_size.last()
        {
            let replica = &mut self.slots[largest].replica;
            // It may have dropped events since its last turn, for example with a restore.
            if replica.borrowed_event_bytes() >= measured {
                replica.evict_oldest_event();
            }
            let bytes = replica.borrowed_event_bytes();
            self.set_borrowed(largest, bytes);
        }
    }

    pub(super) fn set_borrowed(&mut self, slot_index: SlotIndex, bytes: usize) {
        let before = core::mem::replace(&mut self.slots[slot_index].borrowed_event_bytes, bytes);
        if before == bytes {
            return;
        }
        let borrowers = &mut self.borrowers;
        borrowers.total_bytes = borrowers.total_bytes - before + bytes;
        borrowers.by_size.remove(&(before, slot_index));
        if bytes > 0 {
            borrowers.by_size.insert((bytes, slot_index));
        }
    }
}
