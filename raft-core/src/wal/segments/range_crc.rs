//! Checksums of arbitrary ranges of a buffer, each computed quickly after one pass over the buffer.
//!
//! Computing the checksum of every candidate record instead could take quadratic time, which clients could cause by
//! the payloads that they write.

use alloc::vec::Vec;

use crc32fast::Hasher;

/// Distance between stored prefix checksums.
const STEP: usize = 64;

/// The checksums of a buffer's prefixes, at every multiple of `STEP`.
pub(crate) struct RangeCrc<'a> {
    bytes: &'a [u8],
    prefixes: Vec<u32>,
}

impl<'a> RangeCrc<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        let mut hasher = Hasher::new();
        let mut prefixes = Vec::with_capacity(bytes.len() / STEP + 1);
        for chunk in bytes.chunks(STEP) {
            prefixes.push(hasher.clone().finalize());
            hasher.update(chunk);
        }
        prefixes.push(hasher.finalize());
        Self { bytes, prefixes }
    }

    /// Returns the checksum of the first `length` bytes.
    fn prefix(&self, length: usize) -> u32 {
        let kept = length / STEP;
        let mut hasher = Hasher::new_with_initial(self.prefixes[kept]);
        hasher.update(&self.bytes[kept * STEP..length]);
        hasher.finalize()
    }

    /// Returns the checksum of `before` followed by the bytes from `from` to `to`.
    pub(crate) fn after(&self, before: Hasher, from: usize, to: usize) -> u32 {
        let length = (to - from) as u64;
        // A gap of the same length, with a checksum of zero.
        let gap = Hasher::new_with_initial_len(0, length);
        let mut shifted = Hasher::new_with_initial_len(self.prefix(from), from as u64);
        shifted.combine(&gap);
        let range = self.prefix(to) ^ shifted.finalize();
        let mut whole = before;
        whole.combine(&Hasher::new_with_initial_len(range, length));
        whole.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::RangeCrc;
    use alloc::vec::Vec;
    use crc32fast::Hasher;

    properties! {
        fn a_range_checksum_equals_that_of_direct_hashing(
            before: Vec<u8>,
            bytes: Vec<u8>,
            copies: u8,
            one: usize,
            other: usize
        ) -> bool {
            let bytes = bytes.repeat(usize::from(copies % 8) + 1);
            let one = one % (bytes.len() + 1);
            let other = other % (bytes.len() + 1);
            let from = one.min(other);
            let to = one.max(other);
            let mut hasher = Hasher::new();
            hasher.update(&before);
            let mut direct = hasher.clone();
            direct.update(&bytes[from..to]);
            RangeCrc::new(&bytes).after(hasher, from, to) == direct.finalize()
        }
    }
}
