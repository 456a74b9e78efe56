//! The memory of received appends and their replies, which the next messages use again.
//!
//! Invariant: the contents of a spare envelope have no meaning, and keep no entries alive.

use alloc::boxed::Box;
use core::fmt;
use core::hash::{Hash, Hasher};

use crate::message::{Body, Envelope};

/// Up to two envelopes: a leader of three voters gets as many replies for each round of appends.
#[derive(Clone, Default)]
pub(crate) struct SpareEnvelopes([Option<Box<Envelope>>; 2]);

impl SpareEnvelopes {
    /// Keeps an envelope if it belongs to replication. Others also arrive at idle nodes, which keep no memory.
    #[inline(always)]
    pub(crate) fn keep(&mut self, mut envelope: Box<Envelope>) {
        if matches!(
            envelope.body,
            Body::AppendEntries { .. } | Body::AppendReply(_)
        ) {
            envelope.body = Body::StaleTerm;
            if let Some(free) = self.0.iter_mut().find(|spare| spare.is_none()) {
                *free = Some(envelope);
            }
        }
    }

    /// Reads their cache lines: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(crate) fn prefetch(&self) -> u64 {
        self.0
            .iter()
            .flatten()
            .fold(0, |sum, spare| sum ^ spare.prefetch())
    }
}

/// Returns a spare envelope or a new one. Every field has to be set.
#[inline(always)]
pub(crate) fn take(spares: Option<&mut SpareEnvelopes>) -> Box<Envelope> {
    if let Some(SpareEnvelopes([first, second])) = spares
        && let Some(spare) = first.take().or_else(|| second.take())
    {
        return spare;
    }
    allocate()
}

/// They do not affect the behavior of a node.
impl Hash for SpareEnvelopes {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

impl fmt::Debug for SpareEnvelopes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

#[inline(never)]
fn allocate() -> Box<Envelope> {
    Box::new(Envelope::blank())
}
