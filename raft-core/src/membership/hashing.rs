//! Hashing of a node's state. Nodes that behave the same from now on should have the same hash.

use core::hash::{Hash, Hasher};

/// Marks around elements in the hashed data. No field has their type, `i8`. Ordinary hashers treat them as numbers. A
/// hasher that renames members uses them to find the elements, whose order changes with the names.
const BEGIN: i8 = 1;
const ELEMENT: i8 = 2;
const END: i8 = 3;

/// Hashes elements whose order depends only on the names of members, with marks around each.
pub(crate) fn unordered<H: Hasher>(elements: impl IntoIterator<Item: Hash>, state: &mut H) {
    state.write_i8(BEGIN);
    for element in elements {
        state.write_i8(ELEMENT);
        element.hash(state);
    }
    state.write_i8(END);
}
