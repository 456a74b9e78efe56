//! An ordered map with numeric ids as keys. All such maps share the code of one B-tree.
//!
//! Invariant: the B-tree has exactly the position of each entry, under the number of its key.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, btree_map};
use alloc::vec::{self, Vec};
use core::ops::Index;
use core::panic::{RefUnwindSafe, UnwindSafe};
use core::{fmt, mem};

use crate::primitives::{GroupId, RequestId};

/// A key of an [`IdMap`].
pub trait Id: Copy {
    /// Returns a number that compares with those of other ids as the ids themselves do.
    fn number(self) -> u128;
}

impl Id for u64 {
    fn number(self) -> u128 {
        self.into()
    }
}

impl Id for usize {
    fn number(self) -> u128 {
        self as u128
    }
}

impl Id for u128 {
    fn number(self) -> u128 {
        self
    }
}

impl Id for RequestId {
    fn number(self) -> u128 {
        self.0.into()
    }
}

impl Id for GroupId {
    fn number(self) -> u128 {
        self.0.into()
    }
}

impl Id for Option<GroupId> {
    fn number(self) -> u128 {
        self.map_or(0, |group| group.number() + 1)
    }
}

/// An ordered map whose insertions and removals take amortized logarithmic time.
///
/// Unlike a `BTreeMap`, it does not drop its values in the order of their keys.
#[derive(Clone)]
pub struct IdMap<K, V> {
    /// Absent while the map is empty, and boxed, to keep idle replicas small.
    table: Option<Box<Table<K, V>>>,
}

#[derive(Clone)]
struct Table<K, V> {
    positions: Positions,
    /// In no particular order.
    entries: Vec<(K, V)>,
}

/// The position of each entry. The methods are never inlined, so that they are compiled once.
#[derive(Clone, Default)]
struct Positions(BTreeMap<u128, usize>);

/// Positions, in the order of their keys.
#[derive(Debug, Default)]
struct InOrder<'a>(btree_map::Range<'a, u128, usize>);

/// Entries of an [`IdMap`], in the order of their keys.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    positions: InOrder<'a>,
    entries: &'a [(K, V)],
}

impl<K: Id, V> IdMap<K, V> {
    pub const fn new() -> Self {
        Self { table: None }
    }

    pub fn len(&self) -> usize {
        self.entries().len()
    }

    pub const fn is_empty(&self) -> bool {
        self.table.is_none()
    }

    pub fn clear(&mut self) {
        self.table = None;
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let table = self.table.as_ref()?;
        let position = table.positions.get(key.number())?;
        Some(&table.entries[position].1)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let table = self.table.as_mut()?;
        let position = table.positions.get(key.number())?;
        Some(&mut table.entries[position].1)
    }

    /// Returns the value of a key, after inserting the result of `make` if there is none.
    pub fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        if !self.contains_key(&key) {
            self.insert(key, make());
        }
        self.get_mut(&key).expect("the key was inserted")
    }

    /// Returns the value of a key, after inserting the default if there is none.
    pub fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.get_or_insert_with(key, V::default)
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(present) = self.get_mut(&key) {
            return Some(mem::replace(present, value));
        }
        let table = self.table.get_or_insert_with(|| {
            Box::new(Table {
                positions: Positions::default(),
                entries: Vec::new(),
            })
        });
        table.positions.set(key.number(), table.entries.len());
        table.entries.push((key, value));
        None
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let Table { positions, entries } = self.table.as_deref_mut()?;
        let position = positions.remove(key.number())?;
        let (_, value) = entries.swap_remove(position);
        if let Some((moved, _)) = entries.get(position) {
            positions.set(moved.number(), position);
        }
        if entries.is_empty() {
            self.clear();
        } else if entries.len() < entries.capacity() / 4 {
            entries.shrink_to(2 * entries.len());
        }
        Some(value)
    }

    pub fn append(&mut self, other: &mut Self) {
        while let Some((key, value)) = other.pop_first() {
            self.insert(key, value);
        }
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        let key = *self.keys().next()?;
        Some((key, self.remove(&key)?))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let Some(table) = &mut self.table else {
            return;
        };
        let mut unwanted = Vec::new();
        for position in table.positions.starting_at(0) {
            let (key, value) = &mut table.entries[position];
            if !keep(key, value) {
                unwanted.push(*key);
            }
        }
        for key in &unwanted {
            self.remove(key);
        }
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        self.starting_at(0)
    }

    /// Returns the keys from `first` on, in ascending order.
    pub fn keys_from(&self, first: K) -> impl Iterator<Item = K> {
        self.starting_at(first.number()).map(|(key, _)| *key)
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the entries in the order of their keys. Unlike `iter`, it has to sort them first.
    pub fn iter_mut(&mut self) -> vec::IntoIter<(&K, &mut V)> {
        let mut entries: Vec<(&K, &mut V)> = Vec::new();
        if let Some(table) = &mut self.table {
            entries.extend(table.entries.iter_mut().map(|(key, value)| (&*key, value)));
            super::sort_by_key(&mut entries, |(key, _)| key.number());
        }
        entries.into_iter()
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    fn entries(&self) -> &[(K, V)] {
        self.table.as_ref().map_or(&[], |table| &table.entries)
    }

    fn starting_at(&self, number: u128) -> Iter<'_, K, V> {
        let positions = match &self.table {
            Some(table) => table.positions.starting_at(number),
            None => InOrder::default(),
        };
        let entries = self.entries();
        Iter { positions, entries }
    }
}

impl Positions {
    #[inline(never)]
    fn get(&self, number: u128) -> Option<usize> {
        self.0.get(&number).copied()
    }

    #[inline(never)]
    fn set(&mut self, number: u128, position: usize) {
        self.0.insert(number, position);
    }

    #[inline(never)]
    fn remove(&mut self, number: u128) -> Option<usize> {
        self.0.remove(&number)
    }

    #[inline(never)]
    fn starting_at(&self, number: u128) -> InOrder<'_> {
        InOrder(self.0.range(number..))
    }
}

impl Iterator for InOrder<'_> {
    type Item = usize;

    #[inline(never)]
    fn next(&mut self) -> Option<usize> {
        self.0.next().map(|(_, position)| *position)
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        // Most maps are usually empty, and each turn looks at them.
        if self.entries.is_empty() {
            return None;
        }
        let (key, value) = &self.entries[self.positions.next()?];
        Some((key, value))
    }
}

/// The condition of `BTreeMap`, on which the auto traits of public types depend.
impl<K: RefUnwindSafe, V: RefUnwindSafe> UnwindSafe for IdMap<K, V> {}

impl<K: Id, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Id + fmt::Debug, V: fmt::Debug> fmt::Debug for IdMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Id, V> Index<&K> for IdMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the map contains the key")
    }
}

impl<K: Id, V> Extend<(K, V)> for IdMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Id, V> FromIterator<(K, V)> for IdMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<'a, K: Id, V> IntoIterator for &'a IdMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K: Id, V> IntoIterator for &'a mut IdMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K: Id, V> IntoIterator for IdMap<K, V> {
    type Item = (K, V);
    type IntoIter = vec::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        let mut entries = self.table.map_or_else(Vec::new, |table| table.entries);
        super::sort_by_key(&mut entries, |(key, _)| key.number());
        entries.into_iter()
    }
}
