//! The values that a request has in [`Session::added`], because its replies have to return them.
//!
//! Read first: "Reserved values" on the page on the peer protocol.
//!
//! Invariant: no module outside the codec knows their bits.

use crate::message::Session;
use crate::primitives::{Boot, Index, SnapshotTicket, Term};

/// The value in the campaigns of a cluster without a first leader.
const ASKS_VERSIONS: Index = Index(u64::from_le_bytes(*b"raft-ver"));

impl Session {
    /// Returns the session of a campaign that also asks the voters for their versions.
    pub(crate) const fn asking_for_versions(mut self) -> Self {
        self.added = ASKS_VERSIONS;
        self
    }

    pub(crate) fn asks_for_versions(self) -> bool {
        self.added == ASKS_VERSIONS
    }

    /// Returns the session of a request for a part of a snapshot, of at most `length` bytes. The
    /// ticket and the length tell its reply from those to earlier requests.
    pub(crate) const fn for_part(ticket: SnapshotTicket, length: u64) -> Self {
        Self {
            term: Term(0),
            added: Index(length),
            counter: ticket.0,
        }
    }

    /// Returns the length in the session of a request for a part, or of its reply.
    pub(crate) const fn part_length(self) -> u64 {
        self.added.0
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
pub(crate) struct ForwardExchange {
    /// The term of the leader.
    term: Term,
    epoch: u64,
    number: u64,
    /// Whether the sender has repeated the request. The network may duplicate others, too.
    pub(crate) is_repeated: bool,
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
    /// The lowest number for which the sender may still want a reply. In a receipt, it is the
    /// highest that the leader has accepted. `None` if it is too far back.
    pub(crate) bound: Option<u64>,
}

impl Sequence {
    pub(crate) const PASSES: u8 = 1 << PASS_BITS;
}

// The fields of `Session::added`, from its lowest bit on. The sequence begins with a bit that is
// always set. Its numbers are distances from that of the message, and all ones stand for `None`.
const MARK_BITS: u32 = 2;
const EPOCH_BITS: u32 = 30;
const PASS_BITS: u32 = 4;
const PREVIOUS_BITS: u32 = 11;
const BOUND_BITS: u32 = 16;

/// The mark of a repetition. The other marks stand for messages: see `wire_form.rs`.
const REPEATED: u64 = 1;
pub(super) const MARK_MASK: u64 = ones(MARK_BITS);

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

impl ForwardExchange {
    /// Returns the session of the message with this number.
    pub(crate) const fn new(term: Term, sender: Forwarder, number: u64) -> Self {
        let epochs = number.saturating_sub(sender.boot.first_number()) >> 32;
        Self {
            term,
            epoch: epochs.wrapping_add(sender.first_epoch) & ones(EPOCH_BITS),
            number,
            is_repeated: false,
            sequence: None,
        }
    }

    #[inline]
    pub(crate) fn decode(session: Session) -> Self {
        let number = session.counter;
        let mut rest = session.added.0;
        let is_repeated = take_bits(&mut rest, MARK_BITS) == REPEATED;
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
            is_repeated,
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
            added: Index(added << MARK_BITS | u64::from(self.is_repeated)),
            counter: self.number,
        }
    }

    pub(crate) const fn in_sequence(self, sequence: Sequence) -> Self {
        Self {
            sequence: Some(sequence),
            ..self
        }
    }

    pub(crate) const fn repeated(self, is_repeated: bool) -> Self {
        Self {
            is_repeated,
            ..self
        }
    }

    /// Returns whether this run of the sender has made the session, and no earlier one.
    pub(crate) const fn is_of(self, sender: Forwarder) -> bool {
        self.epoch == Self::new(self.term, sender, self.number).epoch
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
        let session = ForwardExchange::new(Term(3), Forwarder::new(boot, 0), boot.first_number());
        for bit in 0..u128::BITS {
            assert!(!session.is_of(Forwarder::new(boot, 1 << bit)), "bit {bit}");
        }
    }

    #[test]
    fn the_epoch_and_the_mark_share_a_field_without_mixing() {
        let boot = Boot(7);
        let number = boot.first_number() + (5 << 32) + 9;
        for (is_repeated, added) in [(false, 20), (true, 21)] {
            let session =
                ForwardExchange::new(Term(3), sender(boot, 0), number).repeated(is_repeated);
            assert_eq!(session.encode().added, Index(added));
            assert_eq!(ForwardExchange::decode(session.encode()), session);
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
            let session = ForwardExchange::new(Term(3), sender(boot, u64::MAX), number);
            let session = session.in_sequence(sequence);
            let decoded = ForwardExchange::decode(session.repeated(true).encode());
            assert!(decoded.is_of(sender(boot, u64::MAX)) && decoded.is_repeated);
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
}
