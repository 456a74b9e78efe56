//! The random ids of stores, clusters and questions.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use crate::primitives::{ClusterId, NodeId, StorageId};

pub(super) struct Ids(ChaCha8Rng);

impl Ids {
    /// Nodes that share a seed by mistake still draw different ids.
    pub(super) fn new(seed: u128, node: NodeId) -> Self {
        Self::of(seed, node.0.into())
    }

    pub(super) fn add_entropy(&mut self, entropy: u128) {
        *self = Self::of(self.draw(), entropy);
    }

    pub(super) fn store(&mut self) -> StorageId {
        StorageId(self.draw())
    }

    pub(super) fn cluster(&mut self) -> ClusterId {
        ClusterId(self.draw())
    }

    pub(super) fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    fn of(first: u128, second: u128) -> Self {
        let mut key = [0; 32];
        key[..16].copy_from_slice(&first.to_le_bytes());
        key[16..].copy_from_slice(&second.to_le_bytes());
        Self(ChaCha8Rng::from_seed(key))
    }

    fn draw(&mut self) -> u128 {
        u128::from(self.number()) << 64 | u128::from(self.number())
    }
}
