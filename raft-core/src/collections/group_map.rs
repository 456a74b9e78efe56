//! A map from groups to boxed values, which usually finds one without a search.
//!
//! Invariant: a value keeps its slot until it is removed.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

use crate::primitives::GroupId;

/// The position of a value in the map. It is used again, so the removal of a value has to clear every reference to it.
pub(crate) type SlotIndex = usize;

/// At most one value for each group. A value can be reached by its group, or more quickly by its slot index.
pub(crate) struct GroupMap<T> {
    /// For each slot: its value, unless the slot is free.
    values: Vec<Option<Occupant<T>>>,
    /// The slots that are free, and can be used again.
    free: Vec<SlotIndex>,
    /// The slot of each group, in ascending order of the groups.
    groups: Vec<Location>,
    /// A likely slot for the low bits of each group id. Its length is a power of two.
    ///
    /// A hint may be wrong: groups can share their low bits, and a removal leaves the hint.
    hints: Vec<SlotIndex>,
}

/// The value in a slot, with its group, against which a hint is checked.
struct Occupant<T> {
    group: GroupId,
    value: Box<T>,
}

/// The slot of one group.
#[derive(Clone, Copy)]
struct Location {
    group: GroupId,
    slot_index: SlotIndex,
}

impl<T> Default for GroupMap<T> {
    fn default() -> Self {
        Self {
            values: Vec::new(),
            free: Vec::new(),
            groups: Vec::new(),
            hints: Vec::from([0]),
        }
    }
}

impl<T> GroupMap<T> {
    /// Returns the number of values.
    pub(crate) const fn len(&self) -> usize {
        self.groups.len()
    }

    /// Returns the slot of a group's value. It tries the hint first, and searches only if that is wrong.
    #[inline]
    pub(crate) fn of_group(&self, group: GroupId) -> Option<SlotIndex> {
        let hint = self.hints[self.hint_position(group)];
        if let Some(Some(occupant)) = self.values.get(hint)
            && occupant.group == group
        {
            return Some(hint);
        }

        let position = self.search(group).ok()?;
        Some(self.groups[position].slot_index)
    }

    /// Returns the value of a group.
    #[inline]
    pub(crate) fn get(&self, group: GroupId) -> Option<&T> {
        self.of_group(group).map(|slot_index| &self[slot_index])
    }

    /// Returns the value of a group, to change it.
    #[inline]
    pub(crate) fn get_mut(&mut self, group: GroupId) -> Option<&mut T> {
        self.of_group(group).map(|slot_index| &mut self[slot_index])
    }

    /// Returns the value in a slot, which may be empty.
    pub(crate) fn at_mut(&mut self, slot_index: SlotIndex) -> Option<&mut T> {
        let occupant = self.values.get_mut(slot_index)?.as_mut()?;
        Some(&mut occupant.value)
    }

    /// Returns all slots, in the order of their groups.
    pub(crate) fn slot_indexes(&self) -> impl Iterator<Item = SlotIndex> + Clone {
        self.groups.iter().map(|location| location.slot_index)
    }

    /// Returns all values, in the order of their groups.
    pub(crate) fn values(&self) -> impl Iterator<Item = &T> + Clone {
        self.slot_indexes().map(|slot_index| &self[slot_index])
    }

    /// Returns the groups from this id on, in ascending order.
    pub(crate) fn groups_from(&self, from: GroupId) -> impl Iterator<Item = GroupId> {
        // Whether `from` has a value or not, this is the position of the first group that is not below it.
        let (Ok(first) | Err(first)) = self.search(from);
        self.groups[first..].iter().map(|location| location.group)
    }

    /// Adds the value of a group that has none, and returns its slot.
    pub(crate) fn insert(&mut self, group: GroupId, value: Box<T>) -> SlotIndex {
        let Err(position) = self.search(group) else {
            unreachable!("a group has one value");
        };
        let slot_index = self.take_free_slot();
        self.groups.insert(position, Location { group, slot_index });
        self.values[slot_index] = Some(Occupant { group, value });

        // There are at least as many hints as groups, so that consecutive ids share none.
        if self.groups.len() > self.hints.len() {
            self.double_hints();
        } else {
            let position = self.hint_position(group);
            self.hints[position] = slot_index;
        }
        slot_index
    }

    /// Removes the value of a group and returns it. Its slot becomes free.
    pub(crate) fn remove(&mut self, group: GroupId) -> Option<Box<T>> {
        let position = self.search(group).ok()?;
        let slot_index = self.groups.remove(position).slot_index;
        self.free.push(slot_index);
        self.values[slot_index]
            .take()
            .map(|occupant| occupant.value)
    }

    /// Returns the slot that became free last, or a new one at the end.
    fn take_free_slot(&mut self) -> SlotIndex {
        if let Some(slot_index) = self.free.pop() {
            return slot_index;
        }
        self.values.push(None);
        self.values.len() - 1
    }

    /// Doubles the table of hints. One more bit of each id counts then, so all hints are written again.
    fn double_hints(&mut self) {
        self.hints.resize(2 * self.hints.len(), 0);
        for &Location { group, slot_index } in &self.groups {
            let position = self.hint_position(group);
            self.hints[position] = slot_index;
        }
    }

    /// Returns the position of a group in `groups`, or as the error the position at which it would be inserted.
    #[inline(never)]
    fn search(&self, group: GroupId) -> Result<usize, usize> {
        self.groups
            .binary_search_by_key(&group, |location| location.group)
    }

    /// Returns the position of a group's hint in `hints`: the low bits of its id.
    #[expect(clippy::cast_possible_truncation, reason = "only the low bits count")]
    const fn hint_position(&self, group: GroupId) -> usize {
        group.0 as usize & (self.hints.len() - 1)
    }
}

impl<T> Index<SlotIndex> for GroupMap<T> {
    type Output = T;

    #[inline]
    fn index(&self, slot_index: SlotIndex) -> &T {
        match &self.values[slot_index] {
            Some(occupant) => &occupant.value,
            None => unreachable!("nothing refers to a removed value"),
        }
    }
}

impl<T> IndexMut<SlotIndex> for GroupMap<T> {
    #[inline]
    fn index_mut(&mut self, slot_index: SlotIndex) -> &mut T {
        let value = self.at_mut(slot_index);
        value.unwrap_or_else(|| unreachable!("nothing refers to a removed value"))
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;

    properties! {
        fn it_agrees_with_an_ordered_map(toggled: Vec<u8>) -> bool {
            let mut map = GroupMap::default();
            let mut oracle = BTreeMap::new();
            for (value, number) in toggled.into_iter().enumerate() {
                // Many ids share their low bits.
                let group = GroupId(u64::from(number % 32) * 12);
                let removed = map.remove(group).map(|value| *value);
                assert_eq!(removed, oracle.remove(&group));
                if removed.is_none() {
                    map.insert(group, Box::new(value));
                    oracle.insert(group, value);
                }
                assert_eq!(map.get(group), oracle.get(&group));
            }
            map.values().eq(oracle.values()) && oracle.iter().all(|(group, value)| map.get(*group) == Some(value))
        }
    }
}
