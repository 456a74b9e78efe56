//! A key and its value in one allocation, which frozen copies of the store share.
//!
//! A lookup then costs a single cache miss, because the value is next to the key.

use std::sync::Arc;

use bytes::Bytes;

/// The size of the key's length, which comes first.
const LENGTH_BYTES: usize = 4;
/// Values up to this size are copied into replies; larger ones are shared.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// The maximum capacity of the scratch buffer between calls.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

/// The size of a cache line.
const LINE_BYTES: usize = 64;
/// The maximum number of cache lines to prefetch; the processor prefetches the following ones itself.
const LINES_MAX: usize = 8;

/// A key and its value; cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair(Arc<[u8]>);

impl Pair {
    /// Creates a pair from a key and the parts of its value. `scratch` must be empty.
    pub(crate) fn new(key: &[u8], value: &[&[u8]], scratch: &mut Vec<u8>) -> Self {
        let length = u32::try_from(key.len());
        let length = length.unwrap_or_else(|_| unreachable!("a key is smaller than 4 GiB"));
        scratch.extend_from_slice(&length.to_le_bytes());
        scratch.extend_from_slice(key);
        for part in value {
            scratch.extend_from_slice(part);
        }
        let pair = Self(Arc::from(&scratch[..]));
        scratch.clear();
        scratch.shrink_to(SCRATCH_BYTES_MAX);
        pair
    }

    /// Replaces the value in place; returns false if its length differs or the pair is shared.
    pub(super) fn overwrite(&mut self, value: &[&[u8]]) -> bool {
        let length: usize = value.iter().map(|part| part.len()).sum();
        let start = self.0.len() - self.value().len();
        if self.0.len() != start + length {
            return false;
        }
        let Some(bytes) = Arc::get_mut(&mut self.0) else {
            return false;
        };
        let mut rest = &mut bytes[start..];
        for part in value {
            let (place, others) = rest.split_at_mut(part.len());
            place.copy_from_slice(part);
            rest = others;
        }
        true
    }

    fn split(&self) -> (&[u8], &[u8]) {
        let Some((length, rest)) = self.0.split_first_chunk::<LENGTH_BYTES>() else {
            unreachable!("a pair begins with the length of its key");
        };
        rest.split_at(u32::from_le_bytes(*length) as usize)
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.split().0
    }

    pub(crate) fn value(&self) -> &[u8] {
        self.split().1
    }

    /// Reads one byte of each cache line, to load the pair into the cache, up to a limit.
    pub(super) fn look(&self) -> u8 {
        // This also loads the reference counts, which precede the data.
        let counts = u8::from(Arc::strong_count(&self.0) == 0);
        let lines = (0..LINES_MAX).map_while(|line| self.0.get(line * LINE_BYTES));
        lines.fold(counts, |one, other| one ^ other)
    }

    /// Returns the value for a reply.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let value = self.value();
        if value.len() <= COPIED_BYTES_MAX {
            return Bytes::copy_from_slice(value);
        }
        self.to_shared_bytes()
    }

    /// Returns the value without a copy, whatever its size.
    pub(crate) fn to_shared_bytes(&self) -> Bytes {
        let start = self.0.len() - self.value().len();
        // The reference keeps the pair alive while its value is sent.
        Bytes::from_owner(Arc::clone(&self.0)).slice(start..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_overwritten_only_if_unshared_and_equally_long() {
        let mut pair = Pair::new(b"key", &[b"value"], &mut Vec::new());
        assert!(!pair.overwrite(&[b"longer"]));
        assert!(!pair.overwrite(&[b"less"]));
        assert!(pair.overwrite(&[b"ot", b"her"]));
        assert_eq!((pair.key(), pair.value()), (&b"key"[..], &b"other"[..]));
        let shared = pair.clone();
        assert!(!pair.overwrite(&[b"third"]));
        assert_eq!(shared.value(), b"other");
        drop(shared);
        assert!(pair.overwrite(&[b"third"]));
    }

    #[test]
    fn values_of_any_length_are_stored_unchanged() {
        let mut scratch = Vec::new();
        for length in [0, 1, COPIED_BYTES_MAX, COPIED_BYTES_MAX + 1, 1 << 20] {
            let value: Vec<u8> = (0..=255).cycle().take(length).collect();
            let (one, other) = value.split_at(length / 3);
            let pair = Pair::new(b"key", &[one, other], &mut scratch);
            assert_eq!((pair.key(), pair.value()), (&b"key"[..], &value[..]));
            assert_eq!(pair.to_bytes(), value);
            assert!(scratch.capacity() <= SCRATCH_BYTES_MAX);
        }
    }
}
