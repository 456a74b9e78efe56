//! The numbers of forwarded messages, by which leaders recognize repetitions and senders recognize
//! replies.
//!
//! Invariant: no two messages of one kind have the same session, even across boots.

use serde::{Deserialize, Serialize};

use crate::primitives::{Boot, Term};

use super::outgoing::Kind;

/// The most numbers that are skipped at once: more than a century needs, and few enough to leave
/// room.
const SKIPPED_MAX: u64 = 1 << 52;

/// The messages that a node has forwarded in its present boot.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Numbers {
    /// How many numbers each [`Kind`] has used.
    used: [u64; 3],
    /// Term of the leader that received the latest proposal of this node; it may be this node.
    handed_in: Term,
}

impl Numbers {
    /// Returns the number for a new message.
    pub(super) const fn next(&mut self, kind: Kind, boot: Boot) -> u64 {
        self.used[kind as usize] += 1;
        boot.first_number() + self.used[kind as usize]
    }

    /// Skips numbers, as if this node had forwarded so many messages of each kind.
    pub(in crate::node) fn skip(&mut self, count: u64) {
        for used in &mut self.used {
            *used += count.min(SKIPPED_MAX);
        }
    }

    /// Records that the leader of `term` has received a proposal of this node.
    pub(super) const fn note_handed_in(&mut self, term: Term) {
        self.handed_in = term;
    }

    /// Returns whether a later leader than that of `term` has received a proposal of this node.
    pub(super) fn has_handed_in_after(&self, term: Term) -> bool {
        self.handed_in > term
    }
}
