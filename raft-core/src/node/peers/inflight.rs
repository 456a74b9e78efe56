//! The unacknowledged appends to one peer: a window that is limited in appends and in bytes (S51).

use alloc::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::primitives::Index;

/// Appends that were sent and not yet acknowledged, oldest first.
#[derive(Clone, Debug, Hash, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inflight {
    window: VecDeque<(Index, u64)>,
    bytes: u64,
}

impl Inflight {
    /// Returns whether the window is full. An empty window is never full.
    #[must_use]
    pub fn is_full(&self, appends_max: u32, bytes_max: u64) -> bool {
        !self.window.is_empty()
            && (self.window.len() >= appends_max as usize || self.bytes >= bytes_max)
    }

    /// Adds an append whose last entry is `last`.
    ///
    /// # Panics
    ///
    /// If `last` does not lie after the last entry of the previous append.
    #[inline(always)]
    pub fn sent(&mut self, last: Index, bytes: u64) {
        assert!(
            self.window.back().is_none_or(|(before, _)| *before < last),
            "appends are sent in order"
        );
        self.window.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Removes the appends up to `matched`, which have arrived.
    #[inline(always)]
    pub fn acknowledged(&mut self, matched: Index) {
        while let Some((last, bytes)) = self.window.front()
            && *last <= matched
        {
            self.bytes -= bytes;
            self.window.pop_front();
        }
    }

    /// Removes all appends.
    pub fn reset(&mut self) {
        let Self { window, bytes } = self;
        window.clear();
        *bytes = 0;
    }

    /// Releases the memory of an empty window.
    pub(crate) fn shrink_to_fit(&mut self) {
        if self.window.is_empty() {
            self.window = VecDeque::new();
        }
    }

    /// Returns the last entry of the oldest append.
    #[inline]
    pub(crate) fn oldest(&self) -> Option<Index> {
        self.window.front().map(|(last, _)| *last)
    }

    /// Returns the number of unacknowledged appends.
    #[must_use]
    pub fn appends(&self) -> usize {
        self.window.len()
    }

    /// Returns the size of the unacknowledged appends.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_appends_use_no_memory() {
        let mut inflight = Inflight::default();
        inflight.sent(Index(1), 100);
        inflight.shrink_to_fit();
        assert_eq!((inflight.appends(), inflight.bytes()), (1, 100));
        inflight.acknowledged(Index(1));
        inflight.shrink_to_fit();
        assert_eq!(inflight.window.capacity(), 0);
    }
}
