//! The room for further data, against which commands and programs are checked before they are proposed.

use crate::kv::store::size::Growth;

/// The writes that a node accepts at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// The error for writes that store a value, if the data has reached its limit.
    pub(crate) shortage: Option<&'static str>,
    /// The most that any write may add. It reaches beyond the limit, so that keys can still get lifetimes there.
    pub(crate) bytes: u64,
    /// The error for a write that would add more.
    pub(crate) excess: &'static str,
}

impl Room {
    /// Returns the error for a write, if there is no room for it.
    pub(crate) fn refusal(&self, growth: Growth) -> Option<&'static str> {
        let shortage = self.shortage.filter(|_| growth.stores_value);
        shortage.or((growth.bytes > self.bytes).then_some(self.excess))
    }
}
