//! One shard of the store: pairs ordered by hash, in a few contiguous chunks.
//!
//! Hashes are evenly distributed, so the position of a pair is estimated and then corrected. This usually costs one
//! cache miss, where a tree has several.
//!
//! Invariant: the chunks and their contents are in order. Only the first chunk can be empty, and only if it is the only
//! one.

use core::cmp::Ordering;

use super::SHARD_SHIFT;
use super::pair::Pair;

/// The maximum length of a chunk, which bounds the cost of an insertion; a longer one is split in two.
const CHUNK_MAX: usize = if cfg!(test) { 4 } else { 512 };

/// A pair and the hash of its key.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) hash: u64,
    pub(crate) pair: Pair,
}

/// The pairs whose hashes are in one range.
#[derive(Clone, Debug, Default)]
pub(super) struct Shard {
    first: Vec<Slot>,
    /// Further chunks, which exist only above a few hundred thousand keys in the whole store.
    rest: Vec<Vec<Slot>>,
}

/// A lookup key: the hash and the key itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted<'a> {
    pub(crate) hash: u64,
    pub(crate) key: &'a [u8],
}

/// The position of a pair: its chunk, and the index in the chunk.
#[derive(Clone, Copy, Debug)]
struct Position {
    chunk: usize,
    place: usize,
}

impl Slot {
    fn cmp(&self, wanted: Wanted<'_>) -> Ordering {
        let hashes = self.hash.cmp(&wanted.hash);
        hashes.then_with(|| self.pair.key().cmp(wanted.key))
    }
}

impl Shard {
    /// Returns the pair with this key.
    pub(crate) fn get(&self, wanted: Wanted<'_>) -> Option<&Pair> {
        let found = self.find(wanted).ok()?;
        Some(&self.chunk(found.chunk)[found.place].pair)
    }

    /// Sets a value, given in parts; returns the length of the previous one. `scratch` is a buffer for building the pair.
    pub(crate) fn set(
        &mut self,
        wanted: Wanted<'_>,
        value: &[&[u8]],
        scratch: &mut Vec<u8>,
    ) -> Option<usize> {
        match self.find(wanted) {
            Ok(found) => {
                let pair = &mut self.chunk_mut(found.chunk)[found.place].pair;
                let length = pair.value().len();
                if !pair.overwrite(value) {
                    *pair = Pair::new(wanted.key, value, scratch);
                }
                Some(length)
            }
            Err(Position { chunk, place }) => {
                let hash = wanted.hash;
                let pair = Pair::new(wanted.key, value, scratch);
                let slots = self.chunk_mut(chunk);
                slots.insert(place, Slot { hash, pair });
                if slots.len() > CHUNK_MAX {
                    let upper = slots.split_off(slots.len() / 2);
                    release_excess(slots);
                    self.rest.insert(chunk, upper);
                }
                None
            }
        }
    }

    /// Replaces the pair with the same key.
    pub(crate) fn replace(&mut self, hash: u64, pair: &Pair) {
        let key = pair.key();
        if let Ok(found) = self.find(Wanted { hash, key }) {
            self.chunk_mut(found.chunk)[found.place].pair = pair.clone();
        }
    }

    /// Removes a pair.
    pub(crate) fn remove(&mut self, wanted: Wanted<'_>) -> Option<Pair> {
        let Position { chunk, place } = self.find(wanted).ok()?;
        let slots = self.chunk_mut(chunk);
        let removed = slots.remove(place);
        release_excess(slots);
        if slots.is_empty() && !self.rest.is_empty() {
            let next = self.rest.remove(chunk.saturating_sub(1));
            if chunk == 0 {
                self.first = next;
            }
        }
        Some(removed.pair)
    }

    /// Returns all pairs, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Slot> {
        self.first.iter().chain(self.rest.iter().flatten())
    }

    /// Returns the pairs with this hash or a higher one, in order.
    pub(super) fn iter_from(&self, hash: u64) -> impl Iterator<Item = &Slot> {
        let chunks = core::iter::once(&self.first).chain(&self.rest);
        let chunks = chunks.skip_while(move |slots| slots.last().is_none_or(|s| s.hash < hash));
        let mut chunks = chunks.peekable();
        let before = chunks
            .peek()
            .map_or(0, |slots| slots.partition_point(|s| s.hash < hash));
        chunks.flatten().skip(before)
    }

    /// Reads a slot near the one with this hash, to load it into the cache.
    pub(super) fn look_near(&self, hash: u64) -> u64 {
        let slot = self.first.get(guess(hash, self.first.len()));
        slot.map_or(0, |slot| slot.hash)
    }

    /// Reads a pair with this hash, to load it into the cache.
    pub(crate) fn look_at(&self, hash: u64) -> u8 {
        // Do not compare keys: each comparison would wait for the previous cache miss.
        let found = self.find_by(hash, |slot| slot.hash.cmp(&hash));
        found.map_or(0, |found| self.chunk(found.chunk)[found.place].pair.look())
    }

    fn chunk(&self, chunk: usize) -> &[Slot] {
        match chunk.checked_sub(1) {
            None => &self.first,
            Some(later) => &self.rest[later],
        }
    }

    fn chunk_mut(&mut self, chunk: usize) -> &mut Vec<Slot> {
        match chunk.checked_sub(1) {
            None => &mut self.first,
            Some(later) => &mut self.rest[later],
        }
    }

    /// Returns the position of a key, or the position at which to insert it.
    fn find(&self, wanted: Wanted<'_>) -> Result<Position, Position> {
        self.find_by(wanted.hash, |slot| slot.cmp(wanted))
    }

    /// Does the same with an ordering of the slots.
    fn find_by(&self, hash: u64, order: impl Fn(&Slot) -> Ordering) -> Result<Position, Position> {
        let (chunk, found) = if self.rest.is_empty() {
            let guess = guess(hash, self.first.len());
            (0, search(&self.first, guess, order))
        } else {
            let chunk = self.rest.partition_point(|slots| order(&slots[0]).is_le());
            (chunk, self.chunk(chunk).binary_search_by(order))
        };
        let at = |place| Position { chunk, place };
        found.map(at).map_err(at)
    }
}

/// Keeps a chunk about half full at least, on which the size of the store relies. It leaves room to grow, so that a key that
/// comes and goes does not copy the chunk each time.
fn release_excess(slots: &mut Vec<Slot>) {
    const SPARE_SLOTS: usize = 4;
    if slots.capacity() > 2 * slots.len() + SPARE_SLOTS {
        slots.shrink_to(slots.len() + slots.len() / 2);
    }
}

/// Estimates the index of a hash among `length` evenly distributed ones.
fn guess(hash: u64, length: usize) -> usize {
    let within = hash & ((1 << SHARD_SHIFT) - 1);
    let guess = (u128::from(within) * length as u128) >> SHARD_SHIFT;
    usize::try_from(guess).unwrap_or(0)
}

/// Searches from an estimated index in growing steps; returns the index, or the index at which to insert.
fn search(slots: &[Slot], guess: usize, order: impl Fn(&Slot) -> Ordering) -> Result<usize, usize> {
    let Some(guessed) = slots.get(guess) else {
        return Err(0);
    };
    let mut low = 0;
    let mut high = slots.len();
    let mut step = 1;
    match order(guessed) {
        Ordering::Equal => return Ok(guess),
        Ordering::Less => {
            low = guess + 1;
            while low + step <= high && order(&slots[low + step - 1]).is_lt() {
                low += step;
                step *= 2;
            }
            high = high.min(low + step);
        }
        Ordering::Greater => {
            high = guess;
            while high >= step && order(&slots[high - step]).is_gt() {
                high -= step;
                step *= 2;
            }
            low = low.max(high.saturating_sub(step));
        }
    }
    let found = slots[low..high].binary_search_by(order);
    found.map(|place| low + place).map_err(|place| low + place)
}

#[cfg(test)]
mod tests {
    use super::*;

    properties! {
        fn a_search_from_any_guess_equals_binary_search(hashes: Vec<u8>, wanted: u8, guess: u8) -> bool {
            let mut hashes = hashes;
            hashes.sort_unstable();
            hashes.dedup();
            let pair = Pair::new(b"key", &[], &mut Vec::new());
            let slots = hashes.iter().map(|hash| Slot { hash: (*hash).into(), pair: pair.clone() });
            let slots: Vec<Slot> = slots.collect();
            let guess = usize::from(guess) % slots.len().max(1);
            let key = b"key";
            let wanted = Wanted { hash: wanted.into(), key };
            let found = search(&slots, guess, |slot| slot.cmp(wanted));
            found == hashes.binary_search_by(|hash| u64::from(*hash).cmp(&wanted.hash))
        }
    }
}
