//! Running a recorded node again.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::action::Action;
use crate::node::{Node, Notice};

use super::call::{Call, Context};
use super::digest;
use super::file::open_part;

/// A recorded node that is run again, call by call.
#[derive(Debug)]
pub struct Replay<'a> {
    node: Node,
    context: Context,
    calls: &'a [u8],
    later: &'a [Bytes],
}

/// One call of a replay, with its effects.
#[derive(Clone, Debug)]
pub struct Step {
    /// The call.
    #[doc(hidden)]
    pub call: Call,
    /// The actions that it returned. Only drains return some.
    pub actions: Vec<Action>,
    /// Whether the actions are those of the recorded node, as far as the recording tells.
    pub is_same: bool,
}

impl<'a> Replay<'a> {
    #[inline]
    pub(super) fn new(parts: &'a [Bytes]) -> Self {
        let (first, later) = parts
            .split_first()
            .unwrap_or_else(|| unreachable!("a recording without parts is refused"));
        let (node, context, calls) = open(first);
        Self {
            node,
            context,
            calls,
            later,
        }
    }

    /// Returns the node after the last call.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Continues with the next part. Returns whether the node is in the state that its checkpoint has; `None` after the last part.
    #[inline]
    fn next_part(&mut self) -> Option<bool> {
        let (next, later) = self.later.split_first()?;
        let (node, context, calls) = open(next);
        let is_same = digest::of_node(&node) == digest::of_node(&self.node);
        self.context = context;
        self.calls = calls;
        self.later = later;
        // A checkpoint has only stand-ins for commands, so the node is kept unless it has diverged.
        if !is_same {
            self.node = node;
        }
        Some(is_same)
    }

    /// Makes a recorded call on the node, and returns its actions.
    #[inline]
    fn run(&mut self, call: Call) -> Vec<Action> {
        let mut actions = Vec::new();
        match call {
            Call::Handle(event) => self.node.handle(event),
            Call::Drain => self.node.drain(&mut actions),
            Call::Append { at, command } => {
                self.node.append_unasked(at, command);
            }
            Call::Admit(envelope) => {
                self.node.admits(&envelope);
            }
            Call::Refuse { from, refusal } => match from {
                Some(from) => self.node.notify(Notice::RefusedFrom(from, refusal)),
                None => self.node.notify(Notice::Refused(refusal)),
            },
            Call::Say { to, session, body } => self.node.say(to, session, body),
            Call::Fetching(member) => self.node.notify(Notice::Fetching(member)),
            Call::SnapshotBytes(bytes) => self.node.notify(Notice::SnapshotBytes(bytes)),
            Call::RestoreFails => self.node.notify(Notice::RestoreFails),
            Call::RestoreSkipped => self.node.notify(Notice::RestoreSkipped),
            Call::AgreeUnasked(at) => self.node.agree_unasked(at),
            Call::PostponeAgreement => self.node.notify(Notice::PostponeAgreement),
            Call::MakeRoom => self.node.make_room(),
            Call::Agreed(versions) => self.node.notify(Notice::Agreed(versions)),
            Call::Outdated(versions) => self.node.notify(Notice::Outdated(versions)),
            Call::SnapshotUnknown(id) => self.node.notify(Notice::SnapshotUnknown(id)),
            Call::WrongPeers(peers) => self.node.notify(Notice::WrongPeers(peers)),
            Call::UncommittedLimited(is_limited) => {
                self.node.notify(Notice::UncommittedLimited(is_limited))
            }
            Call::ElectionTimer(due) => self.node.notify(Notice::ElectionTimer(due)),
            Call::MachineHangs(hangs) => self.node.notify(Notice::MachineHangs(hangs)),
            Call::Introduce(member, versions) => {
                self.node.notify(Notice::Introduced(member, versions))
            }
            Call::Agree {
                at,
                request,
                commands,
            } => self.node.agree(at, request, commands),
        }
        actions
    }
}

/// Runs the next call. A recording of a node that panicked panics again, in its last call.
impl Iterator for Replay<'_> {
    type Item = Step;

    #[inline]
    fn next(&mut self) -> Option<Step> {
        let mut is_same = true;
        while self.calls.is_empty() {
            is_same &= self.next_part()?;
        }
        let (call, digest) = checked(self.context.take(&mut self.calls));
        let actions = self.run(call.clone());
        let found = (!actions.is_empty()).then(|| digest::of_actions(&actions));
        is_same &= found == digest;
        Some(Step {
            call,
            actions,
            is_same,
        })
    }
}

#[inline]
fn open(part: &[u8]) -> (Node, Context, &[u8]) {
    checked(open_part(part))
}

/// Unwraps the result of decoding something that [`Recording::read`](super::Recording::read) has decoded before.
fn checked<T>(result: Result<T, crate::codec::DecodeError>) -> T {
    result.unwrap_or_else(|error| unreachable!("the recording was checked: {error}"))
}
