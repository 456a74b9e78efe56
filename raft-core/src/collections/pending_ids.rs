//! The ids of the requests whose outcome the driver has not received yet.
//!
//! Most drivers count their ids up, and most requests end in order. Then the set is only a range.
//!
//! Invariant: the other ids are below the range, apart from the highest possible one.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use serde::{Deserialize, Serialize};

use crate::primitives::RequestId;

/// A set of ids.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<RequestId>", into = "Vec<RequestId>")]
pub(crate) struct PendingIds {
    /// The latest consecutive ids.
    latest: Range<u64>,
    /// In ascending order.
    #[expect(clippy::box_collection, reason = "it keeps idle replicas small")]
    others: Option<Box<VecDeque<u64>>>,
}

impl PendingIds {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.others.as_ref().is_none_or(|others| others.is_empty())
    }

    /// Adds an id. Returns false if it is pending already.
    #[inline(always)]
    pub(crate) fn insert(&mut self, RequestId(id): RequestId) -> bool {
        if id == self.latest.end && id < u64::MAX {
            self.latest.end += 1;
            return true;
        }
        self.insert_out_of_order(id)
    }

    #[inline(always)]
    pub(crate) fn remove(&mut self, RequestId(id): RequestId) {
        if id == self.latest.start && id < self.latest.end {
            self.latest.start += 1;
        } else {
            self.remove_out_of_order(id);
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.others.take_if(|others| others.is_empty());
    }

    #[inline(never)]
    fn insert_out_of_order(&mut self, id: u64) -> bool {
        if id < self.latest.start || id == u64::MAX {
            return self.insert_other(id);
        }
        if id < self.latest.end {
            return false;
        }
        for earlier in core::mem::replace(&mut self.latest, id..id + 1) {
            self.insert_other(earlier);
        }
        true
    }

    #[inline(never)]
    fn remove_out_of_order(&mut self, id: u64) {
        if self.latest.contains(&id) {
            for earlier in self.latest.start..id {
                self.insert_other(earlier);
            }
            self.latest.start = id + 1;
        } else if let Some(others) = &mut self.others {
            if others.front() == Some(&id) {
                others.pop_front();
            } else if let Ok(place) = others.binary_search(&id) {
                others.remove(place);
            }
        }
    }

    /// Adds an id outside of the range. Returns false if it is there already.
    fn insert_other(&mut self, id: u64) -> bool {
        let others = self.others.get_or_insert_default();
        if others.back().is_none_or(|last| *last < id) {
            others.push_back(id);
            return true;
        }
        let Err(place) = others.binary_search(&id) else {
            return false;
        };
        others.insert(place, id);
        true
    }
}

impl From<Vec<RequestId>> for PendingIds {
    fn from(ids: Vec<RequestId>) -> Self {
        let mut pending = Self::default();
        for id in ids {
            pending.insert(id);
        }
        pending
    }
}

impl From<PendingIds> for Vec<RequestId> {
    fn from(pending: PendingIds) -> Self {
        let others = pending.others.into_iter().flat_map(|others| *others);
        let mut ids = Self::from_iter(others.chain(pending.latest).map(RequestId));
        ids.sort_unstable();
        ids
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    properties! {
        fn it_behaves_like_a_set(steps: Vec<(bool, u8)>) -> bool {
            let mut pending = PendingIds::default();
            let mut set = BTreeSet::new();
            steps.into_iter().all(|(inserts, id)| {
                let request = RequestId(u64::from(id % 16).wrapping_sub(2));
                if inserts {
                    assert_eq!(pending.insert(request), set.insert(request));
                } else {
                    pending.remove(request);
                    set.remove(&request);
                }
                let ids = Vec::from(pending.clone());
                assert_eq!(Vec::from(PendingIds::from(ids.clone())), ids);
                ids.iter().eq(&set) && pending.is_empty() == set.is_empty()
            })
        }
    }
}
