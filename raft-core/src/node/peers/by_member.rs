//! A map from members to values, for the few members of a cluster.
//!
//! Invariant: the members are in ascending order, each once.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::membership::hashing::unordered;
use crate::primitives::Member;

/// Up to this length a linear search is faster than a binary one.
const FEW: usize = 8;

/// A map by member, in one allocation without spare capacity: a leader reads the state of all peers at every commit,
/// and a process may have many idle groups.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ByMember<V> {
    list: Box<[(Member, V)]>,
}

impl<V> Default for ByMember<V> {
    fn default() -> Self {
        Self::of(Vec::new())
    }
}

impl<V: Hash> Hash for ByMember<V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { list } = self;
        unordered(list, state);
    }
}

impl<V: fmt::Debug> fmt::Debug for ByMember<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<V> ByMember<V> {
    fn of(list: Vec<(Member, V)>) -> Self {
        Self {
            list: list.into_boxed_slice(),
        }
    }

    fn take(&mut self) -> Vec<(Member, V)> {
        core::mem::take(self).list.into_vec()
    }

    /// Returns the position of the member, or the position at which to insert it.
    #[inline(never)]
    fn position(&self, member: Member) -> Result<usize, usize> {
        self.list.binary_search_by_key(&member, |(other, _)| *other)
    }

    #[inline(always)]
    pub(crate) fn get(&self, member: Member) -> Option<&V> {
        if self.list.len() <= FEW {
            let mut list = self.list.iter();
            return list.find_map(|(other, value)| (*other == member).then_some(value));
        }
        let position = self.position(member).ok()?;
        self.list.get(position).map(|(_, value)| value)
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, member: Member) -> Option<&mut V> {
        if self.list.len() <= FEW {
            let mut list = self.list.iter_mut();
            return list.find_map(|(other, value)| (*other == member).then_some(value));
        }
        let position = self.position(member).ok()?;
        self.list.get_mut(position).map(|(_, value)| value)
    }

    pub(crate) fn contains(&self, member: Member) -> bool {
        self.position(member).is_ok()
    }

    /// Returns the value of the member, after inserting `value` if there is none.
    pub(crate) fn get_or_insert(&mut self, member: Member, value: V) -> &mut V {
        let position = self.position(member).unwrap_or_else(|position| {
            let mut list = self.take();
            list.reserve_exact(1);
            list.insert(position, (member, value));
            *self = Self::of(list);
            position
        });
        &mut self.list[position].1
    }

    pub(crate) fn remove(&mut self, member: Member) -> Option<V> {
        let position = self.position(member).ok()?;
        let mut list = self.take();
        let (_, value) = list.remove(position);
        *self = Self::of(list);
        Some(value)
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(Member, &mut V) -> bool) {
        let mut list = self.take();
        list.retain_mut(|(member, value)| keep(*member, value));
        *self = Self::of(list);
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (Member, &V)> {
        self.list.iter().map(|(member, value)| (*member, value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl ExactSizeIterator<Item = (Member, &mut V)> {
        self.list.iter_mut().map(|(member, value)| (*member, value))
    }

    pub(crate) fn values(&self) -> impl ExactSizeIterator<Item = &V> {
        self.list.iter().map(|(_, value)| value)
    }

    pub(crate) fn values_mut(&mut self) -> impl ExactSizeIterator<Item = &mut V> {
        self.list.iter_mut().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::{NodeId, StorageId};
    use alloc::collections::BTreeMap;
    use alloc::format;

    properties! {
        /// Compared with the standard library's map, with few members and with many.
        fn by_member_behaves_like_an_ordered_map(steps: Vec<(u8, u8)>) -> bool {
            let mut by_member = ByMember::default();
            let mut map = BTreeMap::new();
            for (kind, node) in steps {
                let member = Member { node: NodeId((node % 24).into()), store: StorageId(1) };
                match kind % 32 {
                    0 => {
                        by_member.clear();
                        map.clear();
                    }
                    1 => {
                        by_member.retain(|_, times| *times > 1);
                        map.retain(|_, times| *times > 1);
                    }
                    2..8 => assert_eq!(by_member.remove(member), map.remove(&member)),
                    _ => {
                        *by_member.get_or_insert(member, 0) += 1;
                        *map.entry(member).or_insert(0) += 1;
                    }
                }
                assert_eq!(by_member.get(member), map.get(&member));
                assert_eq!(by_member.get_mut(member), map.get_mut(&member));
                assert_eq!(by_member.contains(member), map.contains_key(&member));
                assert_eq!(by_member.is_empty(), map.is_empty());
                assert!(by_member.iter().eq(map.iter().map(|(member, times)| (*member, times))));
            }
            format!("{by_member:?}") == format!("{map:?}")
        }
    }
}
