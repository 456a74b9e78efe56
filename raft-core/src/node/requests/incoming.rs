//! The leader's side of forwarding: the messages that it has accepted, answered, or holds.
//!
//! Invariant: a forwarded message is accepted at most once.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::outline;
use crate::entry::OVERHEAD_BYTES;
use crate::message::{ControlOutcome, Envelope, Session};
use crate::node::parts::by_member::ByMember;
use crate::node::parts::forward_window::ForwardWindow;
use crate::options::Options;
use crate::types::{Boot, Member, Term};

use super::outgoing::bytes_of;

/// The messages that others have forwarded to this node in its latest leadership.
///
/// They are kept after the end of the leadership, because without them a repeated message looks
/// like a new one.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Incoming {
    /// The term of that leadership, once it has ended.
    led: Option<Term>,
    proposals: ForwardWindows,
    controls: ForwardWindows,
    /// The latest reply to a control request of each node, kept in case it is lost.
    answers: ByMember<(Session, ControlOutcome)>,
}

impl Incoming {
    pub(in crate::node) const fn end_leadership(&mut self, term: Term) {
        self.led = Some(term);
    }

    /// Returns whether these are the messages of a leadership that has ended, in `term`.
    pub(super) fn has_led(&self, term: Term) -> bool {
        self.led == Some(term)
    }

    /// Forgets the messages of a member whose disk went back in time, because it will use their
    /// boots and numbers again.
    #[cold]
    pub(in crate::node) fn forget(&mut self, member: Member) {
        self.proposals.0.remove(member);
        self.controls.0.remove(member);
        self.answers.remove(member);
    }

    /// Returns whether it is certain that no copy of this message with proposals has arrived
    /// before.
    pub(super) fn are_proposals_new(&self, envelope: &Envelope) -> bool {
        self.proposals.clone().accept(envelope)
    }

    /// Records a message with proposals, and returns whether it is certainly new.
    pub(super) fn accept_proposals(&mut self, envelope: &Envelope) -> bool {
        self.proposals.accept(envelope)
    }

    /// Returns whether the message before the latest one with proposals of a member has not
    /// arrived.
    pub(super) fn has_gap(&self, origin: Member) -> bool {
        let seen = self.proposals.0.get(origin);
        seen.is_some_and(|(_, window)| window.has_gap())
    }

    /// Records a control request, and returns whether it is certainly new.
    pub(super) fn accept_control(&mut self, envelope: &Envelope) -> bool {
        self.controls.accept(envelope)
    }

    pub(super) fn note_answer(&mut self, to: Member, session: Session, outcome: ControlOutcome) {
        *self.answers.get_or_insert(to, (session, outcome)) = (session, outcome);
    }

    /// Returns the answer to a control request, if it was the last one that its sender got.
    pub(super) fn answer_to(&self, origin: Member, session: Session) -> Option<ControlOutcome> {
        let (asked, outcome) = self.answers.get(origin)?;
        ((asked.term, asked.counter) == (session.term, session.counter)).then_some(*outcome)
    }
}

/// The numbers of the accepted messages of one kind, in the latest boot of each member.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
struct ForwardWindows(ByMember<(Boot, ForwardWindow)>);

impl ForwardWindows {
    /// Records a message, and returns whether it is certainly new. The numbers of an earlier boot
    /// are not known any more.
    fn accept(&mut self, envelope: &Envelope) -> bool {
        let boot = envelope.boot;
        let (known, window) = self
            .0
            .get_or_insert(envelope.from.member, Default::default());
        if boot < *known {
            return false;
        }
        if core::mem::replace(known, boot) != boot {
            *window = ForwardWindow::default();
        }
        window.accept(envelope.session.counter)
    }
}

/// Forwarded messages that a leader holds during a leadership transfer. It accepts them if it
/// continues to lead, and returns them otherwise.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
pub(in crate::node) struct HeldForwards {
    messages: VecDeque<Held>,
    bytes: u64,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct Held {
    pub(super) origin: Member,
    pub(super) session: Session,
    #[serde(with = "outline::commands")]
    pub(super) commands: Vec<Bytes>,
}

impl Held {
    fn bytes(&self) -> u64 {
        OVERHEAD_BYTES + bytes_of(&self.commands)
    }
}

impl HeldForwards {
    /// Adds a message, which must be answered when leadership ends. Returns false if the capacity
    /// is exhausted.
    pub(super) fn push(&mut self, held: Held, options: &Options) -> bool {
        let bytes = self.bytes.saturating_add(held.bytes());
        let full = self.messages.len() >= options.requests_max as usize;
        if full || bytes > options.uncommitted_bytes_max {
            return false;
        }
        self.bytes = bytes;
        self.messages.push_back(held);
        true
    }

    pub(in crate::node) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Held> {
        let held = self.messages.pop_front()?;
        self.bytes -= held.bytes();
        Some(held)
    }
}

#[cfg(test)]
#[path = "../tests/forwarding.rs"]
mod tests;
