//! A set of members.
//!
//! Invariant: the members are in ascending order, each once.

use alloc::boxed::Box;
use alloc::vec::{self, Vec};
use core::hash::{Hash, Hasher};
use core::{fmt, slice};

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::membership::hashing::unordered;
use crate::primitives::Member;

/// A set of members, in ascending order.
///
/// The members lie in one allocation without spare capacity, because every node of every group keeps several sets.
///
/// ```
/// use raft_core::{Member, Members, NodeId, StorageId};
///
/// let [a, b] = [1, 2].map(|n| Member { node: NodeId(n), store: StorageId(n.into()) });
/// let mut members = Members::from_iter([b, a]);
/// assert!(members.iter().eq(&[a, b]));
/// assert!(!members.insert(a));
/// assert!(members.remove(&a) && !members.contains(&a));
/// ```
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Members(Box<[Member]>);

impl Members {
    /// Returns the number of members.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the set contains the member.
    #[must_use]
    pub fn contains(&self, member: &Member) -> bool {
        self.0.binary_search(member).is_ok()
    }

    /// Returns all members in order.
    pub fn iter(&self) -> slice::Iter<'_, Member> {
        self.0.iter()
    }

    /// Adds a member. Returns false if the set already contains it.
    pub fn insert(&mut self, member: Member) -> bool {
        let Err(place) = self.0.binary_search(&member) else {
            return false;
        };
        let mut list = core::mem::take(&mut self.0).into_vec();
        list.reserve_exact(1);
        list.insert(place, member);
        self.0 = list.into_boxed_slice();
        true
    }

    /// Removes a member. Returns false if the set does not contain it.
    pub fn remove(&mut self, member: &Member) -> bool {
        let Ok(place) = self.0.binary_search(member) else {
            return false;
        };
        let mut list = core::mem::take(&mut self.0).into_vec();
        list.remove(place);
        self.0 = list.into_boxed_slice();
        true
    }

    /// Returns the members that are not in `others`.
    pub fn difference<'a>(&'a self, others: &'a Self) -> impl Iterator<Item = &'a Member> {
        self.iter().filter(|member| !others.contains(member))
    }

    /// Returns whether all members are also in `others`.
    pub(crate) fn is_subset(&self, others: &Self) -> bool {
        self.difference(others).next().is_none()
    }
}

impl Hash for Members {
    fn hash<H: Hasher>(&self, state: &mut H) {
        unordered(&self.0, state);
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(&self.0).finish()
    }
}

impl From<Vec<Member>> for Members {
    fn from(mut list: Vec<Member>) -> Self {
        list.sort_unstable();
        list.dedup();
        Self(list.into_boxed_slice())
    }
}

impl<const N: usize> From<[Member; N]> for Members {
    fn from(members: [Member; N]) -> Self {
        Self::from_iter(members)
    }
}

impl FromIterator<Member> for Members {
    fn from_iter<I: IntoIterator<Item = Member>>(members: I) -> Self {
        Self::from(Vec::from_iter(members))
    }
}

impl Extend<Member> for Members {
    fn extend<I: IntoIterator<Item = Member>>(&mut self, members: I) {
        let mut list = core::mem::take(&mut self.0).into_vec();
        list.extend(members);
        *self = Self::from(list);
    }
}

impl<'a> Extend<&'a Member> for Members {
    fn extend<I: IntoIterator<Item = &'a Member>>(&mut self, members: I) {
        self.extend(members.into_iter().copied());
    }
}

impl IntoIterator for Members {
    type Item = Member;
    type IntoIter = vec::IntoIter<Member>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_vec().into_iter()
    }
}

impl<'a> IntoIterator for &'a Members {
    type Item = &'a Member;
    type IntoIter = slice::Iter<'a, Member>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(Sequence)
    }
}

/// Collects members one by one. It allocates nothing for a claimed length, which may be wrong.
struct Sequence;

impl<'de> Visitor<'de> for Sequence {
    type Value = Members;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence of members")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Members, A::Error> {
        let mut list = Vec::new();
        while let Some(member) = from.next_element()? {
            list.push(member);
        }
        Ok(Members::from(list))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::{NodeId, StorageId};
    use alloc::collections::BTreeSet;
    use alloc::format;
    use alloc::string::ToString;
    use serde::de::value::{Error, U8Deserializer};

    fn member(node: u8) -> Member {
        Member {
            node: NodeId((node % 8).into()),
            store: StorageId((node / 8 % 2).into()),
        }
    }

    properties! {
        /// Compared with the standard library's set.
        fn members_behave_like_an_ordered_set(first: Vec<u8>, steps: Vec<(bool, u8)>) -> bool {
            let mut members = Members::from_iter(first.iter().copied().map(member));
            let mut set = BTreeSet::from_iter(first.into_iter().map(member));
            for (added, node) in steps {
                let member = member(node);
                let same = if added {
                    members.insert(member) == set.insert(member)
                } else {
                    members.remove(&member) == set.remove(&member)
                };
                assert!(same && members.contains(&member) == added);
            }
            members.iter().eq(&set) && format!("{members:?}") == format!("{set:?}")
        }
    }

    #[test]
    fn extending_members_keeps_order_and_drops_duplicates() {
        let mut members = Members::from([member(3), member(5)]);
        members.extend([member(4), member(3)]);
        members.extend(&[member(1)]);
        assert_eq!(members, Members::from([1, 3, 4, 5].map(member)));
    }

    #[test]
    fn deserializing_a_number_reports_that_members_are_expected() {
        let number = U8Deserializer::<Error>::new(7);
        let refused = Members::deserialize(number).map_err(|error| error.to_string());
        let expected = "invalid type: integer `7`, expected a sequence of members";
        assert_eq!(refused, Err(expected.to_string()));
    }
}
