//! Optimisation: loads the memory of several replicas into the cache together, before their turns.
//!
//! Without prefetching, a command in a busy host takes 12 % more CPU time: see "Optimisations" in
//! the benchmarks of hosts. `node`, `replica` and the threaded runtime each have a `prefetch.rs`
//! for their own memory.
//!
//! Invariant: it changes nothing.

use crate::groups::Groups;
use crate::groups::replicas::slot::{Slot, SlotIndex};
use crate::node::prefetch;
use crate::primitives::GroupId;
use crate::replica::StateMachine;

/// The number of replicas whose memory is loaded together.
pub(in crate::groups) const PREFETCHED_MAX: usize = 16;

impl<S: StateMachine> Groups<S> {
    /// Loads the replicas of the first 16 of these groups into the processor's cache, and changes
    /// nothing. Call it before you pass their inputs: the processor then waits for their memory
    /// only once.
    pub fn prefetch(&self, groups: &[GroupId]) {
        let slot_indexes = groups
            .iter()
            .filter_map(|group| self.slots.of_group(*group));
        self.prefetch_replicas(slot_indexes);
    }

    /// Loads the replicas in the first [`PREFETCHED_MAX`] of these slots, and their mailboxes, into
    /// the processor's cache.
    ///
    /// Safe code has no instruction for prefetching, so the `prefetch` methods read one field in
    /// each cache line. Their results have no meaning.
    #[inline]
    pub(in crate::groups) fn prefetch_replicas(
        &self,
        slot_indexes: impl Iterator<Item = SlotIndex>,
    ) {
        let mut slots = [None; PREFETCHED_MAX];
        let mut sum = 0;
        for (position, slot_index) in slot_indexes.take(PREFETCHED_MAX).enumerate() {
            slots[position] = Some(&self.slots[slot_index]);
            sum ^= self.mailboxes[slot_index].prefetch();
        }
        Self::prefetch_slots(&slots);
        // This keeps the compiler from removing the reads.
        core::hint::black_box(sum);
    }

    /// Reads the memory of these replicas in the four steps of `node/hosting/prefetch.rs`.
    ///
    /// Each step follows pointers that the step before has loaded. It runs for all replicas before
    /// the next step begins, so that the processor waits for their cache lines at the same time.
    #[inline(never)]
    fn prefetch_slots(slots: &[Option<&Slot<S>>]) {
        let mut sum = 0;
        for slot in slots.iter().flatten() {
            sum ^= slot.id.boot.0 ^ slot.usage.requests ^ slot.replica.prefetch_fields();
        }
        for slot in slots.iter().flatten() {
            sum ^= slot.replica.prefetch_parts();
        }
        for slot in slots.iter().flatten() {
            sum ^= prefetch::peers(slot.replica.node());
        }
        for slot in slots.iter().flatten() {
            sum ^= prefetch::command(slot.replica.node());
        }
        core::hint::black_box(sum);
    }
}
