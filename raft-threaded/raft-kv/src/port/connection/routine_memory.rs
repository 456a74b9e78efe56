//! The memory of the routines of a connection that have begun, and have no reply yet.
//!
//! The replica limits the memory of other requests. Routines wait outside of it, so they count as memory of their client.

use std::collections::BTreeMap;

use super::Slot;

#[derive(Debug, Default)]
pub(super) struct RoutineMemory {
    sizes: BTreeMap<Slot, usize>,
    /// The sum of the sizes.
    bytes: usize,
}

impl RoutineMemory {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, slot: Slot, bytes: usize) {
        self.sizes.insert(slot, bytes);
        self.bytes += bytes;
    }

    /// Releases the memory of the routine that a reply belongs to, if it belongs to one.
    pub(super) fn release(&mut self, slot: Slot) {
        self.bytes -= self.sizes.remove(&slot).unwrap_or(0);
    }
}
