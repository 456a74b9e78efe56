//! Optimisation: reads the cache lines that the runtime needs to serve a group.
//!
//! Read first: `groups/turns/prefetch.rs` of `raft-core`, which says what it gains.

use raft_core::replica::StateMachine;
use raft_core::{Body, Envelope};

use super::Entry;

/// Loads an entry and its state for clients into the cache. The result has no meaning.
#[inline]
pub(super) fn entry<S: StateMachine>(entry: &Entry<S>) -> u64 {
    let mut sum = u64::from(entry.failure.is_some());
    if let Some(active) = &entry.active {
        sum ^= active.state.prefetch();
    }
    sum
}

/// Loads a message and its first entry into the cache. The result has no meaning.
#[inline]
pub(super) fn message(envelope: &Envelope) -> u64 {
    let mut sum = envelope.session.counter ^ envelope.from.group.0;
    if let Body::AppendEntries { entries, .. } = &envelope.body
        && let Some(first) = entries.first()
    {
        sum ^= first.id.index.0;
    }
    sum
}
