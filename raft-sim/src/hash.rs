//! A fast hash that is the same on every platform.

/// An odd number without a regular bit pattern, from the golden ratio.
const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// Mixes a word into a hash. The result is the same on every platform.
pub(crate) const fn mix(hash: u64, word: u64) -> u64 {
    let mixed = (hash ^ word).wrapping_mul(FACTOR);
    mixed ^ (mixed >> 29)
}

/// Mixes bytes and their length into a hash.
pub(crate) fn mix_bytes(mut hash: u64, bytes: &[u8]) -> u64 {
    let shift_in = |word: u64, byte: &u8| (word << 8) | u64::from(*byte);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        hash = mix(hash, word.iter().fold(0, shift_in));
    }
    mix(hash, rest.iter().fold(bytes.len() as u64, shift_in))
}
