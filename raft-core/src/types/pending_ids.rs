//! The ids of the requests whose outcome the driver has not received yet.

use alloc::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::types::RequestId;

/// A set of ids. It is a sorted queue, because most drivers count their ids up, and most requests end in order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PendingIds(VecDeque<RequestId>);

impl PendingIds {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds an id. Returns false if it is pending already.
    #[inline]
    pub(crate) fn insert(&mut self, request: RequestId) -> bool {
        if self.0.back().is_none_or(|last| *last < request) {
            self.0.push_back(request);
            return true;
        }
        let Err(place) = self.0.binary_search(&request) else {
            return false;
        };
        self.0.insert(place, request);
        true
    }

    #[inline]
    pub(crate) fn remove(&mut self, request: RequestId) {
        if self.0.front() == Some(&request) {
            self.0.pop_front();
        } else if let Ok(place) = self.0.binary_search(&request) {
            self.0.remove(place);
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::vec::Vec;

    use super::*;

    properties! {
        fn it_behaves_like_a_set(steps: Vec<(bool, u8)>) -> bool {
            let mut pending = PendingIds::default();
            let mut set = BTreeSet::new();
            steps.into_iter().all(|(inserts, id)| {
                let request = RequestId(u64::from(id % 16));
                if inserts {
                    return pending.insert(request) == set.insert(request);
                }
                pending.remove(request);
                set.remove(&request);
                pending.0.iter().eq(&set)
            })
        }
    }
}
