//! Messages whose fields have reserved values, because `Body` is closed.
//!
//! Read first: the page on the peer protocol, which lists all such values.
//!
//! Invariant: no other module of the node reads or builds these values.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::membership::versions::Versions;
use crate::message::{Body, DiskHealth, Envelope, Session};
use crate::types::{Boot, Index, Round, Span, Term};

/// A member's report of its disk to members that do not lead. It travels as the reply to no
/// heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskReport(pub(crate) DiskHealth);

impl DiskReport {
    #[inline]
    pub(crate) fn decode(envelope: &Envelope) -> Option<Self> {
        let Body::HeartbeatReply { disk, .. } = envelope.body else {
            return None;
        };
        // The session of a real reply has the leader's term, which is never 0.
        (envelope.session == Session::default()).then_some(Self(disk))
    }

    /// Puts the report into an envelope that has its sender and its receiver.
    pub(crate) fn encode(self, envelope: &mut Envelope) {
        // The report must not change the receiver's term.
        envelope.term = Term(0);
        envelope.session = Session::default();
        envelope.body = Body::HeartbeatReply {
            round: Round(0),
            received: Index(0),
            matched: Index(0),
            promised: Span(0),
            disk: self.0,
        };
    }
}

/// The versions of the founders of a cluster, in [`Session::added`] of its first elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FoundingMark {
    /// A candidate asks. A voter of the last release returns this unchanged.
    Question,
    /// A voter offers these versions.
    Answer(Versions),
}

impl FoundingMark {
    const QUESTION: Index = Index(u64::from_le_bytes(*b"raft-ver"));
    /// Set in every answer. The versions have the other bits.
    const ANSWER_BIT: u64 = 1 << 63;

    pub(crate) fn decode(session: Session) -> Option<Self> {
        if session.added.0 & Self::ANSWER_BIT != 0 {
            let bytes = (session.added.0 ^ Self::ANSWER_BIT).to_le_bytes();
            return Some(Self::Answer(Versions::from_bytes(bytes)));
        }
        (session.added == Self::QUESTION).then_some(Self::Question)
    }

    /// Returns the session with this mark in place of its own.
    pub(crate) fn encode(self, session: Session) -> Session {
        let added = match self {
            Self::Question => Self::QUESTION,
            Self::Answer(versions) => {
                Index(Self::ANSWER_BIT | u64::from_le_bytes(versions.to_bytes()))
            }
        };
        Session { added, ..session }
    }
}

/// One run of a node that forwards messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Forwarder {
    boot: Boot,
    /// The epoch of its first messages. A disk that was rolled back repeats a boot, so this follows
    /// from the seed.
    first_epoch: u64,
}

impl Forwarder {
    pub(crate) fn new(boot: Boot, seed: u128) -> Self {
        // Every bit of the seed counts, also for a driver that varies only the high ones.
        let pieces = (0..u128::BITS).step_by(EPOCH_BITS as usize);
        let folded = pieces.fold(0, |folded, shift| folded ^ (seed >> shift));
        let first_epoch = u64::try_from(folded & u128::from(ones(EPOCH_BITS))).unwrap_or(0);
        Self { boot, first_epoch }
    }
}

/// The session of a message that a node forwards to its leader, and of the reply.
///
/// The numbers of a boot begin 2^32 above those of the boot before. A long boot reaches the numbers
/// of later ones, so the epoch counts how often it has used 2^32 of them, starting from the seed.
/// The mark, the epoch and the sequence share [`Session::added`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForwardSession {
    /// The term of the leader.
    term: Term,
    epoch: u64,
    number: u64,
    pub(crate) mark: Mark,
    /// `None` in other messages than proposals.
    pub(crate) sequence: Option<Sequence>,
}

/// The place of a message with proposals among the earlier ones of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sequence {
    /// How often the sender has gone back to a lost message, modulo [`Sequence::PASSES`].
    pub(crate) pass: u8,
    /// The number of the message that the leader has to accept first, if there is one.
    pub(crate) previous: Option<u64>,
    /// The lowest number for which the sender may still want a reply. In a [`Mark::Receipt`], it is
    /// the highest that the leader has accepted. `None` if it is too far back.
    pub(crate) bound: Option<u64>,
}

impl Sequence {
    pub(crate) const PASSES: u8 = 1 << PASS_BITS;
}

/// The part of a message in the repetition of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    None = 0,
    /// The sender has repeated the request. The network may duplicate unmarked ones, too.
    Repeated = 1,
    /// The reply to a repetition: the request is still in progress, and the outcome means nothing.
    UnderWay = 2,
    /// A reply without outcomes, which tells how far the leader has accepted proposals.
    Receipt = 3,
}

// The fields of `Session::added`, from its lowest bit on. The sequence begins with a bit that is
// always set. Its numbers are distances from that of the message, and all ones stand for `None`.
const MARK_BITS: u32 = 2;
const EPOCH_BITS: u32 = 30;
const PASS_BITS: u32 = 4;
const PREVIOUS_BITS: u32 = 11;
const BOUND_BITS: u32 = 16;

/// Returns a number of `bits` ones.
const fn ones(bits: u32) -> u64 {
    (1 << bits) - 1
}

/// Removes and returns the lowest bits.
const fn take_bits(word: &mut u64, bits: u32) -> u64 {
    let taken = *word & ones(bits);
    *word >>= bits;
    taken
}

impl ForwardSession {
    /// Returns the session of the message with this number.
    pub(crate) const fn new(term: Term, sender: Forwarder, number: u64) -> Self {
        let epochs = number.saturating_sub(sender.boot.first_number()) >> 32;
        Self {
            term,
            epoch: epochs.wrapping_add(sender.first_epoch) & ones(EPOCH_BITS),
            number,
            mark: Mark::None,
            sequence: None,
        }
    }

    #[inline]
    pub(crate) fn decode(session: Session) -> Self {
        let number = session.counter;
        let mut rest = session.added.0;
        let mark = match take_bits(&mut rest, MARK_BITS) {
            1 => Mark::Repeated,
            2 => Mark::UnderWay,
            3 => Mark::Receipt,
            _ => Mark::None,
        };
        let epoch = take_bits(&mut rest, EPOCH_BITS);
        let has_sequence = take_bits(&mut rest, 1) == 1;
        let pass = take_bits(&mut rest, PASS_BITS).to_le_bytes()[0];
        let mut take_number = |bits| {
            let distance = take_bits(&mut rest, bits);
            number
                .checked_sub(distance)
                .filter(|_| distance < ones(bits))
        };
        let sequence = has_sequence.then(|| Sequence {
            pass,
            previous: take_number(PREVIOUS_BITS),
            bound: take_number(BOUND_BITS),
        });
        Self {
            term: session.term,
            epoch,
            number,
            mark,
            sequence,
        }
    }

    #[inline]
    pub(crate) fn encode(self) -> Session {
        let distance = |earlier: Option<u64>, bits| {
            let distance = earlier.and_then(|earlier| self.number.checked_sub(earlier));
            distance.unwrap_or(u64::MAX).min(ones(bits))
        };
        let mut added = 0;
        if let Some(sequence) = self.sequence {
            added = distance(sequence.bound, BOUND_BITS);
            added = added << PREVIOUS_BITS | distance(sequence.previous, PREVIOUS_BITS);
            added = added << PASS_BITS | u64::from(sequence.pass);
            added = added << 1 | 1;
        }
        added = added << EPOCH_BITS | self.epoch;
        Session {
            term: self.term,
            added: Index(added << MARK_BITS | self.mark as u64),
            counter: self.number,
        }
    }

    pub(crate) const fn in_sequence(self, sequence: Sequence) -> Self {
        Self {
            sequence: Some(sequence),
            ..self
        }
    }

    pub(crate) const fn marked(self, mark: Mark) -> Self {
        Self { mark, ..self }
    }

    /// Returns whether this run of the sender has made the session, and no earlier one.
    pub(crate) const fn is_of(self, sender: Forwarder) -> bool {
        self.epoch == Self::new(self.term, sender, self.number).epoch
    }
}

/// The content of `Body::ForwardProposals`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Forwarded<'a> {
    Proposals(&'a [Bytes]),
    /// A message without proposals. With a new number, it shows the leader whether the one before
    /// has arrived. With a [repeated](Mark::Repeated) one, it asks for the reply again.
    GapProbe,
}

impl<'a> Forwarded<'a> {
    pub(crate) const GAP_PROBE: Body = Body::ForwardProposals {
        commands: Vec::new(),
    };

    pub(crate) const fn decode(commands: &'a [Bytes]) -> Self {
        if commands.is_empty() {
            Self::GapProbe
        } else {
            Self::Proposals(commands)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn sender(boot: Boot, first_epoch: u64) -> Forwarder {
        Forwarder { boot, first_epoch }
    }

    #[test]
    fn seeds_that_differ_in_any_one_bit_give_different_sessions() {
        let boot = Boot(7);
        let session = ForwardSession::new(Term(3), Forwarder::new(boot, 0), boot.first_number());
        for bit in 0..u128::BITS {
            assert!(!session.is_of(Forwarder::new(boot, 1 << bit)), "bit {bit}");
        }
    }

    #[test]
    fn the_epoch_and_the_mark_share_a_field_without_mixing() {
        let boot = Boot(7);
        let number = boot.first_number() + (5 << 32) + 9;
        for (mark, added) in [(Mark::None, 20), (Mark::Repeated, 21), (Mark::UnderWay, 22)] {
            let session = ForwardSession::new(Term(3), sender(boot, 0), number).marked(mark);
            assert_eq!(session.encode().added, Index(added));
            assert_eq!(ForwardSession::decode(session.encode()), session);
            assert!(session.is_of(sender(boot, 0)));
            assert!(!session.is_of(sender(Boot(8), 0)) && !session.is_of(sender(boot, 1)));
        }
    }

    #[test]
    fn a_sequence_keeps_its_numbers_unless_they_are_too_far_back() {
        let boot = Boot(7);
        let number = boot.first_number() + (5 << 32) + 9;
        let sequence = |previous: Option<u64>, bound: Option<u64>| Sequence {
            pass: Sequence::PASSES - 1,
            previous: previous.map(|distance| number - distance),
            bound: bound.map(|distance| number - distance),
        };
        let sent = |sequence| {
            let session = ForwardSession::new(Term(3), sender(boot, u64::MAX), number);
            let session = session.in_sequence(sequence);
            let decoded = ForwardSession::decode(session.marked(Mark::Receipt).encode());
            assert!(decoded.is_of(sender(boot, u64::MAX)) && decoded.mark == Mark::Receipt);
            decoded.sequence
        };
        for kept in [
            sequence(None, Some(0)),
            sequence(Some(1), None),
            sequence(Some(2_046), Some(65_534)),
        ] {
            assert_eq!(sent(kept), Some(kept));
        }
        let far = sequence(Some(2_047), Some(65_535));
        assert_eq!(sent(far), Some(sequence(None, None)));
    }

    #[test]
    fn only_a_reply_without_a_session_reports_a_disk() {
        let report = DiskReport(DiskHealth::Full);
        let mut envelope = Envelope::blank();
        envelope.term = Term(3);
        assert_eq!(DiskReport::decode(&envelope), None);
        report.encode(&mut envelope);
        assert_eq!(envelope.term, Term(0));
        assert_eq!(DiskReport::decode(&envelope), Some(report));
        envelope.session.term = Term(3);
        assert_eq!(DiskReport::decode(&envelope), None);
    }
}
