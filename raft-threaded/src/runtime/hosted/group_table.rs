//! A hash table by group, whose hash takes one multiplication.
//!
//! Only the program and its hosts choose the ids of groups, so no protection against chosen collisions is needed.
//!
//! The tables belong to the driving thread.

use std::hash::{BuildHasherDefault, Hasher};

use raft_core::GroupId;

/// A value for each of some groups, in no particular order.
#[expect(clippy::disallowed_types, reason = "nothing depends on its order")]
pub(super) type GroupTable<T> =
    std::collections::HashMap<GroupId, T, BuildHasherDefault<GroupHasher>>;

/// 2⁶⁴ divided by the golden ratio, which spreads consecutive ids evenly (Fibonacci hashing).
const FACTOR: u128 = 0x9e37_79b9_7f4a_7c15;

/// The hash of one group id.
#[derive(Debug, Default)]
pub(super) struct GroupHasher(u64);

impl Hasher for GroupHasher {
    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("the id of a group is one number")
    }

    /// Hashes the id of a group. Both halves of the product count, so that ids which differ only in their high bits spread, too.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "it takes the halves")]
    fn write_u64(&mut self, id: u64) {
        let product = u128::from(id) * FACTOR;
        let low_half = product as u64;
        let high_half = (product >> 64) as u64;
        self.0 = low_half ^ high_half;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}
