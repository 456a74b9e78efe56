//! The leader's side of forwarding: the messages that it has accepted, answered, or holds.
//!
//! Invariant: a forwarded message is accepted at most once. Proposals are accepted only in the
//! order of their numbers.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::outline;
use crate::codec::session::{ForwardExchange, Sequence};
use crate::collections::lazy_box::Initial;
use crate::entry::OVERHEAD_BYTES;
use crate::message::{ControlOutcome, Envelope, ForwardOutcome, Session};
use crate::node::peers::ByMember;
use crate::node::requests::forward_window::ForwardWindow;
use crate::options::Options;
use crate::primitives::{Boot, Member, Term};

use super::outgoing::bytes_of;
use super::replies::Replies;

/// The boot of a record that belongs to whichever boot sends the next message.
const NO_BOOT: Boot = Boot(0);

/// The messages that others have forwarded to this node in its latest leadership.
///
/// They are kept after the end of the leadership, because without them a repeated message looks
/// like a new one.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Incoming {
    /// The term of that leadership, once it has ended.
    led: Option<Term>,
    proposals: Senders<Proposer>,
    controls: Senders<ForwardWindow>,
    /// The latest reply to a control request of each node, kept in case it is lost.
    answers: ByMember<(Session, ControlOutcome)>,
}

/// The decision on a message with proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// It is accepted: no copy of it has arrived before, and it is in order.
    New,
    /// It may have been accepted before, or a later one was.
    Old,
    /// It is dropped, because an earlier message is missing. The sender repeats both.
    Early {
        /// The number of the last accepted message.
        accepted: u64,
    },
}

/// The accepted proposals of one member, and the replies to them.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
struct Proposer {
    order: Order,
    replies: Replies,
}

/// The numbers of the messages that were accepted from one member.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
struct Order {
    /// The last accepted message.
    accepted: u64,
    /// The last pass in which a probe has shown a gap, until another message is accepted.
    lossy_pass: Option<u8>,
    /// Whether `accepted` was lost with a rollback of the sender, until its next new message.
    is_forgotten: bool,
}

impl Order {
    fn accept(&mut self, session: Session, awaits_gaps: bool) -> Arrival {
        let number = session.counter;
        let ForwardExchange {
            is_repeated,
            sequence,
            ..
        } = ForwardExchange::decode(session);
        // The node refuses a message without a sequence.
        let Some(Sequence { previous, .. }) = sequence else {
            return Arrival::Old;
        };
        let accepted = self.accepted;
        // A message that seems to be missing may have been accepted before the rollback.
        if number <= accepted || (self.is_forgotten && is_repeated) {
            return Arrival::Old;
        }
        if awaits_gaps && !self.is_forgotten && previous > Some(accepted) {
            return Arrival::Early { accepted };
        }
        self.accepted = number;
        self.lossy_pass = None;
        self.is_forgotten = false;
        Arrival::New
    }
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
        let mut forgotten = Proposer::default();
        forgotten.order.is_forgotten = true;
        *self.proposals.0.get_or_insert(member, Default::default()) = (NO_BOOT, forgotten);
        self.controls.0.remove(member);
        self.answers.remove(member);
    }

    /// Forgets the replies to a member that has lost entries. After a rollback, it may use their
    /// sessions for other proposals.
    pub(in crate::node) fn forget_replies(&mut self, member: Member) {
        if let Some((_, proposer)) = self.proposals.0.get_mut(member) {
            proposer.replies = Replies::default();
        }
    }

    pub(in crate::node) fn release_memory(&mut self) {
        for (_, proposer) in self.proposals.0.values_mut() {
            proposer.replies.release_memory();
        }
    }

    /// Returns whether a leader would accept this message with proposals.
    pub(super) fn are_proposals_new(&self, envelope: &Envelope) -> bool {
        let member = envelope.from.member;
        let mut copy = Senders::<Order>::default();
        if let Some((boot, proposer)) = self.proposals.0.get(member) {
            copy.0
                .get_or_insert(member, (*boot, proposer.order.clone()));
        }
        let order = copy.of(envelope);
        order.is_some_and(|order| order.accept(envelope.session, true) == Arrival::New)
    }

    /// Decides on a message with proposals, and records it if it is new.
    pub(super) fn accept_proposals(&mut self, envelope: &Envelope) -> Arrival {
        // After its leadership, a node appends nothing, so no gap can be filled later.
        let awaits_gaps = self.led.is_none();
        match self.proposals.of(envelope) {
            Some(proposer) => proposer.order.accept(envelope.session, awaits_gaps),
            None => Arrival::Old,
        }
    }

    /// Returns whether a gap probe, which has just had this arrival, shows another loss.
    pub(super) fn shows_loss(&mut self, probe: &Envelope, arrival: Arrival) -> bool {
        let Some(Proposer { order, .. }) = self.proposals.of(probe) else {
            return false;
        };
        let Some(Sequence { pass, .. }) = ForwardExchange::decode(probe.session).sequence else {
            return false;
        };
        // On a slow link, several probes arrive before the repetition that the first has caused.
        matches!(arrival, Arrival::Early { .. }) && order.lossy_pass.replace(pass) != Some(pass)
    }

    /// Keeps the reply to a message with proposals, because its sender may ask for it again.
    pub(in crate::node) fn note_reply(
        &mut self,
        to: Member,
        session: Session,
        outcomes: &[ForwardOutcome],
        options: &Options,
    ) {
        if let Some((_, Proposer { replies, .. })) = self.proposals.0.get_mut(to) {
            replies.keep(session, outcomes, options.requests_max as usize);
        }
    }

    /// Returns the reply to send again for an old message, if its sender has repeated it.
    pub(super) fn reply_again(
        &mut self,
        envelope: &Envelope,
    ) -> Option<(Session, Vec<ForwardOutcome>)> {
        let replies = &mut self.proposals.of(envelope)?.replies;
        let number = envelope.session.counter;
        if ForwardExchange::decode(envelope.session).is_repeated {
            return replies.get(number);
        }
        // The network has duplicated it, or its sender was rolled back and has other proposals with
        // this number. The kept reply must not answer those.
        replies.discard(number);
        None
    }

    /// Records a control request, and returns whether it is certainly new.
    pub(super) fn accept_control(&mut self, envelope: &Envelope) -> bool {
        let window = self.controls.of(envelope);
        window.is_some_and(|window| window.accept(envelope.session.counter))
    }

    pub(super) fn note_answer(&mut self, to: Member, session: Session, outcome: ControlOutcome) {
        *self.answers.get_or_insert(to, (session, outcome)) = (session, outcome);
    }

    /// Returns the answer to a control request with its session, if it was the last one that its
    /// sender got.
    pub(super) fn answer_to(
        &self,
        origin: Member,
        session: Session,
    ) -> Option<(Session, ControlOutcome)> {
        let (asked, outcome) = *self.answers.get(origin)?;
        ((asked.term, asked.counter) == (session.term, session.counter)).then_some((asked, outcome))
    }
}

/// The accepted messages of one kind, in the latest boot of each member.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
struct Senders<T>(ByMember<(Boot, T)>);

impl<T: Default> Senders<T> {
    /// Returns the record for the sender of a message; `None` for an earlier boot, whose numbers
    /// are not known any more.
    fn of(&mut self, envelope: &Envelope) -> Option<&mut T> {
        let boot = envelope.boot;
        let (known, record) = self
            .0
            .get_or_insert(envelope.from.member, Default::default());
        if boot < *known {
            return None;
        }
        if ![boot, NO_BOOT].contains(&core::mem::replace(known, boot)) {
            *record = T::default();
        }
        Some(record)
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

impl Initial for HeldForwards {
    const INITIAL: &'static Self = &Self {
        messages: VecDeque::new(),
        bytes: 0,
    };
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
