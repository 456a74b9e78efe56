//! Digests of actions and nodes, to find out whether a replay does the same as the recorded node.
//!
//! Invariant: a digest depends on the size of a command and not on its content, because a replay has only stand-ins.

use core::hash::{Hash, Hasher};

use crate::action::{Action, Outcome, Persist, Rejection};
use crate::entry::Entry;
use crate::message::Body;
use crate::node::Node;
use crate::primitives::EntryId;

use super::form::{recorded_body, recorded_session};

/// A multiplicative hash that skips the content of byte strings. It is not meant for hostile input.
#[derive(Default)]
struct Digest(u64);

impl Digest {
    const FACTOR: u64 = 0xf135_7aea_2e62_a9c5;

    const fn add(&mut self, value: u64) {
        self.0 = (self.0.rotate_left(23) ^ value).wrapping_mul(Self::FACTOR);
    }

    #[expect(clippy::cast_possible_truncation, reason = "the halves are combined")]
    const fn short(&self) -> u32 {
        (self.0 ^ (self.0 >> 32)) as u32
    }
}

impl Hasher for Digest {
    fn finish(&self) -> u64 {
        self.0
    }

    /// The content of a byte string or text. Its length is hashed separately, as a number.
    fn write(&mut self, _: &[u8]) {}

    fn write_u8(&mut self, value: u8) {
        self.add(value.into());
    }

    fn write_u16(&mut self, value: u16) {
        self.add(value.into());
    }

    fn write_u32(&mut self, value: u32) {
        self.add(value.into());
    }

    fn write_u64(&mut self, value: u64) {
        self.add(value);
    }

    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    fn write_u128(&mut self, value: u128) {
        self.add(value as u64);
        self.add((value >> 64) as u64);
    }

    fn write_usize(&mut self, value: usize) {
        self.add(value as u64);
    }
}

/// Returns the digest of a node's state, without what only operators see.
#[inline]
pub(super) fn of_node(node: &Node) -> u32 {
    let mut digest = Digest::default();
    node.hash(&mut digest);
    digest.short()
}

/// Returns the digest of the actions of one drain.
pub(super) fn of_actions(actions: &[Action]) -> u32 {
    let mut digest = Digest::default();
    for action in actions {
        add_action(action, &mut digest);
    }
    digest.short()
}

/// Entries are represented by their ends: this runs for every batch of a busy node.
fn add_action(action: &Action, digest: &mut Digest) {
    core::mem::discriminant(action).hash(digest);
    if let Action::Send(envelope) = action {
        let session = recorded_session(envelope.session, &envelope.body);
        (envelope.to, envelope.term, session).hash(digest);
        if let Body::AppendEntries {
            previous,
            commit,
            entries,
        } = &envelope.body
        {
            (previous, commit, ends(entries)).hash(digest);
        } else if let Body::AppendReply(_) = envelope.body {
            envelope.body.hash(digest);
        } else {
            add_body(
                recorded_body(&envelope.body)
                    .as_ref()
                    .unwrap_or(&envelope.body),
                digest,
            );
        }
    } else if let Action::Persist(persist) = action {
        let Persist {
            id,
            store,
            boot,
            hard_state,
            snapshot,
            identity,
            entries,
        } = persist;
        (id, store, boot, hard_state, snapshot, identity).hash(digest);
        ends(entries).hash(digest);
    } else if let Action::Apply { entries } = action {
        ends(entries).hash(digest);
    } else if let Action::Resolve {
        request,
        outcome: Outcome::Rejected(Rejection::TooLarge { .. }),
    } = action
    {
        // The stand-in for a command that no node accepts has another size.
        request.hash(digest);
    } else {
        action.hash(digest);
    }
}

/// Adds a body in its wire form, without the fields that this form has in its session.
fn add_body(body: &Body, digest: &mut Digest) {
    let variant = core::mem::discriminant(body);
    if let Body::PreVoteReply { granted, .. } | Body::VoteReply { granted, .. } = body {
        (variant, granted).hash(digest);
    } else if let Body::ClientAddress {
        address, is_reply, ..
    } = body
    {
        (variant, address, is_reply).hash(digest);
    } else {
        body.hash(digest);
    }
}

fn ends(entries: &[Entry]) -> (usize, Option<EntryId>) {
    (entries.len(), entries.last().map(|entry| entry.id))
}
