//! An index from each other host to the replicas that the state of its link may concern.
//!
//! Invariant: the index may name too many places, also empty ones, but never too few.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::types::NodeId;

use super::slot::Place;

const WORD_BITS: usize = u64::BITS as usize;

/// For each host, one bit for each place.
#[derive(Debug, Default)]
pub(super) struct HostIndex(BTreeMap<NodeId, Vec<u64>>);

impl HostIndex {
    pub(super) fn insert(&mut self, host: NodeId, place: Place) {
        let words = self.0.entry(host).or_default();
        let word = place / WORD_BITS;
        words.resize(words.len().max(word + 1), 0);
        words[word] |= 1 << (place % WORD_BITS);
    }

    /// Returns the places of a host, in ascending order.
    pub(super) fn places(&self, host: NodeId) -> Vec<Place> {
        let mut places = Vec::new();
        for (number, word) in self.0.get(&host).into_iter().flatten().enumerate() {
            let mut rest = *word;
            while rest != 0 {
                places.push(number * WORD_BITS + rest.trailing_zeros() as usize);
                rest &= rest - 1;
            }
        }
        places
    }

    /// Returns the same places, and forgets the host.
    pub(super) fn remove(&mut self, host: NodeId) -> Vec<Place> {
        let places = self.places(host);
        self.0.remove(&host);
        places
    }
}
