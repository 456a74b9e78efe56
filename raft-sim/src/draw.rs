//! Random numbers that a seed or the input of a fuzzer determines.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use raft_core::Bytes;

/// A deterministic random number generator. Under a fuzzer, the bytes of its input determine the numbers.
#[derive(Debug)]
pub struct Draw(Numbers);

#[derive(Debug)]
struct Numbers {
    random: ChaCha8Rng,
    /// Bytes that come before the random numbers.
    input: Bytes,
}

impl Draw {
    /// Creates a generator. The same seed and stream give the same numbers.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        key[8..16].copy_from_slice(&stream.to_le_bytes());
        let random = ChaCha8Rng::from_seed(key);
        let input = Bytes::new();
        Self(Numbers { random, input })
    }

    /// Creates a generator whose numbers come from a fuzzer's input.
    pub(crate) fn of_input(input: &[u8]) -> Self {
        let mut draw = Self::new(0, 0);
        *draw.input() = Bytes::copy_from_slice(input);
        draw
    }

    /// Returns the rest of the fuzzer's input.
    pub(crate) const fn input(&mut self) -> &mut Bytes {
        &mut self.0.input
    }

    /// Returns a number that may exceed `max`. It uses as few bytes of the input as can express `max`.
    fn covering(&mut self, max: u64) -> u64 {
        if self.0.input.is_empty() {
            return self.0.random.next_u64();
        }
        let count = (u64::BITS - max.leading_zeros()).div_ceil(8) as usize;
        let bytes = self.0.input.split_to(count.min(self.0.input.len()));
        let digits = bytes.iter().rev();
        digits.fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    /// Returns a random number.
    pub fn number(&mut self) -> u64 {
        self.covering(u64::MAX)
    }

    /// Returns a number below `bound`; 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.covering(bound.saturating_sub(1)) % bound.max(1)
    }

    /// Returns a number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        match (high - low).checked_add(1) {
            Some(count) => low + self.below(count),
            None => self.number(),
        }
    }

    /// Returns true with a probability of `percent` in 100.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns a random element.
    ///
    /// # Panics
    ///
    /// If `of` is empty.
    #[track_caller]
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        assert!(!of.is_empty(), "`pick` needs at least one element");
        let place = self.below(of.len() as u64);
        of[usize::try_from(place).unwrap_or(0)]
    }
}

/// Draws the seed with which a node starts. Each `start` gives another one.
///
/// The low half, which varies the election timeouts, is `timing`. So a schedule can state it, and keeps its timeouts when
/// shrinking removes other starts.
pub(crate) fn seed_of_start(timing: u64, start: u64) -> u128 {
    u128::from(Draw::new(timing, start).number()) << 64 | u128::from(timing)
}
