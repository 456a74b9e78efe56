//! A queue that usually has at most one element, and keeps that inline. A host with many groups would otherwise wait for one more
//! cache line in each turn.
//!
//! Invariant: there are later elements only if there is a first one.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ShortQueue<T> {
    first: Option<T>,
    later: VecDeque<T>,
}

impl<T> Default for ShortQueue<T> {
    fn default() -> Self {
        Self {
            first: None,
            later: VecDeque::new(),
        }
    }
}

impl<T: Hash> Hash for ShortQueue<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|element| element.hash(state));
    }
}

impl<T> ShortQueue<T> {
    pub(crate) const fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.later.len()
    }

    pub(crate) const fn front(&self) -> Option<&T> {
        self.first.as_ref()
    }

    #[inline]
    pub(crate) fn back(&self) -> Option<&T> {
        self.later.back().or(self.first.as_ref())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.first.iter().chain(&self.later)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.first.iter_mut().chain(&mut self.later)
    }

    #[inline(always)]
    pub(crate) fn push_back(&mut self, element: T) {
        if self.is_empty() {
            self.first = Some(element);
        } else {
            self.later.push_back(element);
        }
    }

    #[inline(always)]
    pub(crate) fn remove_front(&mut self) {
        self.first = self.later.pop_front();
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    properties! {
        fn it_agrees_with_a_plain_queue(steps: alloc::vec::Vec<Option<u8>>) -> bool {
            let mut queue = ShortQueue::default();
            let mut oracle = VecDeque::new();
            steps.into_iter().all(|step| {
                if let Some(element) = step {
                    queue.push_back(element);
                    oracle.push_back(element);
                } else {
                    queue.remove_front();
                    oracle.pop_front();
                }
                queue.iter().eq(&oracle) && queue.len() == oracle.len() && queue.back() == oracle.back()
            })
        }
    }
}
