//! A table that finds a value by its id in constant time.
//!
//! Invariant: ids rise, so that of a removed value finds nothing. Their low bits are the slot.

use alloc::vec::Vec;

const SLOT_BITS: u32 = 16;
/// The most values at once.
pub(super) const SLOTS: usize = 1 << SLOT_BITS;
/// An empty table keeps the memory of so many slots.
const SLOTS_KEPT: usize = 4;

#[derive(Debug)]
pub(super) struct Slots<T> {
    slots: Vec<Option<(u64, T)>>,
    free: Vec<u16>,
    inserted: u64,
}

#[expect(clippy::cast_possible_truncation, reason = "the low bits are the slot")]
const fn slot_of(id: u64) -> u16 {
    id as u16
}

impl<T> Slots<T> {
    pub(super) const fn new() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            inserted: 0,
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a value to a table that is not full, and returns its id.
    pub(super) fn insert(&mut self, value: T) -> u64 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u16::try_from(self.slots.len() - 1).expect("the table is not full")
        });
        self.inserted += 1;
        let id = self.inserted << SLOT_BITS | u64::from(slot);
        self.slots[usize::from(slot)] = Some((id, value));
        id
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut T> {
        let (found, value) = self.slots.get_mut(usize::from(slot_of(id)))?.as_mut()?;
        (*found == id).then_some(value)
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<T> {
        let slot = self.slots.get_mut(usize::from(slot_of(id)))?;
        let (_, value) = slot.take_if(|(found, _)| *found == id)?;
        self.free.push(slot_of(id));
        if self.is_empty() && self.slots.len() > SLOTS_KEPT {
            self.slots = Vec::new();
            self.free = Vec::new();
        }
        Some(value)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut (u64, T)> {
        self.slots.iter_mut().flatten()
    }
}
