//! Draws a sample of the mutants that stays the same when unrelated code changes.

/// Returns a hash that is the same with every compiler, unlike those of the standard library.
pub fn hash(seed: u64, bytes: &[u8]) -> u64 {
    // FNV-1a.
    let mut state: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in seed.to_le_bytes().iter().chain(bytes) {
        state = (state ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    // The last steps of SplitMix64. Without them, keys that differ only at the end would stay neighbors.
    state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}

/// Returns a sample in random order. A smaller sample with the same seed is its beginning.
pub fn draw<T>(mut all: Vec<T>, size: usize, seed: u64, key: impl Fn(&T) -> &str) -> Vec<T> {
    all.sort_by_cached_key(|one| hash(seed, key(one).as_bytes()));
    all.truncate(size);
    all
}

#[cfg(test)]
mod tests {
    use super::draw;

    fn sample(count: u32, size: usize, seed: u64) -> Vec<String> {
        let keys = (0..count).map(|number| format!("a.rs: delete ! in b #{number}"));
        draw(keys.collect(), size, seed, |key| key)
    }

    #[test]
    fn a_smaller_sample_is_the_beginning_of_a_larger_one_with_the_same_seed() {
        assert_eq!(sample(1_000, 10, 1), sample(1_000, 100, 1)[..10]);
        assert_ne!(sample(1_000, 10, 1), sample(1_000, 10, 2));
    }

    #[test]
    fn a_new_mutant_displaces_at_most_one() {
        let before = sample(1_000, 100, 1);
        let after = sample(1_001, 100, 1);
        assert!(before[..99].iter().all(|key| after.contains(key)));
    }
}
