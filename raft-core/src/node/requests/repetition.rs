//! The sender's decisions on proposals whose message or reply was lost.
//!
//! Read first: "Lost proposals" on the page on the peer protocol. `incoming.rs` has the leader's
//! side.
//!
//! Invariant: a message is repeated only after a receipt of its leader in its term. That leader
//! accepts messages only in order, so no repetition overtakes a later message.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::session::Sequence;
use crate::primitives::{Index, Member, Term};

use super::outgoing::{Kind, Outgoing, Sent, bytes_of};

/// The passes that may begin with the same message. Its link may lose all large packets, and the
/// later messages must not wait for it until they expire.
const ATTEMPTS_MAX: u8 = 8;

/// New proposals wait while more repeated messages than this have no reply. The leader drops all
/// messages behind a lost one, so on a long link each pass would otherwise have more to repeat.
const UNANSWERED_MAX: usize = 16;

/// The state of the repetitions. A *pass* repeats all messages from a lost one on.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Passes {
    pass: u8,
    /// The first message of the latest pass, and the number of passes that began with it.
    first: u64,
    attempts: u8,
    /// New proposals wait until the leader has accepted this message.
    awaited: Option<u64>,
}

impl Passes {
    pub(super) const NONE: Self = Self {
        pass: 0,
        first: 0,
        attempts: 0,
        awaited: None,
    };

    /// Records that the leader has accepted the messages up to this number.
    pub(super) fn note_accepted(&mut self, number: u64) {
        self.awaited.take_if(|awaited| *awaited <= number);
    }
}

/// A leader's report of the last message that it has accepted from this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receipt {
    pub(super) leader: Member,
    pub(super) term: Term,
    /// The number and the pass of the message that caused it.
    pub(super) number: u64,
    pub(super) pass: u8,
    pub(super) accepted: u64,
}

impl Outgoing {
    /// Returns the messages with proposals before this number, oldest first.
    pub(super) fn proposals_before(
        &self,
        number: u64,
    ) -> impl DoubleEndedIterator<Item = (u64, &Sent)> {
        let sent = self
            .sent
            .range((Kind::Proposals, 0)..(Kind::Proposals, number));
        sent.map(|((_, number), sent)| (*number, sent))
    }

    /// Returns the place of a message to the leader of `term`.
    pub(super) fn sequence_of(&self, number: u64, term: Term) -> Sequence {
        let mut earlier = self.proposals_before(number);
        let oldest = self.proposals_before(number).next();
        // A message without its commands cannot be repeated, so no other one may wait for it.
        let previous = earlier.rfind(|(_, sent)| sent.term < term || !sent.commands.is_empty());
        let previous = previous.filter(|(_, sent)| sent.term == term);
        Sequence {
            pass: self.passes.pass,
            previous: previous.map(|(number, _)| number),
            bound: Some(oldest.map_or(number, |(number, _)| number)),
        }
    }

    /// Returns whether new proposals to the leader of `term` have to wait for repeated ones.
    pub(super) fn awaits_repetitions(&self, term: Term) -> bool {
        let awaited = self.passes.awaited;
        let sent = awaited.and_then(|number| self.sent.get(&(Kind::Proposals, number)));
        sent.is_some_and(|sent| sent.term == term && !sent.commands.is_empty())
    }

    /// Returns an index that lies before the entries of all proposals without a reply.
    #[inline]
    pub(in crate::node) fn unanswered_after(&self) -> Option<Index> {
        let ((kind, _), oldest) = self.sent.first_key_value()?;
        (*kind == Kind::Proposals).then_some(oldest.after)
    }

    /// Returns the numbers and the commands of the messages to repeat after a receipt. Those that
    /// the leader has accepted only lack their reply, and get no commands.
    pub(super) fn repeat_after(&mut self, receipt: Receipt) -> Vec<(u64, Vec<Bytes>)> {
        // All messages behind a lost one cause receipts, but only the first begins a pass.
        if receipt.pass != self.passes.pass {
            return Vec::new();
        }
        self.passes.note_accepted(receipt.accepted);
        let mut repeated = Vec::new();
        let mut missing = Vec::new();
        for (number, sent) in self.proposals_before(u64::MAX) {
            if (sent.leader, sent.term) != (receipt.leader, receipt.term) {
                continue;
            }
            if number <= receipt.accepted {
                repeated.push((number, Vec::new()));
            } else if !sent.commands.is_empty() {
                missing.push((number, sent.commands.clone()));
            }
        }

        // Without a gap, the later messages are still on their way.
        if let Some(&(first, _)) = missing
            .first()
            .filter(|(first, _)| *first <= receipt.number)
        {
            if !self.begin_pass(first) {
                missing.remove(0);
            }
            let awaited = missing.iter().rev().nth(UNANSWERED_MAX);
            self.passes.awaited = awaited.map(|(number, _)| *number);
            repeated.append(&mut missing);
        }
        repeated
    }

    /// Begins a pass at a lost message. Returns false if that message is given up: its outcome
    /// stays unknown.
    fn begin_pass(&mut self, first: u64) -> bool {
        let passes = &mut self.passes;
        passes.pass = (passes.pass + 1) % Sequence::PASSES;
        if core::mem::replace(&mut passes.first, first) != first {
            passes.attempts = 0;
        }
        passes.attempts += 1;
        if passes.attempts <= ATTEMPTS_MAX {
            return true;
        }
        if let Some(sent) = self.sent.get_mut(&(Kind::Proposals, first)) {
            self.kept_bytes -= bytes_of(&core::mem::take(&mut sent.commands));
        }
        false
    }
}
