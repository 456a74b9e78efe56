//! An index from each other host to the replicas that the state of its link may concern.
//!
//! The host uses it to find the replicas to wake when a link goes up or down (`claims.rs`), without a scan of all of them.
//!
//! Invariant: the index may name too many slots, also empty ones, but never too few.

use alloc::vec::Vec;

use crate::collections::VecMap;
use crate::groups::replicas::slot::SlotIndex;
use crate::primitives::NodeId;

const WORD_BITS: usize = u64::BITS as usize;

/// For each host, a set of slot indexes.
#[derive(Debug, Default)]
pub(in crate::groups) struct HostIndex {
    /// Bit `b` of word `w` stands for the slot `w * WORD_BITS + b`.
    bitmaps: VecMap<NodeId, Vec<u64>>,
}

impl HostIndex {
    /// Adds a slot to the set of a host.
    pub(in crate::groups) fn insert(&mut self, host: NodeId, slot_index: SlotIndex) {
        let words = self.bitmaps.get_or_default(host);
        let position = slot_index / WORD_BITS;
        if words.len() <= position {
            words.resize(position + 1, 0);
        }
        words[position] |= 1 << (slot_index % WORD_BITS);
    }

    /// Returns the slots of a host, in ascending order.
    pub(in crate::groups) fn slot_indexes(&self, host: NodeId) -> Vec<SlotIndex> {
        let mut slot_indexes = Vec::new();
        let Some(words) = self.bitmaps.get(&host) else {
            return slot_indexes;
        };
        for (position, word) in words.iter().enumerate() {
            let mut remaining_bits = *word;
            while remaining_bits != 0 {
                let lowest_bit = remaining_bits.trailing_zeros() as usize;
                slot_indexes.push(position * WORD_BITS + lowest_bit);
                // This clears the lowest bit that is set.
                remaining_bits &= remaining_bits - 1;
            }
        }
        slot_indexes
    }

    /// Forgets a host, and returns its slots in ascending order.
    pub(in crate::groups) fn remove(&mut self, host: NodeId) -> Vec<SlotIndex> {
        let slot_indexes = self.slot_indexes(host);
        self.bitmaps.remove(&host);
        slot_indexes
    }
}
