//! An index from each other host to the replicas that the state of its link may concern.
//!
//! The host uses it to find the replicas to wake when a link goes up or down (`claims.rs`), without a scan of all of them.
//!
//! Invariant: the index may name too many places, also empty ones, but never too few.

use alloc::vec::Vec;

use crate::groups::replicas::slot::Place;
use crate::types::NodeId;
use crate::types::collections::VecMap;

const WORD_BITS: usize = u64::BITS as usize;

/// For each host, a set of places. A place is the index of a replica in the table of slots.
#[derive(Debug, Default)]
pub(in crate::groups) struct HostIndex {
    /// Bit `b` of word `w` stands for the place `w * WORD_BITS + b`.
    bitmaps: VecMap<NodeId, Vec<u64>>,
}

impl HostIndex {
    /// Adds a place to the set of a host.
    pub(in crate::groups) fn insert(&mut self, host: NodeId, place: Place) {
        let words = self.bitmaps.get_or_default(host);
        let position = place / WORD_BITS;
        if words.len() <= position {
            words.resize(position + 1, 0);
        }
        words[position] |= 1 << (place % WORD_BITS);
    }

    /// Returns the places of a host, in ascending order.
    pub(in crate::groups) fn places(&self, host: NodeId) -> Vec<Place> {
        let mut places = Vec::new();
        let Some(words) = self.bitmaps.get(&host) else {
            return places;
        };
        for (position, word) in words.iter().enumerate() {
            let mut remaining_bits = *word;
            while remaining_bits != 0 {
                let lowest_bit = remaining_bits.trailing_zeros() as usize;
                places.push(position * WORD_BITS + lowest_bit);
                // This clears the lowest bit that is set.
                remaining_bits &= remaining_bits - 1;
            }
        }
        places
    }

    /// Forgets a host, and returns its places in ascending order.
    pub(in crate::groups) fn remove(&mut self, host: NodeId) -> Vec<Place> {
        let places = self.places(host);
        self.bitmaps.remove(&host);
        places
    }
}
