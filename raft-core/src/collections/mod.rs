//! Maps, queues, boxes and sorting that take little code or memory. Not a part of the public API.
//!
//! The compiler generates a whole B-tree for each pair of key and value types, and a whole sort for
//! each comparison, also to `collect` a `BTreeMap` or `BTreeSet`. Choose as follows:
//!
//! | use | for |
//! | --- | --- |
//! | [`VecMap`] | few entries: one for each member or host, or up to a small constant |
//! | [`IdMap`] | any number of entries with numeric ids |
//! | `BTreeMap` | public types, other keys, and maps that each request changes |
//! | [`sort`], [`map_of`], [`set_of`] | code that does not run for each request |
//!
//! Invariant: a method with the name of one in the standard library has the same result.

pub(crate) mod group_map;
mod id_map;
pub(crate) mod lazy_box;
pub(crate) mod pending_ids;
pub(crate) mod short_queue;
#[cfg(test)]
mod tests;
mod vec_map;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Ordering;

pub use self::id_map::{Id, IdMap, Iter};
pub use self::vec_map::VecMap;

/// Collects a map without compiling a sort. The last value of a key counts.
pub fn map_of<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    map.extend(entries);
    map
}

/// Collects a set without compiling a sort.
pub fn set_of<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    set.extend(items);
    set
}

/// Sorts in ascending order. Equal items keep their order.
pub fn sort<T: Ord>(items: &mut [T]) {
    sort_by(items, T::cmp);
}

/// Sorts by a key. Items with equal keys keep their order.
pub fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |one, other| key(one).cmp(&key(other)));
}

/// Sorts by a comparison. Equal items keep their order.
pub fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let compare_at = |one: usize, other: usize| compare(&items[one], &items[other]);
    for (one, other) in sorting_swaps(items.len(), &compare_at) {
        items.swap(one, other);
    }
}

/// Returns the swaps that sort a list, given a comparison of the items at two positions.
fn sorting_swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut swaps = Vec::new();
    if (1..len).all(|next| compare(next - 1, next).is_le()) {
        return swaps;
    }
    // For each position: the position of the item that belongs there.
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    // Follow each cycle of that permutation. A finished position becomes its own source.
    for start in 0..len {
        let mut position = start;
        loop {
            let source = core::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swaps.push((position, source));
            position = source;
        }
    }
    swaps
}
