//! An ordered map of keys and values that can be frozen without a copy.
//!
//! A frozen copy shares all shards. The next write to a shard copies it, so a write waits for the copy of one shard at
//! most.
//!
//! Invariant: the shards divide the range of hashes into equal parts, in order.

pub(super) mod blocks;
pub(crate) mod pair;
mod shard;

use core::hint::black_box;
use std::sync::Arc;

use self::blocks::Blocks;
use self::pair::Pair;
use self::shard::{Shard, Slot, Wanted};

/// The number of shards, as a power of two. With a million keys, a shard has 244 of them, which are copied in a few
/// microseconds; freezing the map takes 0.1 ms.
const SHARDS_LOG: u32 = 12;
/// The number of hash bits below those that select the shard.
const SHARD_SHIFT: u32 = 63 - SHARDS_LOG;

/// The maximum number of keys to prefetch together.
const PREFETCH_KEYS_MAX: usize = 32;

/// The map.
#[derive(Clone, Debug)]
pub(super) struct Shards {
    shards: Vec<Arc<Shard>>,
    length: usize,
    /// The total length of keys and values.
    bytes: usize,
    blocks: Box<Blocks>,
    /// A buffer for building pairs.
    scratch: Vec<u8>,
}

impl Default for Shards {
    fn default() -> Self {
        let empty = Arc::default();
        Self {
            shards: vec![empty; 1 << SHARDS_LOG],
            length: 0,
            bytes: 0,
            blocks: Box::default(),
            scratch: Vec::new(),
        }
    }
}

fn place(hash: u64) -> usize {
    let place = usize::try_from(hash >> SHARD_SHIFT).unwrap_or(usize::MAX);
    place.min((1 << SHARDS_LOG) - 1)
}

impl Shards {
    pub(super) const fn len(&self) -> usize {
        self.length
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the memory of the pairs, without their slots.
    pub(super) const fn block_bytes(&self) -> u64 {
        self.blocks.used_bytes()
    }

    /// Returns an upper bound for the memory of removed pairs that is not in use again.
    pub(super) fn hole_bytes(&self) -> u64 {
        self.blocks.hole_bytes()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub(super) fn get(&self, hash: u64, key: &[u8]) -> Option<&Pair> {
        self.shards[place(hash)].get(Wanted { hash, key })
    }

    /// Loads the memory of these keys into the cache before they are changed. It proceeds in steps, each for all keys,
    /// because independent cache misses overlap.
    pub(super) fn look_at(&self, hashes: impl Iterator<Item = u64>) {
        let mut wanted = [0; PREFETCH_KEYS_MAX];
        let mut count = 0;
        for (place, hash) in wanted.iter_mut().zip(hashes) {
            *place = hash;
            count += 1;
        }
        if count < 2 {
            return;
        }
        let shards = wanted[..count].iter();
        let shards = shards.map(|hash| (&self.shards[place(*hash)], *hash));
        let counts = shards.clone().map(|(shard, _)| Arc::strong_count(shard));
        black_box(counts.fold(0, |one, other| one ^ other));
        let slots = shards.clone().map(|(shard, hash)| shard.look_near(hash));
        black_box(slots.fold(0, |one, other| one ^ other));
        let pairs = shards.map(|(shard, hash)| shard.look_at(hash));
        black_box(pairs.fold(0, |one, other| one ^ other));
    }

    /// Sets a value, given in parts.
    pub(super) fn set(&mut self, hash: u64, key: &[u8], value: &[&[u8]]) {
        let shard = &mut self.shards[place(hash)];
        let wanted = Wanted { hash, key };
        let bytes = key.len() + value.iter().map(|part| part.len()).sum::<usize>();
        match Arc::make_mut(shard).set(wanted, value, &mut self.scratch) {
            Some(previous) if key.len() + previous == bytes => return,
            Some(previous) => self.note_removed(key.len() + previous),
            None => self.length += 1,
        }
        self.note_added(bytes);
    }

    fn note_added(&mut self, pair_bytes: usize) {
        self.bytes += pair_bytes;
        self.blocks.note_added(pair_bytes);
    }

    fn note_removed(&mut self, pair_bytes: usize) {
        self.bytes -= pair_bytes;
        self.blocks.note_removed(pair_bytes);
    }

    /// Replaces the empty value of a key by that of a pair from another map, without a copy.
    pub(super) fn share(&mut self, hash: u64, pair: &Pair) {
        self.note_removed(pair.key().len());
        self.note_added(pair.key().len() + pair.value().len());
        Arc::make_mut(&mut self.shards[place(hash)]).replace(hash, pair);
    }

    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<Pair> {
        let shard = &mut self.shards[place(hash)];
        let wanted = Wanted { hash, key };
        // Do not copy a shared shard if the key is absent.
        let bytes = key.len() + shard.get(wanted)?.value().len();
        let removed = Arc::make_mut(shard).remove(wanted);
        self.length -= 1;
        self.note_removed(bytes);
        removed
    }

    /// Returns all pairs, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Pair> {
        let slots = self.shards.iter().flat_map(|shard| shard.iter());
        slots.map(|slot| &slot.pair)
    }

    /// Returns the keys with this hash or a higher one, in order, together with their hashes.
    pub(super) fn keys_from(&self, hash: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let first = place(hash);
        let head = &self.shards[first];
        let tail = &self.shards[first + 1..];
        let tail = tail.iter().flat_map(|shard| shard.iter());
        let slots = head.iter_from(hash).chain(tail);
        slots.map(|Slot { hash, pair }| (*hash, pair.key()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// A simple reference implementation.
    type Plain = BTreeMap<(u64, Vec<u8>), Vec<u8>>;

    fn check(shards: &Shards, plain: &Plain) {
        assert_eq!(shards.len(), plain.len());
        assert_eq!(shards.is_empty(), plain.is_empty());
        let pairs = plain.iter().map(|((_, key), value)| (&key[..], &value[..]));
        let sizes = pairs.clone().map(|(key, value)| key.len() + value.len());
        assert_eq!(shards.bytes(), sizes.sum::<usize>());
        assert!(pairs.eq(shards.iter().map(|pair| (pair.key(), pair.value()))));
    }

    properties! {
        fn shards_match_a_plain_map_and_clones_stay_unchanged(steps: Vec<(u64, u8)>) -> bool {
            let mut shards = Shards::default();
            let mut plain = Plain::new();
            let mut frozen = Vec::new();
            let length = steps.len().min(crate::sizes::sized(6, usize::MAX));
            for (hash, step) in steps[..length].repeat(3) {
                // Concentrate half of the keys in few shards, and repeat many of them.
                let hash = (if step & 1 == 0 { hash % 8 } else { hash }) >> 1;
                let key = vec![step / 64];
                match step % 8 {
                    0 => frozen.push((shards.clone(), plain.clone())),
                    1 | 2 => {
                        let removed = shards.remove(hash, &key);
                        let removed = removed.map(|pair| pair.value().to_vec());
                        assert_eq!(removed, plain.remove(&(hash, key.clone())));
                    }
                    3 if step > 200 => (shards, plain) = Default::default(),
                    _ => {
                        shards.set(hash, &key, &[&[], &[step]]);
                        plain.insert((hash, key.clone()), vec![step]);
                    }
                }
                let value = shards.get(hash, &key).map(Pair::value);
                assert_eq!(value, plain.get(&(hash, key)).map(|value| &value[..]));
                let later = plain.range((hash, Vec::new())..).map(|((hash, key), _)| (*hash, &key[..]));
                assert!(shards.keys_from(hash).take(8).eq(later.take(8)));
            }
            check(&shards, &plain);
            frozen.iter().for_each(|(shards, plain)| check(shards, plain));
            true
        }
    }
}
